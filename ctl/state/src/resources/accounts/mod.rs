// SPDX-License-Identifier: GPL-2.0
//! The names of the UIDs and GIDs of the processes and their copied files. The numbers migrate unchanged, so they must stand
//! for the same accounts on both hosts.
//!
//! NSS is asked only while the processes run, because its server may be among them, and only from the host's namespaces.

pub mod capture;
pub mod check;
mod image;
pub(crate) mod nss;
pub mod resource;
pub mod table;
