// SPDX-License-Identifier: GPL-2.0
//! Staging: pre-copied pages are received into the address space that their process will have.
//!
//! A *staging vessel* holds each mm until the real vessel, which has the right PID, exists. It has the private
//! anonymous mappings of its process, which the source updates in every round, and is in the cgroup that pays for them.
//! That of a child is forked from its parent's, so copy-on-write pages stay shared. The module gives the mm to the real
//! vessel, which drops the stale pages and maps the rest. A clean staged page costs nothing in the downtime.
//!
//! The pages of file mappings are stored, since a mapping is replaced at the freeze if its file has changed.
//! Small processes are not staged, because a copy from [`super::precopy::receive`] is cheaper than an mm of their own.
//! Nor are trees with child cgroups, a v1 memory cgroup or a tight `pids.max`, or those from an older host or a peer with
//! `max-memory`. The destination needs their memory twice.

pub mod huge_pages;
pub mod mappings;
pub(crate) mod plan;
pub mod reshape;
pub mod stale;
pub mod vessels;
