// SPDX-License-Identifier: GPL-2.0
//! The supervisors of processes: systemd and podman.

pub mod podman;
pub mod systemd;
