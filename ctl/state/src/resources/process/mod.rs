// SPDX-License-Identifier: GPL-2.0
//! Processes, and their parents, process groups and sessions.

pub mod proc_settings;
pub mod validate;
