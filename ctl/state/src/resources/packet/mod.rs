// SPDX-License-Identifier: GPL-2.0
//! Packet sockets.

pub mod capture;
pub mod codec;
pub mod resource;
pub mod restore;
pub mod sock_diag;
