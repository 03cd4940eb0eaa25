// SPDX-License-Identifier: GPL-2.0
//! Raw system calls: the only part of pmigctl with `unsafe`.
//!
//! Each function is safe to call: it takes borrowed descriptors and slices, and returns [`std::io::Result`].
#![allow(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
pub mod deadline;

pub mod atomic_file;
pub mod file;
pub mod file_changes;
pub mod id_map;
pub mod kexec;
pub mod keyring;
pub mod landlock;
pub mod memory;
pub mod namespace;
pub mod net;
pub mod pam;
pub mod park;
pub mod sync;
pub mod sysv;
pub mod terminal;
pub mod tracker;
pub mod tun;
pub mod userfaultfd;
pub mod xattr;

// These import each other.
pub mod gone;
pub mod process;
pub mod procfs;

pub mod bpf;
pub mod exit_watch;
pub mod job;
pub mod kernel;
pub mod metadata;
pub mod mqueue;
pub mod pagemap;
pub mod rtnetlink;
pub mod selinux;
pub mod setns;
pub mod spawn_stopped;
pub mod stored;
pub mod walk;

pub mod command;
pub mod exe_file;
pub mod lease_set;
pub mod mount;
pub mod seccomp;

// These import each other.
pub mod credentials;
pub mod id_ranges;

use std::io;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;

/// Takes ownership of the file descriptor that a system call has returned.
///
/// # Safety
///
/// `result` is negative, or a descriptor that nothing else owns.
unsafe fn new_fd(result: impl Into<libc::c_long>) -> io::Result<OwnedFd> {
    let fd = check_errno(result.into())?;
    // SAFETY: guaranteed by the caller.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// Converts a libc return value into a result, taking the error from `errno`.
fn check_errno(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}
