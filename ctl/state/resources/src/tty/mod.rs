// SPDX-License-Identifier: GPL-2.0
//! Pseudoterminals.

pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod validate;
