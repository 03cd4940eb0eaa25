// SPDX-License-Identifier: GPL-2.0

//! Pseudoterminal pairs and controlling terminals.

mod capture;

pub(crate) use capture::capture;
