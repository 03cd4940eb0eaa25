// SPDX-License-Identifier: GPL-2.0
//! The agent's part in relays: it connects each deputy and each proxy of this host to its other end.
//!
//! All state of a relay is in its two ends (see [`pmig_relay`]). The agent keeps one [`record`] for each local end, so
//! that the next agent finds it, and one thread: [`home`] for a deputy, [`remote`] for a proxy. The proxy's agent
//! connects, and a [`carrier`] copies frames in both directions, unless they take a [`direct`] link.
//! [`transition`] starts and ends relays at the commit,
//! and [`homecoming`] suspends one whose process arrives.
//! [`homefs`] does the same for served directories. Only [`liveness`] says that an end has died, and `failures` tells
//! the user. Services and containers have [`forwarding`] instead.

pub(crate) mod caller;
pub(crate) mod calls;
mod carrier;
pub(crate) mod direct;
pub(crate) mod forwarding;
mod home;
pub(crate) mod homecoming;
pub(crate) mod homefs;
mod liveness;
pub(crate) mod locks;
mod remote;
pub(crate) mod requests;
pub(crate) mod service;
mod suspend;
mod tmp_archive;
pub(crate) mod transition;
pub(crate) mod whereabouts;

use crate::tie_table::record;
use crate::tie_table::table;
