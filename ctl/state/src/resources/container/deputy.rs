// SPDX-License-Identifier: GPL-2.0
//! Leaves a [deputy container](pmig_runtime::container::attach) for a client that stays attached.

use crate::vessels::abi::DEPUTY_NAME;
use crate::vessels::spawn;
use pmig_runtime::container::attach::Deputy;
use pmig_runtime::runtime::Entries;
use pmig_sys::kernel::Kernel;
use std::io;
use std::os::fd::AsFd;

/// Ends the committed `session` with a deputy in place of the frozen `init`, if `entries` ask for one. Returns the rest of
/// the work. On failure the session stays as it is.
pub fn execute(
    entries: &Entries,
    kernel: &mut dyn Kernel,
    session: u32,
    init: u32,
) -> io::Result<Option<Deputy>> {
    let Some(deputy) = Deputy::of(entries, init)? else {
        return Ok(None);
    };
    let files = [spawn::program()?, deputy.socket.as_fd()];
    kernel
        .deputy(session, init, files, DEPUTY_NAME.to_bytes_with_nul())
        .map_err(io::Error::other)?;
    Ok(Some(deputy))
}
