// SPDX-License-Identifier: GPL-2.0
//! Copy-on-write pages that a child still shares with its parent.

pub mod capture;
