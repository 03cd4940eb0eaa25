// SPDX-License-Identifier: GPL-2.0
//! Converts between a record stream and a validated tree.

pub mod decode;
pub mod encode;
pub mod records;
pub mod references;
#[cfg(test)]
pub(crate) mod tests;
pub mod tree;
pub mod validate;
