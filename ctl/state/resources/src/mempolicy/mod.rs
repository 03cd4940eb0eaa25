// SPDX-License-Identifier: GPL-2.0
//! NUMA memory policies.
//!
//! Policies are set before any page is allocated, and a mapping with a policy is never inherited by fork. The policies
//! of tmpfs, and so of all shared memory, belong to the file, and a mapping may not show them or may have an older one.
//! The restore helper sets them before the file has data, and again after all mappings have got their own.

pub(crate) mod codec;
pub(crate) mod resource;
pub mod restore;
