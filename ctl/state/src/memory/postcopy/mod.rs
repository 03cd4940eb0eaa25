// SPDX-License-Identifier: GPL-2.0
//! Post-copy: sends missing pages while the processes already run on the destination.

pub mod eligibility;
pub mod missing_pages;
pub mod notes;
pub mod page_map;
pub mod request;
pub mod selection;
pub mod server;
pub mod state;
pub mod supplier;
