// SPDX-License-Identifier: GPL-2.0
//! Methods that read a [`Tree`](crate::tree::Tree). They are apart from the types of its fields, which cannot import it.

mod container;
mod fdtable;
mod files;
mod mounts;
mod pidns;
mod postcopy;
mod sockets;
