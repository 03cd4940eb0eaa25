// SPDX-License-Identifier: GPL-2.0
//! The admission checks of the source.

pub mod causes;
pub mod detached_helpers;
pub mod records;
mod socket_causes;
pub mod tree;
