// SPDX-License-Identifier: GPL-2.0
//! Netlink sockets.

pub mod capture;
pub mod codec;
pub mod resource;
pub mod restore;
