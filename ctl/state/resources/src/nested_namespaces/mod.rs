// SPDX-License-Identifier: GPL-2.0
//! Mount and UTS namespaces that only some processes of the tree are in.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
