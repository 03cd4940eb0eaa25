// SPDX-License-Identifier: GPL-2.0
//! Lists processes, threads, children and file descriptors. The `procfs` crate would open the directory of each.

use crate::gone::UnlessGone;
use crate::procfs;
use crate::procfs::path;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// Returns the PIDs of all processes.
pub fn processes() -> io::Result<impl Iterator<Item = io::Result<u32>>> {
    numbered(path::PROC.to_owned())
}

/// Names a process for an administrator: by its PID, its program and its cgroup, unless it has ended.
pub fn describe(pid: u32) -> String {
    let read = |name| std::fs::read_to_string(format!("/proc/{pid}/{name}"));
    match (read("comm"), read("cgroup")) {
        (Ok(name), Ok(cgroup)) => {
            let unit = cgroup
                .trim_end()
                .rsplit('/')
                .next()
                .filter(|unit| !unit.is_empty());
            let unit = unit.map_or(String::new(), |unit| format!(" in {unit}"));
            format!("process {pid} ({}{unit})", name.trim_end().escape_debug())
        }
        _ => format!("process {pid} (it has ended; see `journalctl _PID={pid}`)"),
    }
}

/// Returns the TIDs of a process.
pub fn threads(pid: u32) -> io::Result<impl Iterator<Item = io::Result<u32>>> {
    numbered(path::threads(pid))
}

/// Returns the file descriptors of a task.
pub fn fds(tid: u32) -> io::Result<impl Iterator<Item = io::Result<u32>>> {
    numbered(path::fds(tid))
}

/// Returns the TIDs of a process; empty if it is gone.
pub fn threads_unless_gone(pid: u32) -> io::Result<Vec<u32>> {
    let all = threads(pid).and_then(Iterator::collect);
    Ok(all.unless_gone()?.unwrap_or_default())
}

/// Returns the magic links of the file descriptors of any task of the host; empty if it is gone or hidden.
pub fn fd_links(tid: u32) -> io::Result<Vec<PathBuf>> {
    let links = fs::read_dir(path::fds(tid));
    let links = links.and_then(|all| all.map(|link| Ok(link?.path())).collect());
    Ok(links.unless_unreadable()?.unwrap_or_default())
}

/// Returns the children of one thread in creation order; empty if it is gone.
pub fn children(pid: u32, tid: u32) -> io::Result<Vec<u32>> {
    let text = procfs::read_to_string(path::of_thread(pid, tid, "children")).unless_gone()?;
    Ok(procfs::numbers(&text.unwrap_or_default()))
}

/// Returns for how long a task has run or waited for a CPU (Documentation/scheduler/sched-stats.rst).
pub fn runnable_time(tid: u32) -> io::Result<Duration> {
    let text = procfs::read_to_string(path::of(tid, "schedstat"))?;
    let times = text.split_ascii_whitespace().take(2);
    let times = times.map(|word| word.parse().map(Duration::from_nanos));
    let sum: Result<_, _> = times.sum();
    sum.map_err(io::Error::other)
}

/// Returns the system call in which a thread is blocked or stopped, and its first two arguments.
pub fn try_syscall(tid: u32) -> io::Result<Option<(i64, [u64; 2])>> {
    let text = procfs::read_to_string(path::of(tid, "syscall")).unless_unreadable()?;
    Ok(text.as_deref().and_then(parse_syscall))
}

/// Like [`try_syscall`], and `None` on any error.
pub fn syscall(tid: u32) -> Option<(i64, [u64; 2])> {
    try_syscall(tid).ok()?
}

fn parse_syscall(text: &str) -> Option<(i64, [u64; 2])> {
    let mut words = text.split_ascii_whitespace();
    let number = words.next()?.parse().ok()?;
    let mut argument = || u64::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok();
    Some((number, [argument()?, argument()?]))
}

fn numbered(directory: String) -> io::Result<impl Iterator<Item = io::Result<u32>>> {
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    Ok(fs::read_dir(directory)?.filter_map(move |entry| entry.map(number).transpose()))
}
