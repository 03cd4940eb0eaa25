// SPDX-License-Identifier: GPL-2.0
//! The network namespace of the processes: devices, addresses, routes and nftables.

pub mod capture;
pub mod configuration;
pub mod devices;
pub mod image;
pub mod nftables;
