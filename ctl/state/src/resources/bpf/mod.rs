// SPDX-License-Identifier: GPL-2.0
//! BPF maps.

pub mod capture;
pub mod image;
pub mod restore;
