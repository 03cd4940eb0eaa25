// SPDX-License-Identifier: GPL-2.0

//! Captures the pseudoterminal pairs whose master the processes hold.

use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::terminal;
use crate::kx::terminal::End;
use crate::kx::terminal::Facts;
use crate::kx::terminal::Side;
use crate::resources::files::Files;
use crate::resources::records::Records;
use crate::sys;
use pmig_wire::tty::pair;
use pmig_wire::tty::ControllingTerminal;
use pmig_wire::tty::Terminal;
use pmig_wire::tty::TerminalData;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tty::Waiting;
use pmig_wire::tty::TERMINAL_MASTER;
use zerocopy::little_endian::U32;

/// Bytes per record, within the payload limit.
const PIECE: usize = 16 * 1024;
/// How much can be written into the buffer of an end at once (n_tty_receive_buf_common() of drivers/tty/n_tty.c).
const ROOM: usize = 4095;

/// Captures the pairs, and then the controlling terminals. Queued data is captured if the processes are frozen.
pub(crate) fn capture(records: &mut Records, files: &Files, is_frozen: bool) -> Result {
    let Some(first) = files.firsts().next() else {
        return Ok(());
    };
    let mut pairs: KVVec<usize> = KVVec::new();
    for (id, file, _) in files.with_descriptors() {
        let Some(master) = End::of(file).filter(|end| end.is_master) else {
            continue;
        };
        pairs.push(master.key(), GFP_KERNEL)?;
        let pair = U32::new(u32::try_from(pairs.len()).unwrap_or(u32::MAX));
        records.add(&TerminalFile {
            file: U32::new(id),
            pair,
            flags: U32::new(TERMINAL_MASTER),
        })?;
        describe(records, files, (first, master), pair, is_frozen)?;
    }
    let find = |key: usize| {
        let place = pairs.iter().position(|pair| *pair == key)?;
        Some(U32::new(u32::try_from(place).ok()?.saturating_add(1)))
    };
    for (id, file, _) in files.with_descriptors() {
        let Some(slave) = End::of(file).filter(|end| !end.is_master) else {
            continue;
        };
        if let Some(pair) = find(slave.key()) {
            records.add(&TerminalFile {
                file: U32::new(id),
                pair,
                flags: U32::new(0),
            })?;
        }
    }
    for first in files.firsts() {
        if let Some(pair) = find(terminal::controlling(first)) {
            records.add(&ControllingTerminal {
                pid: U32::new(first.own_tgid()),
                pair,
            })?;
        }
    }
    Ok(())
}

/// Captures a pair through its master.
fn describe(
    records: &mut Records,
    files: &Files,
    (first, master): (&Task, End<'_>),
    id: U32,
    is_frozen: bool,
) -> Result {
    let facts = master.facts(first).ok_or(EAGAIN)?;
    let (mut opened, mut outside) = (0u32, false);
    for (_, file, is_shared) in files.with_descriptors() {
        if let Some(end) = End::of(file).filter(|end| end.key() == master.key()) {
            opened = opened.saturating_add(u32::from(!end.is_master));
            outside |= is_shared;
        }
    }
    let is_usual = master.is_usual(Side::Master) && master.is_usual(Side::Slave);
    let mut flags = facts.record.flags.get();
    if outside || facts.opened > opened {
        flags |= pair::OUTSIDE;
    }
    if !is_usual {
        flags |= pair::DISCIPLINE;
    }
    let mut data = Records::new();
    // A slave that was never opened cannot be opened to restore queued data.
    let can_open = flags & pair::CLOSED != 0 || facts.opened != 0;
    if is_frozen && is_usual && !waiting(&mut data, &facts, master, id, can_open)? {
        flags |= pair::PENDING;
    }
    records.add(&Terminal {
        pair: id,
        flags: U32::new(flags),
        ..facts.record
    })?;
    records.append(&data)
}

fn add(records: &mut Records, pair: U32, kind: Waiting, bytes: &[u8]) -> Result {
    let data = TerminalData {
        pair,
        kind: U32::new(kind as u32),
    };
    if bytes.is_empty() && kind != Waiting::End {
        return Ok(());
    }
    let mut rest = bytes;
    loop {
        let (piece, more) = rest.split_at_checked(PIECE).unwrap_or((rest, &[]));
        records.add_with_tail(&data, piece)?;
        rest = more;
        if rest.is_empty() {
            return Ok(());
        }
    }
}

/// Captures the queued data of a pair. Returns false if some of it could not be restored.
fn waiting(
    records: &mut Records,
    facts: &Facts,
    master: End<'_>,
    id: U32,
    can_open: bool,
) -> Result<bool> {
    let (Some(output), Some(input)) = (master.waiting(Side::Master)?, master.waiting(Side::Slave)?)
    else {
        return Ok(false);
    };
    add(records, id, Waiting::Output, &output.bytes)?;

    let (bytes, unseen) = input
        .bytes
        .split_at_checked(input.ends.len())
        .ok_or(EINVAL)?;
    let local = facts.record.local.get();
    let has_lines = local & sys::ICANON != 0 && local & sys::EXTPROC == 0;
    let lines = if has_lines { input.lines } else { 0 };
    let mut start = 0usize;
    for place in 0..lines {
        let is_end = input.ends.get(place).is_some_and(|end| *end);
        let next = place.saturating_add(1);
        if !is_end && next != lines {
            continue;
        }
        // The EOF character is stored as a zero byte that is not part of the line.
        match bytes.get(place) {
            Some(0) if is_end => {
                let line = bytes.get(start..place).ok_or(EINVAL)?;
                add(records, id, Waiting::End, line)?;
            }
            _ => {
                let line = bytes.get(start..next).ok_or(EINVAL)?;
                add(records, id, Waiting::Line, line)?;
            }
        }
        start = next;
    }
    add(
        records,
        id,
        Waiting::Rest,
        bytes.get(start..).ok_or(EINVAL)?,
    )?;
    add(records, id, Waiting::Unseen, unseen)?;

    let is_pending = output.is_pending || input.is_pending;
    let too_much = !can_open && (!input.bytes.is_empty() || output.bytes.len() > ROOM);
    let no_room = bytes.len() > ROOM;
    Ok(!is_pending && !too_much && !no_room)
}
