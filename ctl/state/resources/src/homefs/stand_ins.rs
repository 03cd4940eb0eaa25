// SPDX-License-Identifier: GPL-2.0
//! Describes the frozen processes of a visitor, so that they stay visible on their home node.

use pmig_image::tree::Tree;
use pmig_relay::files::StandIn;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::status::Status;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::io::Read;

/// The most bytes of arguments. `ps` shows no more.
const MAX_ARGUMENTS: u64 = 128 << 10;

/// Returns one for each process but the one that has a deputy.
pub(super) fn describe(tree: &Tree) -> io::Result<Vec<StandIn>> {
    let with_deputy = tree
        .ties
        .image
        .as_ref()
        .filter(|image| image.state.origin.is_none() && !image.state.is_severed)
        .map(|image| image.job.pid);
    let mut all = Vec::new();
    for image in tree
        .processes
        .iter()
        .filter(|image| image.is_alive() && Some(image.pid()) != with_deputy)
    {
        let (tid, mut arguments) = (image.host_tid(), Vec::new());
        File::open(procfs::path::of(tid, "cmdline"))?
            .take(MAX_ARGUMENTS - 1)
            .read_to_end(&mut arguments)?;
        let [real, effective, saved, _] = Status::read(tid)?
            .uids()
            .ok_or(io::ErrorKind::InvalidData)?;
        let stat = Stat::read(image.host_pid())?;
        all.push(StandIn {
            pid: image.pid(),
            host_pid: image.host_pid(),
            name: stat.comm().unwrap_or_default().to_vec(),
            arguments,
            group: stat.group(),
            uids: [real, effective, saved],
            gid: image.file_user().1,
        });
    }
    let pids: HashSet<u32> = all.iter().map(|one| one.host_pid).collect();
    all.iter_mut()
        .for_each(|one| one.group = one.group.filter(|id| pids.contains(id)));
    Ok(all)
}
