// SPDX-License-Identifier: GPL-2.0

//! Captures io_uring instances: their setup, queue positions, registered resources and memory.

use crate::kx::prelude::*;
use crate::kx::ring;
use crate::kx::ring::Facts;
use crate::kx::ring::RingRef;
use crate::kx::task::Task;
use crate::kx::time::RetryBudget;
use crate::resources::files::Files;
use crate::resources::records::Records;
use crate::resources::MAX_POLLS;
use kernel::bindings;
use pmig_wire::io_uring::state;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingData;
use pmig_wire::io_uring::RingHandle;
use pmig_wire::io_uring::RingMemory;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::io_uring::GROUP_MAPPED;
use pmig_wire::io_uring::PIECE;
use pmig_wire::io_uring::PROVIDED;
use pmig_wire::io_uring::REGION_BUFFERS;
use pmig_wire::io_uring::REGION_QUEUES;
use pmig_wire::io_uring::REGION_SUBMISSIONS;
use pmig_wire::io_uring::SLOT_BUFFER;
use pmig_wire::io_uring::SLOT_FILE;
use pmig_wire::io_uring::SLOT_LONE_FILE;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Adds the files that are registered with rings, and the rings that threads have registered or are waiting on.
pub(crate) fn add_registered(files: &mut Files, is_frozen: bool) -> Result {
    let mut found = KVVec::new();
    for first in files.firsts() {
        for thread in first.threads()? {
            let handles = ring::handles(&thread, is_frozen)?.into_iter().flatten();
            for file in Iterator::chain(handles, ring::waited_for(&thread)) {
                found.push(file, GFP_KERNEL)?;
            }
        }
    }
    let mut id = 1u32;
    // A ring cannot be registered with another, so the files that are found need no second scan.
    while let Some(file) = files.file(id) {
        let mut index = 0;
        if let Some(ring) = RingRef::of(file) {
            while let Some((file, _)) = ring.next_file(&mut index) {
                found.push(file, GFP_KERNEL)?;
                index = index.saturating_add(1);
            }
        }
        id = id.saturating_add(1);
    }
    for file in found {
        files.held_by_kernel(file)?;
    }
    Ok(())
}

/// Returns the state of a ring. A program that does file I/O through it has requests in flight only intermittently, so
/// this polls for an idle moment.
fn settled(ring: RingRef<'_>, first: &Task, retry_budget: &RetryBudget) -> Facts {
    let mut polls = 0u32;
    loop {
        let facts = ring.facts(first);
        if !facts.is_busy() || polls >= MAX_POLLS || !retry_budget.wait() {
            return facts;
        }
        polls = polls.saturating_add(1);
    }
}

/// Returns the process that created a ring.
fn creator<'a>(files: &'a Files, ring: RingRef<'_>) -> Option<&'a Task> {
    files.firsts().find(|first| ring.is_of(first))
}

/// Returns the file ID of a ring's registered eventfd, or 0 for none.
fn eventfd(files: &Files, ring: RingRef<'_>, facts: &Facts) -> u32 {
    let mut all = (1u32..).map_while(|id| files.file(id).map(|file| (id, file)));
    let own = all.find(|(_, file)| facts.has_eventfd && ring.tells(file));
    own.map_or(0, |(id, _)| id)
}

/// Builds the record of a ring. `owner` is the process that it is bound to.
fn describe(
    files: &Files,
    id: u32,
    ring: RingRef<'_>,
    mut facts: Facts,
    owner: Option<&Task>,
) -> Ring {
    let eventfd = eventfd(files, ring, &facts);
    // An eventfd that nobody has open cannot be registered again.
    facts.mark(state::REGISTERED, facts.has_eventfd && eventfd == 0);
    Ring {
        file: U32::new(id),
        memory: U32::new(owner.map_or(0, Task::host_tgid)),
        eventfd: U32::new(eventfd),
        ..facts.record
    }
}

/// Captures the registered files and buffers of a ring. A buffer that cannot be described is left out, and flagged in
/// the ring's record.
fn registered(
    records: &mut Records,
    files: &Files,
    id: u32,
    ring: RingRef<'_>,
    facts: &mut Facts,
) -> Result {
    let slot = |kind: u32, index: u32, tag: u64| RingSlot {
        file: U32::new(id),
        kind: U32::new(kind),
        index: U32::new(index),
        target: U32::new(0),
        address: U64::new(0),
        length: U64::new(0),
        tag: U64::new(tag),
    };
    let mut index = 0;
    while let Some((file, tag)) = ring.next_file(&mut index) {
        let target = files.id_at(file.key());
        let kind = match files.has_descriptor(target) {
            true => SLOT_FILE,
            false => SLOT_LONE_FILE,
        };
        let mut one = slot(kind, index, tag);
        one.target.set(target);
        records.add(&one)?;
        index = index.saturating_add(1);
    }
    // Without an owner, no buffer can be described.
    let Some(owner) = creator(files, ring).or(files.any_task()) else {
        return Ok(());
    };
    let mut index = 0;
    while let Some(buffer) = ring.next_buffer(owner, &mut index) {
        match buffer.is_mapped {
            false => facts.mark(state::REGISTERED, true),
            true => {
                let mut one = slot(SLOT_BUFFER, index, buffer.tag);
                one.address.set(buffer.address);
                one.length.set(buffer.length);
                records.add(&one)?;
            }
        }
        index = index.saturating_add(1);
    }
    Ok(())
}

/// Captures the provided buffer groups, with their lists if the processes are frozen. Returns whether a group has its
/// ring in user memory.
fn groups(
    records: &mut Records,
    files: &Files,
    id: u32,
    ring: RingRef<'_>,
    (facts, is_frozen): (&mut Facts, bool),
) -> Result<bool> {
    let mut has_memory = false;
    let Some(owner) = creator(files, ring).or(files.any_task()) else {
        return Ok(has_memory);
    };
    let mut number = 0;
    while let Some((mut one, buffers)) = ring.next_group(owner, number) {
        one.file.set(id);
        number = one.group.get();
        let is_ring = one.entries.get() != 0;
        let is_mapped = one.flags.get() & GROUP_MAPPED != 0;
        // Its ring was unmapped, or is not in this process.
        facts.mark(
            state::REGISTERED,
            is_ring && !is_mapped && one.address.get() == 0,
        );
        has_memory |= one.address.get() != 0;
        let size = match is_frozen {
            true => buffers.saturating_mul(PROVIDED),
            false => 0,
        };
        let mut list = KVVec::with_capacity(size, GFP_KERNEL)?;
        list.resize(size, 0, GFP_KERNEL)?;
        let count = ring.read_list(number, &mut list);
        let mut pieces = list.get(..count).unwrap_or(&[]).chunks(PIECE);
        records.add_with_tail(&one, pieces.next().unwrap_or(&[]))?;
        for piece in pieces {
            records.add_with_tail(&one, piece)?;
        }
        if is_frozen && is_mapped {
            contents(records, id, ring, (REGION_BUFFERS, number))?;
        }
        number = number.saturating_add(1);
    }
    Ok(has_memory)
}

/// Captures what binds a ring to the process that created it: an SQPOLL thread, and queues in user memory. Returns
/// whether there is any.
fn bindings_to_process(
    records: &mut Records,
    files: &Files,
    id: u32,
    ring: RingRef<'_>,
) -> Result<bool> {
    let poller = ring.poller();
    if let Some(poller) = &poller {
        records.add(&RingPoller {
            file: U32::new(id),
            ..*poller
        })?;
    }
    let address = |region| creator(files, ring).map_or(0, |owner| ring.address(owner, region));
    let (queues, submissions) = (address(REGION_QUEUES), address(REGION_SUBMISSIONS));
    let has_memory = queues != 0 && submissions != 0;
    if has_memory {
        records.add(&RingMemory {
            file: U32::new(id),
            queues: U64::new(queues),
            submissions: U64::new(submissions),
        })?;
    }
    Ok(poller.is_some() || has_memory)
}

/// Captures the personalities of a ring.
fn credentials(
    records: &mut Records,
    files: &Files,
    id: u32,
    ring: RingRef<'_>,
    facts: &mut Facts,
) -> Result {
    let mut number = 0;
    while let Some(key) = ring.next_credentials(&mut number) {
        let mut tid = 0;
        if let Some(owner) = creator(files, ring) {
            let threads = owner.threads()?;
            let same = threads.iter().find(|thread| thread.cred_key() == key);
            tid = same.map_or(0, Task::own_tid);
        }
        // No thread has these credentials any more.
        facts.mark(state::REGISTERED, tid == 0);
        records.add(&RingCredentials {
            file: U32::new(id),
            fd: U32::new(0),
            number: U32::new(number),
            tid: U32::new(tid),
        })?;
        number = number.saturating_add(1);
    }
    Ok(())
}

/// Returns the SQPOLL threads of the rings that the processes have open.
fn own_pollers(files: &Files) -> Result<KVVec<u32>> {
    let mut all = KVVec::new();
    for poller in files
        .all()
        .filter_map(|(_, file)| RingRef::of(file)?.poller())
    {
        all.push(poller.thread.get(), GFP_KERNEL)?;
    }
    Ok(all)
}

/// Captures the SQPOLL threads of rings that none of the processes has open.
fn foreign_pollers(records: &mut Records, files: &Files) -> Result {
    let mut known = None;
    for first in files.firsts() {
        for thread in ring::pollers(first) {
            let known = match &mut known {
                Some(known) => known,
                None => known.insert(own_pollers(files)?),
            };
            if !known.contains(&thread) {
                records.add(&RingPoller {
                    file: U32::new(0),
                    thread: U32::new(first.host_tgid()),
                    idle: U32::new(0),
                    cpu: U32::new(0),
                })?;
            }
        }
    }
    Ok(())
}

/// Captures the rings that threads have registered (`IORING_REGISTER_RING_FDS`).
fn handles(records: &mut Records, files: &Files, is_frozen: bool) -> Result {
    for first in files.firsts() {
        for thread in first.threads()? {
            for (index, handle) in (0..).zip(ring::handles(&thread, is_frozen)?) {
                if let Some(file) = handle {
                    records.add(&RingHandle {
                        file: U32::new(files.id_at(file.key())),
                        tid: U32::new(thread.own_tid()),
                        index: U32::new(index),
                    })?;
                }
            }
        }
    }
    Ok(())
}

/// Captures a part of a ring's memory; `part` is a region and a buffer group ID.
fn contents(records: &mut Records, id: u32, ring: RingRef<'_>, part: (u32, u32)) -> Result {
    let mut buffer = KVec::from_elem(0u8, PIECE, GFP_KERNEL)?;
    let mut offset = 0u64;
    loop {
        let count = ring.read(part, offset, &mut buffer)?;
        let Some(bytes) = buffer.get(..count).filter(|bytes| !bytes.is_empty()) else {
            return Ok(());
        };
        if bytes.iter().any(|byte| *byte != 0) {
            let piece = RingData {
                file: U32::new(id),
                fd: U32::new(0),
                region: U32::new(part.0),
                group: U32::new(part.1),
                offset: U64::new(offset),
            };
            records.add_with_tail(&piece, bytes)?;
        }
        offset = offset.saturating_add(bindings::PAGE_SIZE as u64);
    }
}

/// Captures all known rings, with their contents if the processes are frozen.
pub(crate) fn capture(
    records: &mut Records,
    files: &Files,
    is_frozen: bool,
    retry_budget: &RetryBudget,
) -> Result {
    let Some(first) = files.firsts().next() else {
        return Ok(());
    };
    let mut id = 1u32;
    while let Some(file) = files.file(id) {
        if let Some(ring) = RingRef::of(file) {
            let mut slots = Records::new();
            let mut facts = settled(ring, first, retry_budget);
            registered(&mut slots, files, id, ring, &mut facts)?;
            let has_group = groups(&mut slots, files, id, ring, (&mut facts, is_frozen))?;
            let has_bond = bindings_to_process(&mut slots, files, id, ring)?;
            credentials(&mut slots, files, id, ring, &mut facts)?;
            let is_bound = has_group || has_bond || facts.record.buffers.get() != 0;
            let owner = creator(files, ring).filter(|_| is_bound);
            records.add(&describe(files, id, ring, facts, owner))?;
            records.append(&slots)?;
            if is_frozen {
                contents(records, id, ring, (REGION_QUEUES, 0))?;
                contents(records, id, ring, (REGION_SUBMISSIONS, 0))?;
            }
        }
        id = id.saturating_add(1);
    }
    foreign_pollers(records, files)?;
    handles(records, files, is_frozen)
}
