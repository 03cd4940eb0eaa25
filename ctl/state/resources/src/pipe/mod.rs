// SPDX-License-Identifier: GPL-2.0
//! Pipes and FIFOs.

pub mod capture;
pub(crate) mod created_fifos;
pub(crate) mod fifo;
pub(crate) mod resource;
pub(crate) mod restore;
