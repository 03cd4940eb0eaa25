// SPDX-License-Identifier: GPL-2.0

//! SELinux contexts of threads and sockets. The agent reads them, and sets those of files.

mod restore;

pub(crate) use restore::restore_socket;
pub(crate) use restore::restore_thread;
