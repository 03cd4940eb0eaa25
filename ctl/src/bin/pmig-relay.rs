// SPDX-License-Identifier: GPL-2.0
//! The deputy, the proxy and both ends of homefs: see [`pmig_relay`] and [`pmig_homefs`]. It is in this package so that it
//! shares the dependencies of pmigctl.

fn run(startup: pmig_sys::job::Startup) -> std::io::Result<()> {
    pmig_relay::run(startup, pmig_homefs::run)
}

pmig_sys::single_threaded_main!(run);
