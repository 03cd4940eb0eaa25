// SPDX-License-Identifier: GPL-2.0
//! Admission of io_uring instances.

use super::each_of;
use super::unix::moves_without_descriptor;
use crate::obstacle::source as found;
use crate::obstacle::Obstacle;
use crate::ring::group_at;
use crate::ring::group_size;
use crate::ring::size;
use crate::ring::OFFSETS;
use pmig_wire::file::Descriptor;
use pmig_wire::io_uring::setup;
use pmig_wire::io_uring::state;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingMemory;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::io_uring::GROUP_MAPPED;
use pmig_wire::io_uring::REGION_QUEUES;
use pmig_wire::io_uring::REGION_SUBMISSIONS;
use pmig_wire::io_uring::SLOT_LONE_FILE;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::process::facts;
use pmig_wire::process::Process;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::thread::Thread;

/// Returns whether the open file `id` has a `Ring` record.
pub(super) fn is_ring(records: &Reader<'_>, id: u32) -> bool {
    each_of::<Ring>(records, Kind::Ring).any(|(_, one)| one.file.get() == id)
}

/// Returns whether a mapping is a whole provided buffer ring.
fn is_group(ring: &Ring, one: &Vma, length: u64, records: &Reader<'_>) -> bool {
    let number = group_at(one.offset.get());
    let mut groups = each_of::<RingGroup>(records, Kind::RingGroup);
    groups.any(|(_, group)| {
        let is_this = group.file == ring.file && Some(group.group.get()) == number;
        is_this && group.flags.get() & GROUP_MAPPED != 0 && length == group_size(group)
    })
}

/// Returns whether one `mmap` can recreate a mapping of a ring: it starts at the beginning of a region and, except for
/// the queues, covers all of it.
fn is_whole(ring: &Ring, one: &Vma, records: &Reader<'_>) -> bool {
    let length = one.end.get().saturating_sub(one.start.get());
    match OFFSETS
        .iter()
        .position(|offset| *offset == one.offset.get())
    {
        Some(0 | 1) => length <= size(ring, REGION_QUEUES),
        Some(_) => length == size(ring, REGION_SUBMISSIONS),
        None => is_group(ring, one, length, records),
    }
}

/// Returns whether a registered file or buffer can be registered again.
pub(super) fn slot_moves(one: &RingSlot, records: &Reader<'_>) -> bool {
    one.kind.get() != SLOT_LONE_FILE || moves_without_descriptor(records, one.target.get())
}

/// Whether the process `pid` has this thread.
fn has_thread(pid: Option<u32>, tid: u32, records: &Reader<'_>) -> bool {
    let mut threads = each_of::<Thread>(records, Kind::Thread);
    threads.any(|(owner, thread)| Some(owner) == pid && thread.tid.get() == tid)
}

/// Returns whether the ring's single issuer, if it has one yet, is a thread of the process `pid`.
fn has_submitter(ring: &Ring, pid: Option<u32>, records: &Reader<'_>) -> bool {
    let setup = ring.setup.get();
    let is_for_all = setup & setup::SINGLE_ISSUER == 0 || setup & setup::DISABLED != 0;
    is_for_all || has_thread(pid, ring.submitter.get(), records)
}

/// Returns whether all credentials of a ring are those of threads of the process `pid`.
fn has_credentials(ring: &Ring, pid: Option<u32>, records: &Reader<'_>) -> bool {
    let all = each_of::<RingCredentials>(records, Kind::RingCredentials);
    let mut own = all.filter(|(_, one)| one.file == ring.file);
    own.all(|(_, one)| has_thread(pid, one.tid.get(), records))
}

/// Reports the obstacles in one `Ring` record.
pub(super) fn ring(one: &Ring, records: &Reader<'_>, report: &mut impl FnMut(&'static Obstacle)) {
    let flags = one.state.get();
    for (bits, obstacle) in [
        (state::BUSY, &found::IO_URING_BUSY),
        (state::REGISTERED, &found::IO_URING_REGISTERED),
        (state::SPECIAL, &found::IO_URING_FILE),
        (!state::ALL, &found::UNKNOWN_FILE_FLAG),
    ] {
        if flags & bits != 0 {
            report(obstacle);
        }
    }
    let id = one.file.get();
    // A `vfork` child has copies of all file descriptors until it calls `execve`.
    let is_lasting = |pid: &u32| {
        !each_of::<Process>(records, Kind::Process)
            .any(|(owner, process)| owner == *pid && process.facts.get() & facts::VFORK_CHILD != 0)
    };
    let mut holders = each_of::<Descriptor>(records, Kind::Descriptor)
        .filter(|(_, descriptor)| descriptor.file.get() == id)
        .map(|(pid, _)| pid)
        .filter(is_lasting);
    let first = holders.next();
    let is_alone = first.is_some() && holders.all(|pid| Some(pid) == first);
    let is_common = super::is_in_process_table(records, id);
    let mut mappings =
        each_of::<Vma>(records, Kind::Vma).filter(|(_, mapping)| mapping.file.get() == id);
    let is_movable = mappings.all(|(pid, mapping)| {
        let flags = mapping.flags.get();
        let is_ordinary = flags & vma::RING != 0 && flags & vma::SHARED != 0;
        Some(pid) == first && is_ordinary && is_whole(one, mapping, records)
    });
    if !is_alone || !is_common || !is_movable {
        report(&found::IO_URING_SHARED);
        return;
    }
    if !has_submitter(one, first, records) {
        report(&found::IO_URING_FILE);
    }
    let is_own = one.memory.get() == 0 || Some(one.memory.get()) == first;
    let has_memory = one.setup.get() & setup::NO_MMAP == 0
        || each_of::<RingMemory>(records, Kind::RingMemory).any(|(_, own)| own.file.get() == id);
    if !is_own || !has_memory || !has_credentials(one, first, records) {
        report(&found::IO_URING_REGISTERED);
    }
}
