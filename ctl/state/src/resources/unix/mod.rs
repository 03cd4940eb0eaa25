// SPDX-License-Identifier: GPL-2.0
//! Unix domain sockets.

pub mod abstract_names;
pub mod capture;
pub mod image;
pub mod in_flight;
pub mod restore;
pub mod socket_paths;
