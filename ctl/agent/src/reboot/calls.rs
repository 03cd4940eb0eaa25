// SPDX-License-Identifier: GPL-2.0

//! What a server and its spare ask each other. Each call has a connection of its own, and names its trip, so any can be repeated.
//!
//! The work has one owner because each side records a decision before it tells the other:
//!
//! | step | server | spare |
//! |---|---|---|
//! | `Copy` | `Home`: saves the work, and can restore it by itself | `Copy`: boots the twin, but without work or network |
//! | `Start` | `Away`: restores nothing without the spare's word | `Owner`; then `Declined`, unless any of the work has run |
//! | `Fetch` | `Staged`: has all changes on disk, and has applied none | `Owner`: restarts the twin after any failure |
//! | its end | `Back`, once it has heard of `Returned` | `Returned`: never boots these files again |
//!
//! Each side first restores the work on trial. If the server cannot restore all, none has run, and it begins again with `Copy`.

use crate::agent::Agent;
use crate::peer;
use crate::reboot::outcome::Outcome;
use pmig_host::workload::Ancestor;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::read_body;
use pmig_proto::system_error;
use pmig_proto::write_body;
use pmig_proto::Answer;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Purpose;
use pmig_twin::snapshot::Change;
use pmig_twin::store::Server;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::io::Read;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Bounds the bytes of one message of a list of changes, besides one path.
const LIST_BYTES: usize = 512 << 10;

/// The first message of a call. The answers are in parentheses.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// Whether the spare could run a twin of this server, whose work has these UIDs and user names ([`Checked`]).
    Check(Server, Vec<(u32, Option<String>)>),
    /// Times the link (to the bytes that follow, nothing).
    Probe,
    /// Replicates the server, whose agent has this port (to the bytes of its AppArmor policy, or none to keep the last, nothing; the
    /// rounds; and to a last message, nothing once all is durable).
    Copy(MigrationId, Server, u16),
    /// During that copy: boots the twin of the server as it is now (nothing).
    Boot(MigrationId, Server),
    /// Hands the work over ([`Fate`]).
    Start(MigrationId, Server),
    /// Ends any doubt about a trip ([`Fate`]).
    Settle(MigrationId),
    /// What the twin has changed so far (a list; and one of those files that are in use).
    Changes(MigrationId),
    /// Settles the [files in use](pmig_twin::upgrades) (lists of those that are read and written; to lists of those to detach and to
    /// touch, nothing).
    Detach(MigrationId),
    /// Takes the work back to a host with these facts and accepted risks, and with all of these paths of each tree (whether the twin
    /// has gone down; the rounds; the final list; and to one more message, nothing once the server is the owner).
    Fetch(MigrationId, Vec<u8>, Vec<String>, Vec<BTreeSet<Vec<u8>>>),
    /// Connects a [local client](super::local_clients) in the twin (its data).
    Connect(MigrationId, LocalClient),
    /// Deletes a twin that does not own the work (nothing).
    Discard(MigrationId),
    /// Of the spare: whether the server still counts on the twin of this trip (a `bool`).
    IsAway(MigrationId),
}

/// What a program on the server has connected to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum LocalClient {
    /// With its UID.
    Tcp(SocketAddr, u32),
    /// With the owner and mode of that file, and its own UID and GID.
    Unix(PathBuf, Ancestor, [u32; 2]),
}

/// What a spare says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Checked {
    pub(super) facts: Vec<u8>,
    pub(super) free_bytes: u64,
    /// Whether it has files of an earlier twin, which the copy reuses.
    pub(super) has_files: bool,
    pub(super) has_apparmor: bool,
    pub(super) obstacles: Vec<ObstacleReport>,
    /// The links of the server whose segments it is not on.
    pub(super) unshared: Vec<String>,
}

/// Where the work of a trip is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Fate {
    /// In the twin, with the outcome of its restore if that is new, or with the failure of the last `Fetch`.
    InTwin(Result<Outcome, Failure>),
    /// It has never left, for this reason.
    Declined(String),
    /// The server has fetched it.
    Returned,
}

/// Connects to the agent at `address`, and makes `call`. Keepalive notices a peer that is gone, so no answer has a time limit.
pub(super) fn open(
    agent: &Agent,
    address: &PeerAddress,
    call: &Call,
) -> Result<Box<dyn Connection>, Failure> {
    let mut connection = peer::call(agent.transport.as_ref(), address, Purpose::Twin)?;
    peer::leave_to_control_link(agent, connection.as_ref())?;
    send(connection.as_mut(), call.clone())?;
    Ok(connection)
}

/// Makes a call that has one answer.
pub(super) fn ask<T: Serialize + DeserializeOwned>(
    agent: &Agent,
    address: &PeerAddress,
    call: &Call,
) -> Result<T, Failure> {
    receive(open(agent, address, call)?.as_mut())
}

pub(super) fn send<T: Serialize + DeserializeOwned>(
    to: &mut dyn Connection,
    value: T,
) -> Result<(), Failure> {
    Ok(write_body(to, &Answer(Ok(value)))?)
}

pub(super) fn receive<T: Serialize + DeserializeOwned>(
    from: &mut dyn Connection,
) -> Result<T, Failure> {
    read_body::<Answer<T>>(from)?.0.map_err(Failure::sanitized)
}

/// Sends `bytes` of any length.
pub(super) fn send_bytes(to: &mut dyn Connection, bytes: &[u8]) -> Result<(), Failure> {
    send(to, bytes.len() as u64)?;
    to.write_all(bytes).map_err(failed)
}

/// Receives what [`send_bytes`] has sent.
pub(super) fn receive_bytes(from: &mut dyn Connection) -> Result<Vec<u8>, Failure> {
    let (length, mut bytes) = (receive::<u64>(from)?, Vec::new());
    let read = from.take(length).read_to_end(&mut bytes).map_err(failed)?;
    match read as u64 == length {
        true => Ok(bytes),
        false => Err(failed(io::ErrorKind::UnexpectedEof.into())),
    }
}

/// Sends the changes of each tree, in parts of which the last is empty.
pub(super) fn send_changes(to: &mut dyn Connection, trees: &[Vec<Change>]) -> Result<(), Failure> {
    for mut rest in trees.iter().map(Vec::as_slice) {
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |change: &&Change| {
                let before = bytes;
                bytes += change.path.len() + size_of::<Change>();
                before < LIST_BYTES
            };
            let part;
            (part, rest) = rest.split_at(rest.iter().take_while(fits).count());
            send(to, part.to_vec())?;
        }
        send(to, Vec::<Change>::new())?;
    }
    Ok(())
}

/// Receives the changes of so many `trees`.
pub(super) fn receive_changes(
    from: &mut dyn Connection,
    trees: usize,
) -> Result<Vec<Vec<Change>>, Failure> {
    let mut all = vec![Vec::new(); trees];
    for changes in &mut all {
        while let part @ [_, ..] = &mut receive::<Vec<Change>>(from)?[..] {
            changes.extend_from_slice(part);
        }
        if !changes.is_sorted_by(|one, next| one.path < next.path) {
            return Err(Failure::new(
                FailureCode::ProtocolError,
                "the twin's changes are not sorted",
            ));
        }
    }
    Ok(all)
}

/// Returns the failure for an error of the twin's files, network or units.
pub(super) fn failed(error: io::Error) -> Failure {
    system_error("the twin")(error)
}
