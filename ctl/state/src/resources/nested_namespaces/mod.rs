// SPDX-License-Identifier: GPL-2.0
//! Mount and UTS namespaces that only some processes of the tree are in.

pub mod capture;
pub mod codec;
pub mod resource;
pub mod restore;
