// SPDX-License-Identifier: GPL-2.0
//! Unix domain sockets.
//!
//! Queued messages are restored once all processes exist, because each carries its sender's PID. An unaccepted
//! connection is recreated by connecting its client, in the order of the accept queue. `SIOCUNIXFILE` gives the source
//! the file of a bound socket.

pub(crate) mod abstract_names;
pub(crate) mod capture;
pub(crate) mod codec;
mod exchange;
pub mod in_flight;
mod options;
pub(crate) mod queues;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod socket_paths;
