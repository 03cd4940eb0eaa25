// SPDX-License-Identifier: GPL-2.0
//! pidfds.

pub(crate) mod capture;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod validate;
