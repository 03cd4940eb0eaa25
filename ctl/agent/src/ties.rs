// SPDX-License-Identifier: GPL-2.0
//! Gives the threads of the relays what they need of the agent.

use crate::agent::Agent;
use crate::peer;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::Purpose;
use pmig_proto::Role;
use pmig_switchover::Workloads;
use pmig_ties::table::TieTable;
use std::sync::Arc;

impl pmig_ties::agent::Agent for Agent {
    fn ties(&self) -> Option<Arc<TieTable>> {
        self.machine.ties()
    }

    fn workloads(&self) -> Option<Workloads> {
        self.machine.state_directory().map(Workloads::new)
    }

    fn port(&self) -> u16 {
        Agent::port(self)
    }

    fn is_stopping(&self) -> bool {
        self.registry.is_stopping()
    }

    fn is_ended(&self) -> bool {
        Agent::is_ended(self)
    }

    fn departing_pids(&self) -> Vec<u32> {
        let (active, in_doubt) = (self.registry.list(), self.doubts.list());
        let active = active.iter().map(|active| (active.role, active.pid));
        let in_doubt = in_doubt.iter().map(|doubt| (doubt.role, doubt.pid));
        let departing = active
            .chain(in_doubt)
            .filter(|(role, _)| *role == Role::Source);
        departing.map(|(_, pid)| pid).collect()
    }

    fn call(
        &self,
        address: &PeerAddress,
        purpose: Purpose,
    ) -> Result<Box<dyn Connection>, Failure> {
        let mut connection = self.transport.connect(address, peer::CONNECT_LIMIT)?;
        let hello = peer::hello(self, purpose);
        let welcome = peer::greet(connection.as_mut(), &hello, self.options.link.silence)?;
        self.transport.learn(&welcome.revoked);
        Ok(connection)
    }
}
