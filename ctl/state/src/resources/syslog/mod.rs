// SPDX-License-Identifier: GPL-2.0
//! Connections to syslog and journald.

pub mod capture;
pub mod image;
pub mod restore;
