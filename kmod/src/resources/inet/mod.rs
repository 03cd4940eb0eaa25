// SPDX-License-Identifier: GPL-2.0

//! IPv4 and IPv6 sockets: TCP, UDP, ping and raw.

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::socket;
