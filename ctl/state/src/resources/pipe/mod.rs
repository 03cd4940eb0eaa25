// SPDX-License-Identifier: GPL-2.0
//! Pipes and FIFOs.

pub mod capture;
pub mod fifo;
pub mod resource;
pub mod restore;
