// SPDX-License-Identifier: GPL-2.0
//! Captures the cgroup v1 memberships of threads, and the nice values of autogroups.

use crate::membership::autogroup;
use nix::sched::setns;
use nix::sched::CloneFlags;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::membership::CgroupMember;
use pmig_image::membership::CgroupPath;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_wire::membership::Autogroup;
use std::collections::HashMap;
use std::fs::File;

/// Captures both. `tree.cgroup_namespace` must already be set.
pub(crate) fn describe(tree: &mut Tree) -> Result<(), CaptureError> {
    tree.memberships.autogroups.clear();
    // Only `setsid` changes the autogroup of a process. Session 0 stands for all that were created outside its PID namespace.
    let mut of_session = HashMap::new();
    for image in &tree.processes {
        let session = image.process.session.get();
        let nice = match of_session.get(&session).filter(|_| session != 0) {
            Some(nice) => Some(*nice),
            None => autogroup::of(&image.host_tid().to_string())
                .map_err(io("read an autogroup"))?
                .map(|group| group.nice),
        };
        of_session.extend(nice.map(|nice| (session, nice)));
        if let Some(nice) = nice.filter(|nice| *nice != 0) {
            tree.memberships.autogroups.push(Autogroup {
                pid: image.pid().into(),
                nice: nice.into(),
            });
        }
    }
    tree.memberships.cgroups = cgroups(tree).map_err(io("read the cgroup v1 memberships"))?;
    Ok(())
}

/// Returns the v1 cgroups of a thread as the caller's cgroup namespace shows them; empty if it has exited.
fn of_thread(tid: &str) -> std::io::Result<Vec<CgroupPath>> {
    match procfs::read(procfs::path::of(tid, "cgroup")) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => {
            Ok(Vec::new())
        }
        text => Ok(CgroupPath::all(&text?)),
    }
}

fn cgroups(tree: &Tree) -> std::io::Result<Vec<CgroupMember>> {
    let mut all = Vec::new();
    // Every task is in every hierarchy, and most hosts have no v1 hierarchy.
    if of_thread("self")?.is_empty() {
        return Ok(all);
    }
    let mut add = |tid: u32, cgroups: Vec<CgroupPath>| {
        for mut cgroup in cgroups {
            // It is outside of the agent's own cgroup namespace.
            if !cgroup.is_sound() {
                cgroup.path.clear();
            }
            all.push(CgroupMember { tid, cgroup });
        }
    };
    if let Some(first) = tree.first().filter(|_| tree.cgroup_namespace.is_some()) {
        add(0, namespace_roots(&first.host_tid().to_string())?);
    }
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    for one in threads.filter(|one| one.ended.is_none()) {
        add(one.tid(), of_thread(&one.thread.host_tid.to_string())?);
    }
    Ok(all)
}

/// Returns the root of a thread's cgroup namespace in each hierarchy: its path on the host minus the path that it sees
/// itself.
fn namespace_roots(tid: &str) -> std::io::Result<Vec<CgroupPath>> {
    let namespace = File::open(procfs::path::ns(tid, "cgroup"))?;
    let inside = pmig_sys::setns::aside(|| {
        setns(&namespace, CloneFlags::CLONE_NEWCGROUP)?;
        of_thread(tid)
    })?;
    let mut roots = of_thread(tid)?;
    for root in &mut roots {
        let seen = inside.iter().find(|one| one.hierarchy == root.hierarchy);
        let path = seen.and_then(|seen| without(&root.path, &seen.path));
        root.path = path.unwrap_or_default().to_vec();
    }
    Ok(roots)
}

/// Strips the suffix `seen` from `path`. Returns `None` for a thread outside its namespace's root, which sees `/..`.
fn without<'a>(path: &'a [u8], seen: &[u8]) -> Option<&'a [u8]> {
    match path.strip_suffix(seen) {
        _ if seen == b"/" => Some(path),
        Some([]) => Some(b"/"),
        root => root,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_namespace_root_is_the_host_path_minus_the_inner_path() {
        assert_eq!(without(b"/a/b", b"/"), Some(&b"/a/b"[..]));
        assert_eq!(without(b"/a/b", b"/b"), Some(&b"/a"[..]));
        assert_eq!(without(b"/a/b", b"/a/b"), Some(&b"/"[..]));
        assert_eq!(without(b"/c", b"/../c"), None);
    }
}
