// SPDX-License-Identifier: GPL-2.0
//! Image records of the cgroups that belong to the tree, such as those that a service manager creates in a container.

use std::ffi::CStr;

/// Maximum length of a cgroup path.
const MAX_PATH: usize = 4096;

/// The interface file that enables controllers for child cgroups.
pub const CONTROLLERS: &str = "cgroup.subtree_control";

/// Extended attribute that marks cgroups created by pmig. They are removed when the processes migrate away.
pub const CREATED_XATTR: &CStr = c"trusted.pmig";

/// Location of a cgroup that contains only the tree and belongs to neither a service nor a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupLocation {
    /// Its path relative to the root cgroup of the host.
    pub path: String,
    /// Whether it is a systemd scope.
    pub is_scope: bool,
}

impl CgroupLocation {
    /// Returns the location for `path` if another host can recreate it: a scope other than a login session, or a cgroup
    /// that systemd does not manage.
    pub fn of(path: &str) -> Option<Self> {
        let is_unit = |part: &&str| {
            let kinds = [".slice", ".scope", ".service", ".socket", ".mount", ".swap"];
            kinds.iter().any(|kind| part.ends_with(kind))
        };
        let parts: Vec<&str> = path.split('/').collect();
        let (name, around) = parts.split_last()?;
        // Session scopes are created by logind.
        let is_scope = name.ends_with(".scope")
            && !name.starts_with("session-")
            && !around.is_empty()
            && around.iter().all(|part| part.ends_with(".slice"));
        let is_plain = !parts.iter().any(is_unit);
        (is_path(path) && (is_scope || is_plain)).then(|| Self {
            path: path.to_owned(),
            is_scope,
        })
    }
}

/// Returns whether `path` is a relative path without `.`, `..`, empty components or control characters.
pub fn is_path(path: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(char::is_control);
    path.split('/').all(is_name) && path.len() <= MAX_PATH
}

/// A cgroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupImage {
    /// Its path relative to the tree's top cgroup.
    pub path: String,
    /// PIDs of its members.
    pub processes: Vec<u32>,
    /// UID and GID of its directory.
    pub owner: (u32, u32),
    /// Whether the owner also owns all of its interface files.
    pub is_whole: bool,
    /// Whether its `cgroup.type` is other than `domain`, which cannot be restored.
    pub is_odd: bool,
    /// Names and values of its interface files and extended attributes.
    pub settings: Vec<(String, String)>,
}

/// Returns whether an interface file or extended attribute of a cgroup is a setting that can be applied on another
/// host. The others trigger an action when written, name block devices of one host, or duplicate another setting.
pub fn is_setting(name: &str) -> bool {
    const OTHERS: [&str; 5] = [
        "trusted.pmig",
        "memory.reclaim",
        "memory.peak",
        "memory.swap.peak",
        "cpu.weight.nice",
    ];
    const CORE_SETTINGS: [&str; 3] = [CONTROLLERS, "cgroup.max.depth", "cgroup.max.descendants"];
    let is_known = match name.split_once('.') {
        Some(("cgroup", _)) => CORE_SETTINGS.contains(&name),
        Some(("io", rest)) => rest == "weight",
        Some(("security" | "system", _)) => false,
        Some(_) => !OTHERS.contains(&name) && !name.ends_with(".pressure"),
        None => false,
    };
    let is_good = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    is_known && name.chars().all(is_good)
}

/// Returns whether a setting of the tree's top cgroup is set by the manager of its child cgroups.
pub fn is_top_cgroup_setting(name: &str) -> bool {
    name == CONTROLLERS || name.starts_with("user.") || name.starts_with("trusted.")
}
