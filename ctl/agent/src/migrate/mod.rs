// SPDX-License-Identifier: GPL-2.0
//! The phases of one migration, as its source and its destination run them.

mod causes;
mod container_image;
pub(crate) mod data;
pub mod destination;
pub(crate) mod driver;
pub(crate) mod group;
pub mod page_link;
pub mod phases;
mod postcopy_wait;
mod private_copies;
pub mod source;
