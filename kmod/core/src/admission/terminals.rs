// SPDX-License-Identifier: GPL-2.0
//! Admission of pty pairs and controlling terminals.

use super::each_of;
use super::Context;
use crate::obstacle::source as found;
use crate::obstacle::Obstacle;
use pmig_wire::process::Process;
use pmig_wire::process::Zombie;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::tty::pair;
use pmig_wire::tty::ControllingTerminal;
use pmig_wire::tty::Terminal;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tty::TERMINAL_MASTER;

/// Returns whether the open file `id` is an end of a pty pair whose master is migrated.
pub(super) fn is_end_of_pair(records: &Reader<'_>, id: u32) -> bool {
    each_of::<TerminalFile>(records, Kind::TerminalFile).any(|(_, end)| end.file.get() == id)
}

/// Returns whether the controlling terminal of a process is migrated.
pub(super) fn terminal_moves(records: &Reader<'_>, pid: u32) -> bool {
    each_of::<ControllingTerminal>(records, Kind::ControllingTerminal)
        .any(|(_, own)| own.pid.get() == pid)
}

/// Returns the ID of the open file that is the master of a pty pair.
pub(super) fn master_of(records: &Reader<'_>, pair: u32) -> u32 {
    each_of::<TerminalFile>(records, Kind::TerminalFile)
        .find(|(_, end)| end.pair.get() == pair && end.flags.get() & TERMINAL_MASTER != 0)
        .map_or(0, |(_, end)| end.file.get())
}

/// Reports the obstacles in one `Terminal` record.
pub(super) fn terminal(
    own: &Terminal,
    records: &Reader<'_>,
    context: &Context<'_>,
    report: &mut impl FnMut(&'static Obstacle),
) {
    let flags = own.flags.get();
    for (flag, obstacle, is_lasting) in [
        (pair::OUTSIDE, &found::TERMINAL_OUTSIDE, true),
        (pair::STOPPED, &found::TERMINAL_STOPPED, true),
        (pair::DISCIPLINE, &found::TERMINAL_DISCIPLINE, true),
        (pair::PENDING, &found::TERMINAL_PENDING, false),
    ] {
        if flags & flag != 0 && (is_lasting || context.is_frozen) {
            report(obstacle);
        }
    }
    if flags & !pair::ALL != 0 {
        report(&found::UNKNOWN_FILE_FLAG);
    }
    let (session, foreground) = (own.session.get(), own.foreground.get());
    if session == 0 {
        return;
    }
    let processes = || each_of::<Process>(records, Kind::Process).map(|(_, process)| process);
    if !processes().any(|process| process.pid.get() == session) {
        report(&found::TERMINAL_SESSION);
        return;
    }
    let is_in_group =
        |process: &Process| process.group.get() == foreground && process.session.get() == session;
    let mut zombies = each_of::<Zombie>(records, Kind::Zombie);
    let is_there = processes().any(is_in_group)
        || zombies
            .any(|(_, zombie)| zombie.group.get() == foreground && zombie.session.get() == session);
    if context.is_frozen && !is_there {
        report(&found::TERMINAL_FOREGROUND);
    }
}
