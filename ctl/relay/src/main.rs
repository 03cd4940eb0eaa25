// SPDX-License-Identifier: GPL-2.0
//! The `pmig-relay` binary: see the library.

pmig_sys::single_threaded_main!(pmig_relay::run);
