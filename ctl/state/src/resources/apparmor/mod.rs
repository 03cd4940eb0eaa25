// SPDX-License-Identifier: GPL-2.0
//! AppArmor labels of threads, open files and sockets.

pub mod capture;
pub mod image;
pub mod restore;
pub mod securityfs;
