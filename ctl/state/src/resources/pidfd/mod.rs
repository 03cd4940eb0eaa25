// SPDX-License-Identifier: GPL-2.0
//! pidfds.

pub mod capture;
pub mod resource;
pub mod restore;
pub mod validate;
