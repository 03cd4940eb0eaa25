// SPDX-License-Identifier: GPL-2.0
//! Validates pty pairs, their open files and queued data, and controlling terminals.

use pmig_image::error::ImageError;
use pmig_image::file::OpenFile;
use pmig_image::limits::MAX_TERMINALS;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::references::unresolved;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::tty::pair;
use pmig_wire::tty::Waiting;
use pmig_wire::tty::TERMINAL_MASTER;
use std::collections::HashMap;
use std::collections::HashSet;

/// Checks that each pty pair has a unique index and one master, and that controlling terminals match sessions.
pub(crate) fn terminals(tree: &Tree) -> Result<(), ImageError> {
    let (mut pairs, mut indices, mut sessions) = (HashMap::new(), HashSet::new(), HashSet::new());
    for one in &tree.terminals {
        let (id, session) = (one.pair.get(), one.session.get());
        if id == 0 || one.index.get() as usize >= MAX_TERMINALS {
            return invalid(Kind::Terminal, id.into(), "invalid pty ID or index");
        }
        let is_new = pairs.insert(id, one).is_none() && indices.insert(one.index.get());
        if !is_new || (session != 0 && !sessions.insert(session)) {
            return Err(ImageError::Duplicate(Kind::Terminal, id.into()));
        }
        if one.flags.get() & !pair::ALL != 0 || one.mode.get() & !0o7777 != 0 {
            return invalid(Kind::Terminal, id.into(), "unknown flags");
        }
    }
    let (mut ends, mut masters) = (HashSet::new(), HashSet::new());
    for end in &tree.terminal_files {
        let (file, id) = (end.file.get(), end.pair.get());
        let of = resolve(tree, Kind::TerminalFile, file.into(), file)?;
        if of.kind() != FileKind::Terminal {
            return invalid(Kind::TerminalFile, file.into(), "wrong file type");
        }
        let Some(own) = pairs.get(&id) else {
            return unresolved(Kind::TerminalFile, file, Kind::Terminal, id);
        };
        let is_master = end.flags.get() & TERMINAL_MASTER != 0;
        if !ends.insert(file) || (is_master && !masters.insert(id)) {
            return Err(ImageError::Duplicate(Kind::TerminalFile, file.into()));
        }
        if end.flags.get() & !TERMINAL_MASTER != 0 {
            return invalid(Kind::TerminalFile, file.into(), "unknown flags");
        }
        let is_named = match (is_master, of.path.as_slice()) {
            (true, path) => [&b"/dev/ptmx"[..], b"/dev/pts/ptmx"].contains(&path),
            (false, b"/dev/tty") => true,
            (false, path) => path == format!("/dev/pts/{}", own.index.get()).as_bytes(),
        };
        if !is_named {
            return invalid(
                Kind::TerminalFile,
                file.into(),
                "its path names another terminal",
            );
        }
    }
    if let Some(id) = pairs.keys().find(|id| !masters.contains(*id)) {
        return unresolved(Kind::Terminal, *id, Kind::TerminalFile, 0);
    }
    for one in &tree.terminal_data {
        let id = one.data.pair.get();
        if !pairs.contains_key(&id) {
            return unresolved(Kind::TerminalData, id, Kind::Terminal, id);
        }
        let is_empty = match Waiting::from_wire(one.data.kind.get()) {
            None => return invalid(Kind::TerminalData, id.into(), "unknown kind"),
            Some(kind) => kind != Waiting::End && one.bytes.is_empty(),
        };
        if is_empty {
            return invalid(Kind::TerminalData, id.into(), "the queued data is empty");
        }
    }
    let mut owners = HashSet::new();
    for own in &tree.controlling_terminals {
        let (pid, id) = (own.pid.get(), own.pair.get());
        let Some(terminal) = pairs.get(&id) else {
            return unresolved(Kind::ControllingTerminal, pid, Kind::Terminal, id);
        };
        let Some(image) = tree.processes.iter().find(|image| image.pid() == pid) else {
            return unresolved(Kind::ControllingTerminal, pid, Kind::Process, pid);
        };
        if !owners.insert(pid) {
            return Err(ImageError::Duplicate(Kind::ControllingTerminal, pid.into()));
        }
        if image.process.session != terminal.session {
            return invalid(
                Kind::ControllingTerminal,
                pid.into(),
                "the terminal controls another session",
            );
        }
    }
    Ok(())
}

/// Checks that each open terminal is the master or a slave of a pty pair.
pub(crate) fn complete_terminals(tree: &Tree) -> Result<(), ImageError> {
    let ends: HashSet<u32> = tree
        .terminal_files
        .iter()
        .map(|end| end.file.get())
        .collect();
    let is_terminal = |of: &&OpenFile| of.kind() == FileKind::Terminal;
    match tree
        .files
        .iter()
        .filter(is_terminal)
        .all(|of| ends.contains(&of.id()))
    {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::TerminalFile)),
    }
}
