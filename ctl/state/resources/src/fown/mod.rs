// SPDX-License-Identifier: GPL-2.0
//! Signal-driven I/O: the owners of open files (`F_SETOWN`).

pub(crate) mod capture;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod validate;
