// SPDX-License-Identifier: GPL-2.0
//! Pre-copy: sends memory while the processes still run.

pub mod dirty_tracking;
pub mod receive;
pub mod rounds;
