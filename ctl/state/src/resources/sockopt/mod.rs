// SPDX-License-Identifier: GPL-2.0
//! Socket options of inet, netlink and packet sockets.

pub mod capture;
pub mod codec;
pub mod resource;
pub mod restore;
