// SPDX-License-Identifier: GPL-2.0
//! Ties: a parent that waits, and the pipes, terminals and sockets whose other end stays on the home node.
//!
//! The source finds them ([`find`]) before any other resource is captured, and turns their open files into
//! [`pmig_wire::file::FileKind::Relayed`] ([`capture`]). What is queued in them stays where it is, for the deputy
//! ([`deputy`]). The destination makes a new pipe, pty or socket pair for each ([`endpoints`]), and the restore helper keeps
//! the other ends and becomes the proxy ([`restore`]). If the processes have a proxy already, its state moves with them
//! ([`onward`]), and at home again they take the deputy's place ([`homecoming`]). [`pmig_relay`] describes both programs.
//!
//! A tree gets no deputy if it is a service or a container, has an init, other mounts or a network or user namespace, or is
//! confined by AppArmor: that could not be executed, or would not be what its manager expects. The sockets of a service or
//! container are left to [`forwarding`], and all other ties of such trees are refused.

pub mod capture;
pub mod checkpoint;
pub mod deputy;
mod endpoints;
mod find;
pub mod forwarding;
pub mod homecoming;
pub mod listeners;
pub mod notes;
mod onward;
mod options;
pub(crate) mod resource;
pub(crate) mod restore;
