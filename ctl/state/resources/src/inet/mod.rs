// SPDX-License-Identifier: GPL-2.0
//! IPv4 and IPv6 sockets, and the addresses that move with them.
//!
//! Peers find a connection by its address, so the address migrates with it. Besides the tree's own sockets, so do the
//! connections in their accept queues, and orphans that the program closed with data still unacknowledged.
//!
//! The restore helper creates a connection with its sequence numbers and queues. The module sets the half-closed and
//! closing states, and puts it into its accept queue. It stays in `TCP_REPAIR` mode until the thaw. A connection that
//! was reset or has ended needs no peer or address: a new socket gets its pending error, shutdown state, last addresses
//! and unread data.
//!
//! At the thaw the destination adds the address and announces it to its neighbours, packets pass, and unacknowledged
//! data is retransmitted at once. If the address cannot be added, the process resumes on the source. After the commit
//! the source removes the address before packets pass again, and its copies of the sockets close silently. After an
//! abort its sockets are unchanged; if the destination may already have announced the address, the source announces it
//! again first.

mod arrival;
mod binding;
pub mod capture;
mod check;
pub(crate) mod codec;
pub(crate) mod conntrack;
pub mod in_place;
pub(crate) mod resource;
pub(crate) mod restore;
pub mod undo;
