// SPDX-License-Identifier: GPL-2.0
//! Converts between a record stream and a validated tree.

pub mod decode;
pub mod encode;
#[cfg(test)]
pub(crate) mod tests;
pub mod tree;
pub mod validate;
