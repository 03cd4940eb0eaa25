// SPDX-License-Identifier: GPL-2.0
//! Socket options of inet, netlink and packet sockets.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
