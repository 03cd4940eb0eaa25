// SPDX-License-Identifier: GPL-2.0
//! Pseudoterminals.

pub mod resource;
pub mod restore;
pub mod validate;
