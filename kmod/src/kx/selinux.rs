// SPDX-License-Identifier: GPL-2.0

//! Gives tasks and sockets an SELinux context, through the LSM hooks that the kernel exports.

use super::cred;
use super::file::FileRef;
use super::label;
use super::park::FrozenTask;
use super::subject::QuiescentTask;
use crate::kx::prelude::*;
use crate::sys::net;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;

/// AppArmor has the same hooks, and counts references in them.
fn require_no_apparmor() -> Result {
    label::cred_offset().map_or(Ok(()), |_| Err(EOPNOTSUPP))
}

/// The policy must grant the caller `use_as_override` for `context` (`selinux_kernel_act_as()`, security/selinux/hooks.c).
///
/// `/proc/PID/attr/current` would do only for a process with one thread.
pub(crate) fn set_task(held: &FrozenTask<'_>, context: &[u8]) -> Result {
    require_no_apparmor()?;
    let (length, mut secid) = (u32::try_from(context.len())?, 0);
    // SAFETY: The call reads `length` bytes, and writes one ID.
    to_result(unsafe {
        net::security_secctx_to_secid(context.as_ptr().cast(), length, &mut secid)
    })?;
    // Without an LSM that knows contexts, the call succeeds and does nothing.
    if secid == 0 {
        return Err(EOPNOTSUPP);
    }
    let new = cred::copy(&cred::of_task(held.task()))?;
    // SAFETY: Nobody else has the copy.
    to_result(unsafe { bindings::set_security_override(new.as_ptr(), secid) })?;
    cred::replace(&QuiescentTask::frozen(held), new)
}

/// Returns the socket of `file`, which has a `sk`.
fn socket(file: &FileRef) -> Result<NonNull<net::socket>> {
    // SAFETY: The file is alive, and keeps its `struct socket` until `__sock_release()` (net/socket.c).
    let socket = NonNull::new(unsafe { net::sock_from_file(file.as_ptr().cast()) });
    // SAFETY: As above.
    let has_sk = |socket: &NonNull<net::socket>| unsafe { !(*socket.as_ptr()).sk.is_null() };
    socket.filter(has_sk).ok_or(ENOTSOCK)
}

/// Gives the socket `file` the context of `template`, and that of `peer` as its peer's, as `accept` does with a listener's.
/// `template` must be a unix socket, and is of no other use afterwards.
pub(crate) fn set_socket(file: &FileRef, template: &FileRef, peer: Option<&FileRef>) -> Result {
    require_no_apparmor()?;
    let (own, template) = (socket(file)?.as_ptr(), socket(template)?.as_ptr());
    if let Some(peer) = peer {
        // SAFETY: The files keep both sockets. The hook writes only the IDs of their peers.
        to_result(unsafe { net::security_socket_socketpair(template, socket(peer)?.as_ptr()) })?;
    }
    // SAFETY: The files keep the sockets and their `sk`. SELinux's hooks only copy IDs: the first one the template's context
    // to the inode and the inode's class to the template, and the second one both to the `sk`.
    unsafe {
        net::security_sock_graft((*template).sk, own);
        net::security_sk_clone((*template).sk, (*own).sk);
    }
    Ok(())
}
