// SPDX-License-Identifier: GPL-2.0
//! Connections to syslog and journald.
//!
//! They are not carried over: the process logs to the host that it runs on. A stream to journald first gets the header
//! with the program's identifier, as when a service is started.

pub(crate) mod capture;
pub(crate) mod codec;
pub(crate) mod resource;
pub(crate) mod restore;
