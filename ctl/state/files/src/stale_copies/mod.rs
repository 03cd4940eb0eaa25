// SPDX-License-Identifier: GPL-2.0
//! Copies that a migration left on the source, which a later one may replace.

pub mod capture;
pub mod restore;
pub mod seal;
