// SPDX-License-Identifier: GPL-2.0
//! Maps the PIDs of vessels in nested PID namespaces to those of the host.

use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;

/// Returns the host TIDs of a process, each with its TID in the PID namespace `level` levels below the host's.
pub(crate) fn numbers(pid: u32, level: usize) -> std::io::Result<Vec<(u32, u32)>> {
    let mut numbers = Vec::new();
    for host_tid in tasks::threads(pid)? {
        let host_tid = host_tid?;
        if let Some(tid) = namespace_pids(host_tid).get(level) {
            numbers.push((host_tid, *tid));
        }
    }
    Ok(numbers)
}

/// Returns the host PID of the thread's child that has PID `number` in the namespace `level` levels below the host's.
/// It is usually the youngest.
pub(crate) fn child(
    pid: u32,
    tid: u32,
    (level, number): (usize, u32),
) -> std::io::Result<Option<u32>> {
    let mut children = tasks::children(pid, tid)?.into_iter().rev();
    Ok(children.find(|child| namespace_pids(*child).get(level) == Some(&number)))
}

/// Returns the IDs of a task in its PID namespaces, outermost first (`NSpid`).
pub(crate) fn namespace_pids(task: u32) -> Vec<u32> {
    Status::read(task).unwrap_or_default().namespace_pids()
}
