// SPDX-License-Identifier: GPL-2.0
//! Landlock domains.
//!
//! The path of a rule is searched for among the open files, in the dentry cache and by file handle. On the destination
//! the rule applies to the file at that path, and symlinks are not followed. A rule for a deleted file that is not open
//! is dropped.
//!
//! Each domain is created once, within its parent, so tasks that shared or nested domains still do, as ptrace and
//! scopes require. Open files get back the domain that opened them, and whether `ftruncate` and `ioctl` were denied.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod obstacles;
pub(crate) mod resource;
pub(crate) mod restore;
