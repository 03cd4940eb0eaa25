// SPDX-License-Identifier: GPL-2.0
//! The records of the files that are copied. [`pmig_files`] copies them.

pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod tree_codec;
