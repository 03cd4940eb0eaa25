// SPDX-License-Identifier: GPL-2.0
//! The gossip packets, in postcard. The transport signs each and sends it as one UDP datagram.

use std::net::SocketAddr;
use std::sync::Arc;

use foca::Member;
use serde::Deserialize;
use serde::Serialize;
use xxhash_rust::xxh64::xxh64;

use crate::offer::Offer;
use crate::placement::Demand;

/// A node name with its hash, because foca searches its members linearly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct Name {
    pub(crate) key: u64,
    pub(crate) text: Arc<str>,
}

pub(crate) fn key_of(name: &str) -> u64 {
    xxh64(name.as_bytes(), 0)
}

impl From<String> for Name {
    fn from(text: String) -> Self {
        Self {
            key: key_of(&text),
            text: text.into(),
        }
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.text.to_string()
    }
}

/// The SWIM identity of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeId {
    pub(crate) name: Name,
    pub(crate) address: SocketAddr,
    /// Grows with each start, and whenever the node was declared down.
    pub(crate) generation: u64,
}

impl foca::Identity for NodeId {
    type Addr = u64;

    fn renew(&self) -> Option<Self> {
        Some(Self {
            generation: self.generation.checked_add(1)?,
            ..self.clone()
        })
    }

    fn addr(&self) -> u64 {
        self.name.key
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        self.generation > other.generation
    }
}

/// Names a reservation among those of one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket(pub(crate) u64);

/// A request for a reservation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bid {
    /// What the job needs.
    pub demand: Demand,
    /// The host refuses if the job would cost more there.
    pub max_cost: f32,
    /// The reservation expires after this time, in case its source dies.
    pub seconds: u16,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// For foca.
    Swim(Vec<u8>),
    /// Asks for [`Message::Offer`].
    Query,
    Offer,
    /// Asks for all members, which come in several [`Message::Members`].
    List,
    Members(Vec<Member<NodeId>>),
    /// The recipient has had this higher generation, so its clock has been set back.
    Outdated(u64),
    Reserve(Ticket, Bid),
    Reserved(Ticket, bool),
    Release(Ticket),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Packet {
    pub(crate) from: NodeId,
    /// The key of the recipient's name, unless only its address is known.
    pub(crate) to: Option<u64>,
    /// Grows with each packet, against replay.
    pub(crate) sequence: u64,
    /// How many other live members the sender knows.
    pub(crate) members: usize,
    pub(crate) message: Message,
    pub(crate) offer: Offer,
}
