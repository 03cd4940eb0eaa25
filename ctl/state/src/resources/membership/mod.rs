// SPDX-License-Identifier: GPL-2.0
//! Login UIDs and audit sessions, cgroup v1 membership, and autogroups.

pub mod autogroup;
pub mod capture;
pub mod cgroup_v1;
pub mod image;
pub mod loginuid;
pub mod restore;
