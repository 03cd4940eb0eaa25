// SPDX-License-Identifier: GPL-2.0
//! Lists processes, threads, children and file descriptors. The `procfs` crate would open the directory of each.

use crate::procfs;
use crate::procfs::path;
use std::fs;
use std::io;

/// Returns the PIDs of all processes.
pub fn processes() -> io::Result<impl Iterator<Item = io::Result<u32>>> {
    numbered(path::PROC.to_owned())
}

/// Returns the TIDs of a process.
pub fn threads(pid: u32) -> io::Result<impl Iterator<Item = io::Result<u32>>> {
    numbered(path::threads(pid))
}

/// Returns the file descriptors of a task.
pub fn fds(tid: u32) -> io::Result<impl Iterator<Item = io::Result<u32>>> {
    numbered(path::fds(tid))
}

/// Returns the children of one thread in creation order; empty if it is gone.
pub fn children(pid: u32, tid: u32) -> Vec<u32> {
    let text = procfs::read_to_string(path::of_thread(pid, tid, "children"));
    procfs::numbers(&text.unwrap_or_default())
}

/// Returns the system call in which a thread is blocked or stopped, and its first two arguments.
pub fn syscall(tid: u32) -> Option<(i64, [u64; 2])> {
    let text = procfs::read_to_string(path::of(tid, "syscall")).ok()?;
    let mut words = text.split_ascii_whitespace();
    let number = words.next()?.parse().ok()?;
    let mut argument = || u64::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok();
    Some((number, [argument()?, argument()?]))
}

fn numbered(directory: String) -> io::Result<impl Iterator<Item = io::Result<u32>>> {
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    Ok(fs::read_dir(directory)?.filter_map(move |entry| entry.map(number).transpose()))
}
