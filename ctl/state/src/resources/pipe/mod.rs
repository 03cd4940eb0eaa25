// SPDX-License-Identifier: GPL-2.0
//! Pipes and FIFOs.

pub mod capture;
pub mod created_fifos;
pub mod fifo;
pub mod resource;
pub mod restore;
