// SPDX-License-Identifier: GPL-2.0

//! Captures the POSIX message queues that the processes have open.

use crate::kx::file::FileRef;
use crate::kx::mqueue::Notification;
use crate::kx::mqueue::QueueRef;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::resources::files::Files;
use crate::resources::records::Records;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueMessage;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::mqueue::MAX_MQUEUE_BYTES;
use pmig_wire::mqueue::MQUEUE_TOO_LARGE;
use zerocopy::little_endian::U32;

/// Message bytes per record, within the payload limit.
const PIECE: usize = 32 * 1024;

/// Captures the queues, their `mq_notify` registrations and, if the processes are frozen, their messages.
pub(crate) fn capture(records: &mut Records, files: &Files, is_frozen: bool) -> Result {
    let mut seen: KVVec<usize> = KVVec::new();
    let Some(first) = files.firsts().next() else {
        return Ok(());
    };
    for (id, file, _) in files.with_descriptors() {
        let Some(queue) = QueueRef::of(file, first) else {
            continue;
        };
        if seen.iter().any(|object| *object == file.object()) {
            continue;
        }
        seen.push(file.object(), GFP_KERNEL)?;
        let facts = queue.facts();
        let is_large = facts.bytes > MAX_MQUEUE_BYTES;
        records.add(&Mqueue {
            file: U32::new(id),
            flags: U32::new(if is_large { MQUEUE_TOO_LARGE } else { 0 }),
            ..facts.record
        })?;
        if let Some(registered) = &facts.notification {
            notification(records, files, (id, file), registered)?;
        }
        if is_frozen && !is_large {
            queue.messages(&facts, |priority, bytes| {
                message(records, id, priority, bytes)
            })?;
        }
    }
    Ok(())
}

fn message(records: &mut Records, id: u32, priority: u32, bytes: &[u8]) -> Result {
    let mut rest = bytes;
    let mut goes_on = 0;
    loop {
        let (piece, more) = rest.split_at_checked(PIECE).unwrap_or((rest, &[]));
        let head = MqueueMessage {
            file: U32::new(id),
            priority: U32::new(priority),
            goes_on: U32::new(goes_on),
            reserved: U32::new(0),
        };
        records.add_with_tail(&head, piece)?;
        rest = more;
        goes_on = 1;
        if rest.is_empty() {
            return Ok(());
        }
    }
}

/// Captures the `mq_notify` registration. Only an owner with a file descriptor of the queue can register again.
fn notification(
    records: &mut Records,
    files: &Files,
    (id, file): (u32, &FileRef),
    registered: &Notification,
) -> Result {
    let owner = files.firsts().find(|first| registered.is_for(first));
    let owner = owner.filter(|first| has_open(first, file));
    records.add(&MqueueNotification {
        file: U32::new(id),
        pid: U32::new(owner.map_or(0, Task::own_tgid)),
        ..registered.record
    })
}

/// Returns whether a process has a file descriptor of the same queue as `file`.
fn has_open(first: &Task, file: &FileRef) -> bool {
    let mut fd = 0;
    while let Some(other) = FileRef::next_of(first, &mut fd) {
        if other.object() == file.object() && QueueRef::of(&other, first).is_some() {
            return true;
        }
        fd = fd.saturating_add(1);
    }
    false
}
