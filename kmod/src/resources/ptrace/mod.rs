// SPDX-License-Identifier: GPL-2.0

//! Ptrace relations and stops. [`crate::thaw`] brings tracees back to their stops.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::restore_trace;
