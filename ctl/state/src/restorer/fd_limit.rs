// SPDX-License-Identifier: GPL-2.0
//! The `RLIMIT_NOFILE` that a restore needs.

use crate::image::tree::Tree;
use crate::resources::io_uring;
use crate::resources::ties;
use crate::resources::tty;
use crate::restorer::batch::BATCH;
use crate::restorer::fdstore::scratch;
use crate::restorer::fdstore::SPARE;

/// Returns the `RLIMIT_NOFILE` that the restore helper needs.
pub(crate) fn limit(tree: &Tree) -> u64 {
    // A socket with a closed peer needs a temporary one.
    let unusual = tree.netlink_sockets.len() + tree.packet_sockets.len();
    let sockets = tree.unix_sockets.len() + tree.inet_sockets.len() + unusual;
    let files = tree.files.len() + sockets + tty::restore::limit(tree);
    let files = files.saturating_add(SPARE + 2 * BATCH + ties::restore::limit(tree));
    let limit = u64::from(scratch(tree)).saturating_add(files as u64);
    limit.max(io_uring::restore::limit(tree))
}
