// SPDX-License-Identifier: GPL-2.0
//! The mount namespace of the processes.

pub mod capture;
pub mod contents;
pub mod image;
pub mod nodes;
pub mod overlay;
pub mod restore;
