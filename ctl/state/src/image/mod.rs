// SPDX-License-Identifier: GPL-2.0
//! The process image: owned values that are decoded from and encoded to a record stream.
//!
//! A [`tree::Tree`] holds what the module exported of the processes that migrate together. It is decoded and validated
//! once: every reference resolves, counts are bounded, mappings are sorted and disjoint. Later code relies on that and
//! never parses a peer's bytes again.

pub mod bitmap;
pub mod capture_mode;
pub mod error;
pub mod file;
pub mod limits;
pub mod paths;
pub mod process;
pub mod ranges;
pub mod thread;
pub mod tree;
