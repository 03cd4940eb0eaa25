// SPDX-License-Identifier: GPL-2.0
//! Pseudoterminals.

pub mod restore;
pub mod validate;
