// SPDX-License-Identifier: GPL-2.0
//! What the C library keeps of SSSD and nscd: a process uses those of the host that it runs on.
//!
//! A connection arrives reset by its peer, and the client repeats its request on a new one.
//! The mapped caches are a [file rule](pmig_image::file_rules::Rule::HostCache).

pub mod capture;
pub(crate) mod resource;
