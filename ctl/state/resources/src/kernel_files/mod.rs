// SPDX-License-Identifier: GPL-2.0
//! Open files of procfs, sysfs and other pseudo file systems.
//!
//! A procfs file is bound to a task by its PID, and some (`mem`, `maps`, `mountinfo`) to the mm or root directory that
//! it had at open. The inode tells whether a path still leads to the file, which it does not after the task has exited.
//!
//! A file that was read to its end is at its end on the destination, whatever its length there. The module carries over
//! the unread text of a `seq_file`; for any other partly read file the source waits for the reader. Some files show
//! what their opener may see, so the process must still have the privileges with which it opened them.

pub(crate) mod capture;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod validate;
