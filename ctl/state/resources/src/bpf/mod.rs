// SPDX-License-Identifier: GPL-2.0
//! BPF maps.
//!
//! A map migrates if only the tree holds it: each open file has one reference, and any other belongs to a program, a
//! pin or an outside process. The source opens the map by its ID, because the process's file descriptor may be
//! write-only, or closed while the map is still mapped. The restore helper creates it, so that the right cgroup is
//! charged. After the agent has filled and frozen it, the helper opens it by ID once for each open file.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
