// SPDX-License-Identifier: GPL-2.0
//! Image records of audit sessions, cgroup v1 memberships and autogroups.

use pmig_sys::procfs;
use pmig_wire::membership::Autogroup;
use pmig_wire::membership::Login;

/// The memberships of a tree. In a survey, some threads may have started or exited since their process was inspected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Memberships {
    /// Threads and zombies whose login UID is set.
    pub logins: Vec<Login>,
    /// The cgroup of each thread in each v1 hierarchy.
    pub cgroups: Vec<CgroupMember>,
    /// Autogroups whose nice value is not 0.
    pub autogroups: Vec<Autogroup>,
}

/// A cgroup in a v1 hierarchy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CgroupPath {
    /// As `/proc/PID/cgroup` names it: `cpu,cpuacct`, `name=jobs`.
    pub hierarchy: String,
    /// Path from the root of the hierarchy; empty if unknown.
    pub path: Vec<u8>,
}

/// The membership of a thread in a v1 cgroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupMember {
    /// Its TID; 0 for the root of the tree's cgroup namespace.
    pub tid: u32,
    /// The cgroup.
    pub cgroup: CgroupPath,
}

impl CgroupPath {
    /// Parses `HIERARCHY:PATH`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut parts = text.splitn(2, |byte| *byte == b':');
        Some(Self {
            hierarchy: String::from_utf8(parts.next()?.to_vec()).ok()?,
            path: parts.next()?.to_vec(),
        })
    }

    /// Parses the v1 entries of `/proc/PID/cgroup`.
    pub fn all(text: &[u8]) -> Vec<Self> {
        let text = procfs::names::escape(text);
        let v1 = procfs::cgroup::parse(&text).filter(|one| !one.hierarchy.is_empty());
        v1.map(|one| Self {
            hierarchy: one.hierarchy,
            path: procfs::names::unescape(&one.path),
        })
        .collect()
    }

    /// Returns the components of its path.
    pub fn components(&self) -> impl Iterator<Item = &[u8]> {
        self.path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty())
    }

    /// Returns whether the hierarchy name is valid and the path cannot escape the hierarchy.
    pub fn is_sound(&self) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.,=".contains(&byte);
        let is_name = |name: &[u8]| {
            name != b"." && name != b".." && !name.contains(&0) && !name.contains(&b'\n')
        };
        !self.hierarchy.is_empty()
            && self.hierarchy.bytes().all(is_allowed)
            && (self.path.is_empty() || self.path.starts_with(b"/"))
            && self.components().all(is_name)
    }
}

impl std::fmt::Display for CgroupPath {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let path = String::from_utf8_lossy(&self.path);
        write!(formatter, "{}:{}", self.hierarchy, path.escape_debug())
    }
}
