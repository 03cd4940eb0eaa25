// SPDX-License-Identifier: GPL-2.0
//! Paths in procfs. A `task` is a PID, a TID, [`SELF`] or [`THREAD_SELF`].
//!
//! They are ASCII, and returned as `String` because they also go into messages and to vessels.

use std::fmt::Display;
use std::ops::Range;

/// Mount point of procfs.
pub const PROC: &str = "/proc";
/// Directory of the sysctls.
pub const SYSCTLS: &str = "/proc/sys";
/// The calling process.
pub const SELF: &str = "self";
/// The calling thread, which may be in other namespaces than its process.
pub const THREAD_SELF: &str = "thread-self";

/// The directory of a task.
pub fn task(task: impl Display) -> String {
    format!("{PROC}/{task}")
}

/// A file in the directory of a task.
pub fn of(task: impl Display, name: &str) -> String {
    format!("{PROC}/{task}/{name}")
}

/// The directory of the file descriptors of a task.
pub fn fds(task: impl Display) -> String {
    of(task, "fd")
}

/// The magic link of a file descriptor.
pub fn fd(task: impl Display, fd: impl Display) -> String {
    format!("{PROC}/{task}/fd/{fd}")
}

/// The magic link of a file descriptor of the process that opens the path.
pub fn own_fd(number: impl Display) -> String {
    fd(SELF, number)
}

/// The fdinfo of a file descriptor.
pub fn fdinfo(task: impl Display, fd: impl Display) -> String {
    format!("{PROC}/{task}/fdinfo/{fd}")
}

/// A namespace file: `mnt`, `net`, `time` …
pub fn ns(task: impl Display, kind: &str) -> String {
    format!("{PROC}/{task}/ns/{kind}")
}

/// The root directory of a task, in its mount namespace.
pub fn root(task: impl Display) -> String {
    of(task, "root")
}

/// The executable of a task.
pub fn exe(task: impl Display) -> String {
    of(task, "exe")
}

/// The memory of a task.
pub fn mem(task: impl Display) -> String {
    of(task, "mem")
}

/// The page table entries of a task.
pub fn pagemap(task: impl Display) -> String {
    of(task, "pagemap")
}

/// The magic link of the file that is mapped at exactly `range`.
pub fn map_files(task: impl Display, range: Range<u64>) -> String {
    format!("{PROC}/{task}/map_files/{:x}-{:x}", range.start, range.end)
}

/// The directory of the threads of a process.
pub fn threads(pid: u32) -> String {
    of(pid, "task")
}

/// A file in the directory of a thread of a process.
pub fn of_thread(pid: u32, tid: u32, name: &str) -> String {
    format!("{PROC}/{pid}/task/{tid}/{name}")
}

/// A table of the calling thread's network namespace: `unix`, `tcp6` …
pub fn net(name: &str) -> String {
    format!("{PROC}/{THREAD_SELF}/net/{name}")
}

/// A sysctl, named with slashes: `kernel/pid_max`.
pub fn sysctl(name: &str) -> String {
    format!("{SYSCTLS}/{name}")
}
