// SPDX-License-Identifier: GPL-2.0
//! What the threads of the relays need of the agent that runs them.

use crate::table::TieTable;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::Purpose;
use pmig_switchover::Workloads;
use std::sync::Arc;

/// The agent of this host.
pub trait Agent: Send + Sync {
    /// Returns this host's relays, if it can have any.
    fn ties(&self) -> Option<Arc<TieTable>>;
    /// Returns the records of its services and containers, if it has a state directory.
    fn workloads(&self) -> Option<Workloads>;
    /// Returns the port on which it listens.
    fn port(&self) -> u16;
    /// Returns whether it has been told to stop. It may still wait for migrations.
    fn is_stopping(&self) -> bool;
    /// Returns whether its threads have to end.
    fn is_ended(&self) -> bool;
    /// Returns the first PID of each outgoing migration or checkpoint that is active or in doubt. It may wait for peers.
    fn departing_pids(&self) -> Vec<u32>;
    /// Connects to the agent at `address`.
    fn call(&self, address: &PeerAddress, purpose: Purpose)
        -> Result<Box<dyn Connection>, Failure>;
}
