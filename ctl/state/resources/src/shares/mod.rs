// SPDX-License-Identifier: GPL-2.0
//! Proves that both hosts have the same network file system at a mount point. A virtiofs tag, an autofs map and even the name
//! of a server can mean different ones.
//!
//! A clone of a disk or dataset has the same timestamps, so the source *touches* one directory in use, or else a written file.
//! The proof is that the destination shows that touch. Where nothing can be touched, *witnesses* are compared: some paths with their
//! ctimes, which no program can set. A visitor may write to any mount later, so for it those that are not in use are probed too.

mod probe;
pub(crate) mod resource;
pub(crate) mod table;
mod touch;
pub(crate) mod visit;
pub(crate) mod witnesses;
