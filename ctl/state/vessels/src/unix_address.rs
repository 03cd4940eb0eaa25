// SPDX-License-Identifier: GPL-2.0
//! Builds a `sockaddr_un`.

use crate::syscall_list::Data;
use crate::syscall_list::List;

/// Adds a `sockaddr_un` with this name. Returns its location and length.
pub fn address(list: &mut List, name: &[u8]) -> (Data, usize) {
    let mut bytes = (libc::AF_UNIX as u16).to_le_bytes().to_vec();
    bytes.extend_from_slice(name);
    (list.data(&bytes), bytes.len())
}
