// SPDX-License-Identifier: GPL-2.0
//! What follows a [`pmig_proto::Purpose::Recall`].

use crate::tickets::Flags;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::Body;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;

/// Has something sent to the caller. The answer has a [`Fate`] for each thing, and the result of the migration
/// if anything is [`Fate::Home`]. To hang up cancels the migration.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Order {
    /// The caller's name, and the port of its agent.
    pub(super) node: String,
    pub(super) port: u16,
    pub(super) flags: Flags,
    pub(super) wanted: Wanted,
    /// Whether only the checks are made. [`Fate::Home`] then means that they have passed.
    pub(super) is_dry: bool,
    /// The codes of the accepted risks.
    pub(super) accepted: Vec<String>,
}

impl Body for Order {
    const KIND: MessageKind = MessageKind::Request;
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Wanted {
    /// By the ID of its ticket.
    Job(MigrationId),
    /// They move as one group.
    Workloads(Vec<Claim>),
    /// Nothing: the caller has noted where the job with this ticket went.
    Forget(MigrationId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) name: String,
    pub(super) lineage: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Fate {
    /// With the PID that the job, or the first of the group, has now.
    Home(u32),
    MovedOn(PeerAddress),
    /// The host has no trace of it.
    Unknown,
    Stays(Failure),
}
