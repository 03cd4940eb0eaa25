// SPDX-License-Identifier: GPL-2.0

//! System V IPC (ipc/shm.c, ipc/sem.c, ipc/msg.c): the state that no system call reads or sets.

mod namespace;
mod stamp;
mod undo;

pub(crate) use stamp::stamp;
pub(crate) use stamp::Object;
pub(super) use undo::share_undo_list;
pub(crate) use undo::undos;
