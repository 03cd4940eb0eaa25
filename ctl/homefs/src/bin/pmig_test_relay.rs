// SPDX-License-Identifier: GPL-2.0
//! `pmig-relay` for the tests of this crate, which builds without the rest of pmigctl.

fn run(startup: pmig_sys::job::Startup) -> std::io::Result<()> {
    pmig_relay::run(startup, pmig_homefs::run)
}

pmig_sys::single_threaded_main!(run);
