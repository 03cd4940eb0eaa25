// SPDX-License-Identifier: GPL-2.0
//! Login UIDs and audit sessions, cgroup v1 membership, and autogroups.
//!
//! A note in the migration's report gives the old and the new ID of each audit session. The processes of an
//! unprivileged user or a restricted peer always get that user's login UID. Missing v1 cgroups are created only in
//! hierarchies without controllers, and one that belongs to a systemd unit is named in a note. A cgroup namespace keeps
//! its root in each hierarchy.

pub mod autogroup;
pub(crate) mod capture;
pub(crate) mod cgroup_v1;
pub(crate) mod codec;
pub(crate) mod loginuid;
pub(crate) mod resource;
pub(crate) mod restore;
