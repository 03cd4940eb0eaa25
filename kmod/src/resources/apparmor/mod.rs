// SPDX-License-Identifier: GPL-2.0

//! AppArmor labels of threads, open files and sockets.
//!
//! Threads get their labels in the vessel's last freeze, so the program is confined from its first instruction. To look
//! up a label, the module has AppArmor resolve it as for the agent's next `execve`.

mod capture;
mod restore;

pub(crate) use capture::LabelNames;
pub(crate) use restore::restore_file;
pub(crate) use restore::restore_label;
pub(crate) use restore::restore_thread;
pub(crate) use restore::Labels;
