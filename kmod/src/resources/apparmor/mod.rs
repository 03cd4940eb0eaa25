// SPDX-License-Identifier: GPL-2.0

//! AppArmor labels of threads, open files and sockets.

mod capture;
mod restore;

pub(crate) use capture::LabelNames;
pub(crate) use restore::restore_file;
pub(crate) use restore::restore_label;
pub(crate) use restore::restore_thread;
pub(crate) use restore::Labels;
