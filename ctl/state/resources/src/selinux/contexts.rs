// SPDX-License-Identifier: GPL-2.0
//! Looks up the SELinux contexts of a tree.

use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::tty::TerminalFile;
use pmig_wire::tty::TERMINAL_MASTER;
use std::collections::BTreeSet;

/// Returns the ID and the context of everything that is a `subject`.
pub(super) fn of(tree: &Tree, subject: u32) -> impl Iterator<Item = (u32, &str)> {
    tree.selinux
        .range((subject, 0)..=(subject, u32::MAX))
        .map(|((_, id), context)| (*id, context.as_str()))
}

pub(super) fn get(tree: &Tree, subject: u32, id: u32) -> Option<&str> {
    tree.selinux.get(&(subject, id)).map(String::as_str)
}

pub(super) fn distinct(tree: &Tree) -> BTreeSet<&str> {
    tree.selinux.values().map(String::as_str).collect()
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
