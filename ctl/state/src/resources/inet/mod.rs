// SPDX-License-Identifier: GPL-2.0
//! IPv4 and IPv6 sockets, and the addresses that move with them.

pub mod capture;
pub mod conntrack;
pub mod image;
pub mod restore;
