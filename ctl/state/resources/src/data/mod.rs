// SPDX-License-Identifier: GPL-2.0
//! The data of a service or container. It is replicated beside the migration, and is at its paths on the destination before the
//! restore begins. So its files are opened like those of a shared file system, but only after the freeze.

pub mod open_files;
pub mod resource;
