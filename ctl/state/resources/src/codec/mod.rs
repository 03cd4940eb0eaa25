// SPDX-License-Identifier: GPL-2.0
//! Converts between a record stream and a validated tree.

pub(crate) mod decode;
pub mod encode;
#[cfg(test)]
pub mod tests;
pub mod tree;
pub(crate) mod validate;
