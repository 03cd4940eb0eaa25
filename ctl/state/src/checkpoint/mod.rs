// SPDX-License-Identifier: GPL-2.0
//! What a checkpoint needs beyond a migration: its source is gone, and time has passed.

pub mod feed;
pub mod file_data;
pub mod rewind;
pub mod unsaved_files;
