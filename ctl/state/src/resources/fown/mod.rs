// SPDX-License-Identifier: GPL-2.0
//! Signal-driven I/O: the owners of open files (`F_SETOWN`).

pub mod capture;
pub mod resource;
pub mod restore;
pub mod validate;
