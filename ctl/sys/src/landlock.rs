// SPDX-License-Identifier: GPL-2.0
//! The system calls of Landlock (landlock(7)).

use crate::check_errno;
use linux_raw_sys::landlock;
use pmig_wire::landlock::Access;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;
use zerocopy::IntoBytes;

/// `LANDLOCK_RESTRICT_SELF_LOG_SAME_EXEC_OFF`
pub const LOG_SAME_EXEC_OFF: u32 = landlock::LANDLOCK_RESTRICT_SELF_LOG_SAME_EXEC_OFF;
/// `LANDLOCK_RESTRICT_SELF_LOG_NEW_EXEC_ON`
pub const LOG_NEW_EXEC_ON: u32 = landlock::LANDLOCK_RESTRICT_SELF_LOG_NEW_EXEC_ON;

/// The object of a rule.
#[derive(Debug, Clone, Copy)]
pub enum Object<'a> {
    /// A file, or a directory and all below it.
    Beneath(BorrowedFd<'a>),
    /// A TCP or UDP port.
    Port(u64),
}

/// A ruleset.
#[derive(Debug)]
pub struct Ruleset(OwnedFd);

impl Ruleset {
    /// `landlock_create_ruleset(2)`
    pub fn new(handled: Access, quiet: Access) -> io::Result<Self> {
        // struct landlock_ruleset_attr
        let attributes = [handled, quiet];
        let bytes = attributes.as_bytes();
        // SAFETY: The kernel reads as many bytes as the slice has.
        let fd = check_errno(unsafe {
            libc::syscall(
                libc::SYS_landlock_create_ruleset,
                bytes.as_ptr(),
                bytes.len(),
                0,
            )
        })?;
        // SAFETY: The call has returned a new file descriptor.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd as i32) }))
    }

    /// `landlock_add_rule(2)`
    pub fn allow(&self, object: Object<'_>, access: u64, is_quiet: bool) -> io::Result<()> {
        // struct landlock_path_beneath_attr is the first 12 bytes of this, struct landlock_net_port_attr all of it.
        let (kind, attributes) = match object {
            Object::Beneath(file) => (1, [access, file.as_raw_fd() as u64]),
            Object::Port(port) => (2, [access, port]),
        };
        let (ruleset, flags) = (self.0.as_raw_fd(), u32::from(is_quiet));
        // SAFETY: The kernel reads at most 16 bytes.
        check_errno(unsafe {
            libc::syscall(
                libc::SYS_landlock_add_rule,
                ruleset,
                kind,
                attributes.as_ptr(),
                flags,
            )
        })
        .map(drop)
    }

    /// `landlock_restrict_self(2)`: confines the calling thread for good.
    pub fn restrict_thread(&self, flags: u32) -> io::Result<()> {
        // SAFETY: The call takes no pointer.
        check_errno(unsafe {
            libc::syscall(libc::SYS_landlock_restrict_self, self.0.as_raw_fd(), flags)
        })
        .map(drop)
    }
}

/// Returns whether Landlock is active, and comes before the other LSMs that keep state in credentials.
pub fn is_first() -> io::Result<bool> {
    const SYS_LSM_LIST_MODULES: libc::c_long = 461;
    const LANDLOCK: u64 = 110;
    /// SELinux, Smack and AppArmor (include/uapi/linux/lsm.h).
    const OTHERS: [u64; 3] = [101, 102, 104];
    let mut ids = [0u64; 32];
    let mut size = size_of_val(&ids) as u32;
    // SAFETY: The kernel writes at most `size` bytes to `ids`, and one word to `size`.
    check_errno(unsafe {
        libc::syscall(SYS_LSM_LIST_MODULES, ids.as_mut_ptr(), &raw mut size, 0)
    })?;
    let first = ids
        .iter()
        .find(|id| **id == LANDLOCK || OTHERS.contains(id));
    Ok(first == Some(&LANDLOCK))
}
