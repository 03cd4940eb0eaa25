// SPDX-License-Identifier: GPL-2.0
//! The names of the UIDs and GIDs of the processes and their copied files. The numbers that arrive must stand
//! for the same accounts. Those of a service may have been [translated](renumber) for that.
//!
//! NSS is asked only while the processes run, because its server may be among them, and only from the host's namespaces.

pub mod capture;
pub mod check;
pub(crate) mod nss;
pub mod renumber;
pub(crate) mod resource;
pub mod table;
