// SPDX-License-Identifier: GPL-2.0
//! NUMA memory policies.

pub mod image;
pub mod restore;
