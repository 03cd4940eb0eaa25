// SPDX-License-Identifier: GPL-2.0

//! IPv4 and IPv6 sockets: TCP, UDP, ping and raw.
//!
//! A netfilter hook that lives as long as the session first holds back new SYNs on the source, until pending handshakes
//! end. From the capture on, both hosts hold back all packets of the migrating addresses and the TCP timers are
//! stopped. So no host answers for a connection that it does not have, and the capture stays valid.
//!
//! Incoming packets would be repeated late or never, so they are queued and forwarded to the host that ends up with
//! the address. They are lost in a private network namespace that migrates, and segments of connections also after an
//! abort. Restored datagrams are delivered as if from their senders. At the thaw an ICMP message makes a peer that has
//! backed off retransmit at once (RFC 6069).

mod capture;
mod restore;

pub(crate) use capture::capture;
pub(crate) use restore::socket;
