// SPDX-License-Identifier: GPL-2.0
//! Parses `/proc/PID/cgroup` (cgroups(7)).

use crate::procfs;
use crate::procfs::path;
use ::procfs::FromBufRead;
use ::procfs::ProcessCGroups;
use std::fmt::Display;
use std::io;

/// The cgroup of a task in one hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// `cpu,cpuacct` or `name=systemd` in cgroup v1; empty for the unified hierarchy.
    pub hierarchy: String,
    /// Path in the reader's cgroup namespace, escaped by [`procfs::names::escape`].
    pub path: String,
}

/// Reads the cgroups of a task, for [`parse`].
pub fn read(task: impl Display) -> io::Result<String> {
    procfs::read_record_to_string(path::of(task, "cgroup"))
}

/// Returns the entries of escaped text.
pub fn parse(text: &str) -> impl Iterator<Item = Entry> + '_ {
    // Line by line, or the crate would strip a carriage return from the end of a name.
    let lines = text.split('\n');
    let parsed = lines.filter_map(|line| ProcessCGroups::from_buf_read(line.as_bytes()).ok());
    parsed.flatten().map(|one| Entry {
        hierarchy: one.controllers.join(","),
        path: one.pathname,
    })
}

/// Returns the path in one hierarchy, named as in [`Entry`].
pub fn path_in(text: &str, hierarchy: &str) -> Option<String> {
    let found = parse(text).find(|one| one.hierarchy == hierarchy);
    found.map(|one| one.path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::procfs::names;

    #[test]
    fn paths_are_bytes() {
        let text = names::escape(b"2:cpu,cpuacct:/a:b\n0::/caf\xe9\r\n");
        assert_eq!(path_in(&text, "cpu,cpuacct").as_deref(), Some("/a:b"));
        let unified = path_in(&text, "").expect("an entry");
        assert_eq!(names::unescape(&unified), b"/caf\xe9\r");
    }
}
