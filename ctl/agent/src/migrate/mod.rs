// SPDX-License-Identifier: GPL-2.0
//! The phases of one migration, as its source and its destination run them.

mod causes;
mod container_image;
pub(crate) mod data;
pub(crate) mod destination;
pub(crate) mod driver;
pub(crate) mod group;
pub(crate) mod page_link;
pub(crate) mod phases;
mod postcopy_wait;
mod private_copies;
pub(crate) mod source;
