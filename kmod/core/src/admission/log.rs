// SPDX-License-Identifier: GPL-2.0
//! Recognizes sockets and pipes that are connected to the host's log.

use super::each_of;
use pmig_wire::container::Container;
use pmig_wire::file::File;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::syslog::LogSocket;

/// Returns whether the open file `id` is connected to syslog or the journal, which every host has.
pub(super) fn is_log(records: &Reader<'_>, id: u32) -> bool {
    each_of::<LogSocket>(records, Kind::LogSocket).any(|(_, own)| own.file.get() == id)
}

/// Returns whether a pipe is the stdout or stderr of the migrated container.
pub(super) fn is_output(records: &Reader<'_>, pipe: &File) -> bool {
    let mut all = each_of::<Container>(records, Kind::Container);
    all.any(|(_, own)| own.outputs.contains(&pipe.inode))
}
