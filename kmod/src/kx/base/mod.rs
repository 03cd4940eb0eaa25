// SPDX-License-Identifier: GPL-2.0
//! What the `kernel` crate has only in some series, or with another interface in each. All kernels use these.

pub(crate) mod atomic;
pub(crate) mod global;
pub(super) mod mm;
pub(crate) mod once;
pub(super) mod rcu;
pub(super) mod references;
pub(super) mod string;
