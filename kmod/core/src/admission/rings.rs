// SPDX-License-Identifier: GPL-2.0
//! io_uring.

use super::each_of;
use super::unix::moves_without_descriptor;
use crate::obstacle::source as found;
use crate::obstacle::Obstacle;
use crate::ring::group_at;
use crate::ring::group_size;
use crate::ring::size;
use crate::ring::OFFSETS;
use pmig_wire::file::Descriptor;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::process::facts;
use pmig_wire::process::Process;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::ring::setup;
use pmig_wire::ring::state;
use pmig_wire::ring::Ring;
use pmig_wire::ring::RingCredentials;
use pmig_wire::ring::RingGroup;
use pmig_wire::ring::RingMemory;
use pmig_wire::ring::RingSlot;
use pmig_wire::ring::GROUP_MAPPED;
use pmig_wire::ring::REGION_QUEUES;
use pmig_wire::ring::REGION_SUBMISSIONS;
use pmig_wire::ring::SLOT_LONE_FILE;
use pmig_wire::thread::Thread;

/// Whether the open file `id` is a ring that is described.
pub(super) fn is_ring(records: &Reader<'_>, id: u32) -> bool {
    each_of::<Ring>(records, Kind::Ring).any(|(_, one)| one.file.get() == id)
}

/// Whether a mapping is the whole ring of a group of buffers.
fn is_group(ring: &Ring, one: &Vma, length: u64, records: &Reader<'_>) -> bool {
    let number = group_at(one.offset.get());
    let mut groups = each_of::<RingGroup>(records, Kind::RingGroup);
    groups.any(|(_, group)| {
        let is_this = group.file == ring.file && Some(group.group.get()) == number;
        is_this && group.flags.get() & GROUP_MAPPED != 0 && length == group_size(group)
    })
}

/// Whether a mapping of a ring can be made by a single call: of a region from its beginning, and of others than the queues to
/// their end.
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

/// Whether what is registered with a ring can be registered again.
pub(super) fn slot_moves(one: &RingSlot, records: &Reader<'_>) -> bool {
    one.kind.get() != SLOT_LONE_FILE || moves_without_descriptor(records, one.target.get())
}

/// Whether the process `pid` has this thread.
fn has_thread(pid: Option<u32>, tid: u32, records: &Reader<'_>) -> bool {
    let mut threads = each_of::<Thread>(records, Kind::Thread);
    threads.any(|(whose, thread)| Some(whose) == pid && thread.tid.get() == tid)
}

/// Whether the only thread that may submit to a ring is one of the process `pid`, or nobody is yet.
fn has_submitter(ring: &Ring, pid: Option<u32>, records: &Reader<'_>) -> bool {
    let setup = ring.setup.get();
    let is_for_all = setup & setup::SINGLE_ISSUER == 0 || setup & setup::DISABLED != 0;
    is_for_all || has_thread(pid, ring.submitter.get(), records)
}

/// Whether the credentials of a ring are those of a thread of the process that has it.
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
    // A child that has not yet executed its program has copies of all descriptors for a moment.
    let is_lasting = |pid: &u32| {
        !each_of::<Process>(records, Kind::Process)
            .any(|(whose, process)| whose == *pid && process.facts.get() & facts::VFORK_CHILD != 0)
    };
    let mut holders = each_of::<Descriptor>(records, Kind::Descriptor)
        .filter(|(_, descriptor)| descriptor.file.get() == id)
        .map(|(pid, _)| pid)
        .filter(is_lasting);
    let first = holders.next();
    let is_alone = first.is_some() && holders.all(|pid| Some(pid) == first);
    let is_common = super::is_of_process(records, id);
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
