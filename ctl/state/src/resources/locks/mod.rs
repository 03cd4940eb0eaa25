// SPDX-License-Identifier: GPL-2.0
//! File locks and leases.

pub mod capture;
pub mod restore;
