// SPDX-License-Identifier: GPL-2.0
//! The image of SELinux contexts.

use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tty::TERMINAL_MASTER;
use std::collections::BTreeMap;
use std::collections::BTreeSet;

/// By [`subject`](pmig_wire::selinux::subject) and ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contexts(pub(super) BTreeMap<(u32, u32), String>);

/// Returns the ID and the context of everything that is a `subject`.
pub(super) fn of(tree: &Tree, subject: u32) -> impl Iterator<Item = (u32, &str)> {
    let all = tree.parts.get::<Contexts>().into_iter();
    all.flat_map(move |all| all.0.range((subject, 0)..=(subject, u32::MAX)))
        .map(|((_, id), context)| (*id, context.as_str()))
}

pub(super) fn get(tree: &Tree, subject: u32, id: u32) -> Option<&str> {
    let context = tree.parts.get::<Contexts>()?.0.get(&(subject, id));
    context.map(String::as_str)
}

pub(super) fn distinct(tree: &Tree) -> BTreeSet<&str> {
    let all = tree.parts.get::<Contexts>().into_iter();
    all.flat_map(|all| all.0.values().map(String::as_str))
        .collect()
}

/// Returns whether the restore creates the inode of this file, and so may label it. A pty master's is the host's `ptmx`.
pub(super) fn is_labelled(tree: &Tree, of: &OpenFile) -> bool {
    let is_slave =
        |end: &TerminalFile| end.file.get() == of.id() && end.flags.get() & TERMINAL_MASTER == 0;
    match of.kind() {
        FileKind::Pipe | FileKind::Socket => true,
        FileKind::Terminal => tree.terminal_files.iter().any(is_slave),
        _ => false,
    }
}

/// Returns the type of a context.
pub(super) fn type_of(context: &str) -> &str {
    context.split(':').nth(2).unwrap_or_default()
}
