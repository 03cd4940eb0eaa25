// SPDX-License-Identifier: GPL-2.0
//! Less common socket state: a socket file that is not at the bound name, pending unix connections, IP sockets that
//! were shut down.

use pmig_wire::file::Descriptor;
use pmig_wire::inet::InetShutdown;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// The location of a unix socket's file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SocketFileLocation {
    /// Its absolute path.
    pub path: Vec<u8>,
    /// See [`pmig_wire::unix::PLACE_LINKED`].
    pub is_linked: bool,
}

/// The source agent's file descriptor for an open file that the tree has only in flight.
#[derive(Debug, Clone)]
pub struct BorrowedInFlight {
    /// The agent's fd, and the ID of the open file.
    pub descriptor: Descriptor,
    /// Keeps that fd open.
    pub fd: Arc<OwnedFd>,
}

impl PartialEq for BorrowedInFlight {
    fn eq(&self, other: &Self) -> bool {
        self.descriptor == other.descriptor
    }
}

impl Eq for BorrowedInFlight {}

/// An open file in a queued `SCM_RIGHTS` message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InFlight {
    /// Its file ID.
    pub file: u32,
    /// The socket that holds the message, itself or in a pending connection.
    pub carrier: u32,
    /// Its index among all files in flight in the carrier.
    pub index: u32,
}

/// Additional socket state, by socket ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SocketStates {
    /// Files of unix sockets that are not at the bound name.
    pub places: BTreeMap<u32, SocketFileLocation>,
    /// The listener of each pending unix connection. IDs ascend in accept queue order.
    pub pending: BTreeMap<u32, u32>,
    /// IP sockets that are closed or shut down.
    pub shutdowns: BTreeMap<u32, InetShutdown>,
    /// Why sockets are refused.
    pub causes: BTreeMap<u32, Vec<u8>>,
    /// Only on the source; no record carries them.
    pub borrowed: Vec<BorrowedInFlight>,
}

/// How a socket is restored whose peer is in another member of the group. Inode numbers are those of the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// An IP socket, which finds its peer by address.
    Inet,
    /// A unix socket that is created together with its peer, which had this inode.
    Creates(u64),
    /// That peer, with the same inode.
    Takes(u64),
    /// A unix datagram socket that is connected one way to the named socket with this inode.
    SendsTo(u64),
}

/// By socket ID.
pub type Links = BTreeMap<u32, Link>;
