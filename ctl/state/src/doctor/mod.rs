// SPDX-License-Identifier: GPL-2.0
//! The checks of `pmigctl doctor`.

pub mod accounts;
pub mod checks;
mod module_file;
