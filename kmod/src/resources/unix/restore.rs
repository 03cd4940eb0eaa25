// SPDX-License-Identifier: GPL-2.0

//! Restores the peer credentials of unix sockets.

use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::unix;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate;
use pmig_wire::record::Record;
use pmig_wire::unix::UnixPeer;

/// Sets `SO_PEERCRED` of a socket.
#[inline(never)]
pub(crate) fn restore_peer(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (peer, _) = record
        .parse::<UnixPeer>()
        .map_err(|_| malformed(record.kind))?;
    validate::unix_peer(peer).map_err(bad)?;
    let holder = match peer.tid.get() {
        0 => finder.parks.first().ok_or(ESRCH)?,
        tid => finder.find(tid)?,
    };
    let shown = (peer.pid.get(), peer.uid.get(), peer.gid.get());
    let fd = peer.fd.get();
    unix::set_peer(&holder.hold()?, fd, peer.other.get(), shown).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("SO_PEERCRED of unix socket {fd} could not be set"),
        )
    })
}
