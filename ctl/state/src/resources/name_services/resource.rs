// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for connections to name services.

use crate::engine::prelude::*;
use crate::files::held;
use crate::image::unix::UnixSocketImage;
use nix::sys::socket::getpeername;
use nix::sys::socket::UnixAddr;
use pmig_core::obstacle::source::NAME_CACHE;
use pmig_wire::file::open;
use pmig_wire::unix::property;
use std::cell::LazyCell;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Not SSSD's `pam`: a conversation cannot be repeated.
const SOCKETS: [&str; 3] = [
    "/var/lib/sss/pipes/nss",
    "/var/run/nscd/socket",
    "/run/nscd/socket",
];
const ELSEWHERE: u32 = property::PEER_OUTSIDE | property::PEER_PENDING;
/// `SHUTDOWN_MASK`
const SHUT_DOWN: u32 = 3;

pub(crate) struct NameServicesResource;

impl Resource for NameServicesResource {
    /// Nothing is restored.
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {}

    fn stages(&self) -> &'static [Stage] {
        &[
            // Before the ties are found, which these are not.
            CaptureMounts(|tree, _| disconnect(tree)),
            AdmitTree(|tree, _, found| found.extend(volatile_caches(tree))),
        ]
    }
}

/// One that cannot be inspected stays a connection to the outside, which is relayed or refused.
fn disconnect(tree: &mut Tree) {
    let closed: Vec<u32> = {
        let uses = LazyCell::new(|| tree.uses());
        let is_client = |end: &UnixSocketImage| {
            let holder = uses.descriptors(end.id()).first()?;
            let copy =
                held::duplicate(tree.file(end.id())?, holder.name(), CaptureMode::Running).ok()?;
            let peer = getpeername::<UnixAddr>(copy.as_raw_fd()).ok()?;
            SOCKETS
                .map(Path::new)
                .contains(&peer.path()?)
                .then(|| end.id())
        };
        let outside = tree
            .unix_sockets
            .iter()
            .filter(|end| end.socket.flags.get() & ELSEWHERE != 0);
        outside.filter_map(is_client).collect()
    };
    for end in tree
        .unix_sockets
        .iter_mut()
        .filter(|end| closed.contains(&end.id()))
    {
        end.socket.flags &= !(ELSEWHERE | property::PEER_CREDENTIALS);
        // SSSD's client repeats a request in flight only after `POLLERR` (`sss_cli_recv_rep()`).
        end.socket.flags |= property::PEER_CLOSED | property::RESET;
        end.socket.shutdown.set(SHUT_DOWN);
    }
    tree.unix_messages
        .retain(|queued| !closed.contains(&queued.message.file.get()));
}

/// A copy of such a cache would say for ever that nscd keeps it current.
fn volatile_caches(tree: &Tree) -> impl Iterator<Item = Found> + '_ {
    let deleted = tree
        .files
        .iter()
        .filter(|of| of.has(open::UNLINKED) && !of.is_writable());
    deleted
        .filter(|of| of.path.starts_with(b"/run/nscd/db") && tree.container.is_none())
        .map(|of| Found::new(&NAME_CACHE, of.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::file::OpenFile;
    use pmig_wire::file::File;
    use zerocopy::FromZeros;

    #[test]
    fn a_cache_that_nscd_has_unlinked_is_refused() {
        let mut file = File::new_zeroed();
        file.flags.set(open::READ | open::UNLINKED);
        let files = ["/run/nscd/dbAb12Cd", "/var/lib/sss/mc/passwd"].map(|path| OpenFile {
            file,
            path: path.into(),
        });
        let tree = Tree {
            files: files.into(),
            ..Tree::default()
        };
        let codes = volatile_caches(&tree).map(|found| found.obstacle.code);
        assert_eq!(Vec::from_iter(codes), ["name-cache"]);
    }
}
