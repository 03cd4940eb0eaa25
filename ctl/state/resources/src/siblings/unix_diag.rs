// SPDX-License-Identifier: GPL-2.0
//! Reads the peers and accept queues of unix sockets with sock_diag(7).

use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use pmig_sys::rtnetlink::attributes;
use pmig_sys::rtnetlink::Rtnetlink;
use std::io;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `UDIAG_SHOW_NAME`, `UDIAG_SHOW_PEER`, `UDIAG_SHOW_ICONS`
const SHOW_FLAGS: u32 = 1 | 4 | 8;
/// Size of `struct unix_diag_msg`.
const HEADER: usize = 16;
const UNIX_DIAG_NAME: u16 = 0;
const UNIX_DIAG_PEER: u16 = 2;
const UNIX_DIAG_ICONS: u16 = 3;

/// A unix socket. One that is closed or not yet accepted has the inode number 0.
#[derive(Debug, Default)]
pub struct UnixFacts {
    /// Whether it is bound, or was accepted by one that is.
    pub has_name: bool,
    /// The inode number of its peer, or 0.
    pub peer: u64,
    /// The clients in its accept queue, in order.
    pub(super) clients: Vec<u64>,
}

/// Returns the sockets of the calling thread's network namespace, each with its inode number.
pub fn all() -> io::Result<Vec<(u64, UnixFacts)>> {
    // `struct unix_diag_req`: family, states, inode, `udiag_show`, cookie.
    let request = [libc::AF_UNIX as u32, u32::MAX, 0, SHOW_FLAGS, 0, 0].map(u32::to_ne_bytes);
    let kernel = Rtnetlink::connect(NlFamily::SockOrInetDiag)?;
    let replies = kernel.send(SOCK_DIAG_BY_FAMILY, NlmF::DUMP, request.concat())?;
    Ok(replies.iter().filter_map(|reply| parse(reply)).collect())
}

fn words(bytes: &[u8]) -> impl Iterator<Item = u64> + '_ {
    bytes
        .chunks(4)
        .filter_map(|word| Some(u32::from_ne_bytes(word.try_into().ok()?).into()))
}

fn parse(reply: &[u8]) -> Option<(u64, UnixFacts)> {
    let (header, rest) = reply.split_at_checked(HEADER)?;
    let mut facts = UnixFacts::default();
    for (kind, payload) in attributes(rest) {
        match kind {
            UNIX_DIAG_NAME => facts.has_name = true,
            UNIX_DIAG_PEER => facts.peer = words(payload).next()?,
            UNIX_DIAG_ICONS => facts.clients = words(payload).collect(),
            _ => {}
        }
    }
    Some((words(header).nth(1).filter(|inode| *inode != 0)?, facts))
}
