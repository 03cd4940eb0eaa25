// SPDX-License-Identifier: GPL-2.0

//! Structures that tasks share (`CLONE_VM`, `CLONE_SIGHAND`, `CLONE_FILES`, `CLONE_FS`, `CLONE_SYSVSEM`) or have
//! unshared.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use capture::Owners;
pub(crate) use restore::give_mm;
pub(crate) use restore::share;
