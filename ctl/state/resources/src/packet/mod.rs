// SPDX-License-Identifier: GPL-2.0
//! Packet sockets.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod sock_diag;
