// SPDX-License-Identifier: GPL-2.0
//! Keeps the home node's processes from overwriting a program that a client runs, which would then run mixed code.
//!
//! Like the kernel's protection, this leaves out libraries, scripts and network file systems.

use crate::credentials;
use crate::paths;
use crate::paths::Inode;
use nix::sys::statfs;
use pmig_relay::guard::Guard;
use pmig_sys::file;
use pmig_sys::sync::lock;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;

/// The offset of `e_entry` in an ELF header. A library has none.
const ENTRY_AT: usize = 24;
/// `statfs` types of local file systems that are not cached: ZFS, F2FS and bcachefs.
const OTHER_LOCAL: [i64; 3] = [0x2fc1_2fc1, 0xf2f5_2010, 0xca45_1a4e];

fn is_local_program(file: &File) -> io::Result<bool> {
    let is_local = !file::may_be_shared(file.as_fd())
        || statfs::fstatfs(file)
            .is_ok_and(|found| OTHER_LOCAL.contains(&found.filesystem_type().0));
    let mode = is_local.then(|| paths::stat(file)).transpose()?;
    if !mode.is_some_and(|status| !status.is_directory() && status.mode & 0o111 != 0) {
        return Ok(false);
    }
    let mut header = [0; ENTRY_AT + 4];
    paths::read_at(file, &mut header, 0)?;
    Ok(header.starts_with(b"\x7fELF") && header[ENTRY_AT..] != [0; 4])
}

/// Returns `None` unless the read-only `file` is a program. Fails with `ETXTBSY` if it is open for writing.
pub(crate) fn guard(file: &File) -> io::Result<Option<Arc<Guard>>> {
    static GUARDS: Mutex<BTreeMap<Inode, Weak<Guard>>> = Mutex::new(BTreeMap::new());
    if !is_local_program(file)? {
        return Ok(None);
    }
    let (inode, mut guards) = (paths::inode(file)?, lock(&GUARDS));
    if let Some(guard) = guards.get(&inode).and_then(Weak::upgrade) {
        return Ok(Some(guard));
    }
    // The guard may outlive `file`, and must not keep its locks.
    let start = || Guard::new(paths::reopen(file, libc::O_RDONLY)?.as_fd());
    let guard = Arc::new(credentials::as_root(start)?);
    guards.retain(|_, guard| guard.strong_count() > 0);
    guards.insert(inode, Arc::downgrade(&guard));
    Ok(Some(guard))
}
