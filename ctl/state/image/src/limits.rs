// SPDX-License-Identifier: GPL-2.0
//! Upper bounds on what a record stream may hold, checked while it is decoded.

use pmig_core::segment;

/// Maximum number of processes in a tree, and of zombies.
pub const MAX_PROCESSES: usize = 1 << 16;

/// Maximum number of mappings per process.
pub const MAX_VMAS: usize = 1 << 20;

/// Maximum number of guard regions per process.
pub const MAX_GUARDS: usize = 1 << 20;

/// Maximum number of open files, and of file descriptors, per process.
pub const MAX_FILES: usize = 1 << 20;

/// Maximum number of threads per process. `PID_MAX_LIMIT` on 64 bits is 1 << 22.
pub const MAX_THREADS: usize = 1 << 18;

/// Maximum number of segment descriptors: the LDT, plus the TLS entries of each thread.
pub const MAX_SEGMENTS: usize = segment::COMMON as usize + segment::OWN * MAX_THREADS;

/// Maximum number of pending signals.
pub const MAX_PENDING: usize = 1 << 20;

/// Maximum number of ranges in one list of pages, such as those that a process does not share with its parent.
pub const MAX_RANGES: usize = 1 << 22;

/// Maximum size of the data queued in the pipes of a tree, in bytes.
pub const MAX_PIPE_BYTES: usize = 1 << 30;

/// Maximum number of pty pairs (`NR_UNIX98_PTY_MAX`), which also bounds their indices.
pub const MAX_TERMINALS: usize = 1 << 20;

/// Maximum size of the data queued in one pty pair, in bytes.
pub const MAX_TERMINAL_BYTES: usize = 1 << 16;

/// Maximum number of file locks per process.
pub const MAX_LOCKS: usize = 1 << 20;

/// Maximum number of POSIX timers per process.
pub const MAX_TIMERS: usize = 1 << 20;

/// Maximum total number of epoll entries.
pub const MAX_EPOLL_ENTRIES: usize = 1 << 20;

/// Maximum total number of inotify watches, and of fanotify marks.
pub const MAX_WATCHES: usize = 1 << 20;

/// End of the default 47-bit user address space.
pub const ADDRESS_END: u64 = (1 << 47) - pmig_wire::PAGE_SIZE;
