// SPDX-License-Identifier: GPL-2.0
//! The paths of pseudo-files that have a meaning of their own.

/// Where the restore helper has the namespaces that it shares with the processes.
pub const NAMESPACES: &str = "/proc/self/ns/";

pub const NAMESPACE_KINDS: [&str; 4] = ["ipc", "mnt", "net", "uts"];

/// Returns whether a path is one that [`name_namespaces`] gives.
pub fn is_namespace(path: &[u8]) -> bool {
    let kind = path.strip_prefix(NAMESPACES.as_bytes());
    NAMESPACE_KINDS
        .iter()
        .any(|own| kind == Some(own.as_bytes()))
}

/// Returns whether a path tells everybody about init, which stands for its host.
pub fn is_of_init(path: &[u8]) -> bool {
    let names = [
        "cgroup",
        "cmdline",
        "comm",
        "limits",
        "mountinfo",
        "mounts",
        "stat",
        "statm",
        "status",
    ];
    let name = path.strip_prefix(b"/proc/1/");
    names.iter().any(|own| name == Some(own.as_bytes()))
}
