// SPDX-License-Identifier: GPL-2.0
//! Saves files in a checkpoint, rolls them back, and feeds the saved data to the restore. Unlike a migration, a restore
//! has no live source, and files may have changed since the capture.

pub mod data;
pub mod extract;
pub mod feed;
pub mod file_data;
pub mod put_back;
pub mod rewind;
pub mod unrestorable;
pub mod unsaved_files;
