// SPDX-License-Identifier: GPL-2.0
//! The deputy and the proxy: see [`pmig_relay`]. It is in this package so that it shares the dependencies of pmigctl.

pmig_sys::single_threaded_main!(pmig_relay::run);
