// SPDX-License-Identifier: GPL-2.0
//! Resolves a migration target to its process tree, using `/proc`.

use pmig_sys::gone::is_gone;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::system;
use pmig_sys::procfs::tasks;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::io;

/// Returns whether the cgroup `path` is `ancestor` or below it.
pub fn is_below(path: &str, ancestor: &str) -> bool {
    let ancestor = ancestor.trim_matches('/');
    let path = path.trim_start_matches('/');
    match path.strip_prefix(ancestor) {
        Some(rest) => ancestor.is_empty() || rest.is_empty() || rest.starts_with('/'),
        None => false,
    }
}

/// Returns `roots` and their descendants, parents first, without processes that have exited.
pub fn below(roots: &[u32]) -> io::Result<Vec<u32>> {
    let mut all: Vec<u32> = Vec::new();
    let mut seen: HashSet<u32> = HashSet::new();
    for root in roots {
        if is_alive(*root)? && seen.insert(*root) {
            all.push(*root);
        }
    }
    let mut next = 0;
    while let Some(pid) = all.get(next).copied() {
        next += 1;
        for child in children(pid)? {
            if !seen.contains(&child) && is_alive(child)? {
                seen.insert(child);
                all.push(child);
            }
        }
    }
    Ok(match roots {
        [_] => all,
        _ => in_order(all),
    })
}

/// Sorts parents first: a root may be a descendant of a later root.
fn in_order(all: Vec<u32>) -> Vec<u32> {
    let members: HashSet<u32> = all.iter().copied().collect();
    let parent = |pid| parent(pid).filter(|parent| members.contains(parent));
    ordered(all.iter().map(|pid| (*pid, parent(*pid))))
}

/// Orders processes breadth-first. Each comes with its parent, if the parent is in the set.
fn ordered(all: impl Iterator<Item = (u32, Option<u32>)>) -> Vec<u32> {
    let mut children: BTreeMap<Option<u32>, Vec<u32>> = BTreeMap::new();
    for (pid, parent) in all {
        children.entry(parent).or_default().push(pid);
    }
    let mut ordered = children.remove(&None).unwrap_or_default();
    let mut next = 0;
    while let Some(pid) = ordered.get(next).copied() {
        next += 1;
        ordered.extend(children.remove(&Some(pid)).unwrap_or_default());
    }
    // Reparenting during the scan can make the links inconsistent; drop no process because of that.
    ordered.extend(children.into_values().flatten());
    ordered
}

/// Returns the children of all threads of a process, in creation order.
pub fn children(pid: u32) -> io::Result<Vec<u32>> {
    let mut all = Vec::new();
    for tid in tasks::threads_unless_gone(pid)? {
        all.extend(tasks::children(pid, tid)?);
    }
    Ok(all)
}

/// Returns `starttime` from `/proc/PID/stat`, or `None` if the process is gone or unreadable.
pub fn start_time(pid: u32) -> Option<u64> {
    Stat::read(pid).ok()?.start_time()
}

/// Returns the most recently allocated PID of this host. While it stays the same, no process or thread has been
/// created.
pub fn last_allocated_pid() -> Option<u32> {
    system::last_pid()
}

/// Returns the parent of a process, or `None` if the process is gone or unreadable.
pub fn parent(pid: u32) -> Option<u32> {
    Stat::read(pid).ok()?.ppid()
}

/// Returns whether a process has a thread that has not exited.
fn is_alive(pid: u32) -> io::Result<bool> {
    // Keep this cheap: it runs for each process of a tree during the freeze.
    let Some(stat) = Stat::read(pid).unless_gone()? else {
        return Ok(false);
    };
    Ok(!stat.has_ended() || tasks::threads_unless_gone(pid)?.len() > 1)
}

/// Returns whether a process is known to be exiting or to have exited. It runs no more user code, but may still hold its
/// open files.
pub fn is_ending(pid: u32) -> bool {
    let are_exiting = |threads: Vec<u32>| threads.into_iter().all(is_exiting);
    is_exiting(pid) && tasks::threads_unless_gone(pid).is_ok_and(are_exiting)
}

/// Returns the TID through which to inspect a process: the leader, or the first live thread if the leader has exited.
pub fn first_alive(pid: u32) -> u32 {
    if !is_exiting(pid) {
        return pid;
    }
    let mut threads = tasks::threads(pid).into_iter().flatten().flatten();
    threads.find(|tid| !is_exiting(*tid)).unwrap_or(pid)
}

/// Returns whether a thread is known to be exiting or to have exited.
fn is_exiting(tid: u32) -> bool {
    match Stat::read(tid) {
        Ok(stat) => stat.has_any_flag(libc::PF_EXITING) == Some(true),
        Err(error) => is_gone(&error),
    }
}

/// Returns a process and its ancestors.
pub fn lineage(pid: u32) -> Vec<u32> {
    /// More generations than any process tree has. PIDs that are reused meanwhile could form a cycle.
    const MAX_DEPTH: usize = 4096;
    std::iter::successors(Some(pid), |pid| parent(*pid))
        .take(MAX_DEPTH)
        .collect()
}

/// Returns how much free memory the destination needs for a process: the PSS of its anonymous, shared and swapped
/// pages, in bytes.
pub fn resident_bytes(pid: u32) -> io::Result<u64> {
    let path = procfs::path::of(first_alive(pid), "smaps_rollup");
    let text = procfs::read_to_string(path)
        .unless_unreadable()?
        .unwrap_or_default();
    // File-backed pages are already cached on the destination, or are read on demand. Those that KSM has merged arrive unmerged.
    let names = ["Pss_Anon:", "Pss_Shmem:", "SwapPss:", "KSM:"];
    let sizes = names
        .iter()
        .filter_map(|name| procfs::size_field(&text, name));
    Ok(sizes.fold(0, u64::saturating_add))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parents_come_before_their_children() {
        let found = ordered([(4, Some(3)), (9, None), (3, Some(9)), (5, None)].into_iter());
        assert_eq!(found, [9, 5, 3, 4]);
        let round = ordered([(4, Some(3)), (3, Some(4))].into_iter());
        assert_eq!(round.len(), 2);
    }

    #[test]
    fn this_process_is_alive() {
        let own = std::process::id();
        assert!(is_alive(own).expect("an answer"));
        assert!(!is_alive(0).expect("an answer"));
        assert!(!is_ending(own));
        assert!(is_ending(0));
        assert_eq!(below(&[own]).expect("listed").first(), Some(&own));
    }
}
