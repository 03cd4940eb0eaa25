// SPDX-License-Identifier: GPL-2.0
//! The records of this host's relays and of their failures. [`crate::ties`] serves the relays.

pub(crate) mod failures;
pub(crate) mod forwarding;
pub(crate) mod record;
pub mod table;
