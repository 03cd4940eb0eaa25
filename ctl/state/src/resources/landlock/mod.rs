// SPDX-License-Identifier: GPL-2.0
//! Landlock domains.

pub mod capture;
pub mod image;
pub mod obstacles;
pub mod restore;
