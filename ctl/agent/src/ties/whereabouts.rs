// SPDX-License-Identifier: GPL-2.0
//! Finds the job that a deputy or a stand-in stands for.

use crate::agent::Agent;
use crate::ties::record::End;
use pmig_host::process_tree;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::MigrationId;
use pmig_relay::program;
use pmig_state::resources::homefs::capture::client_of;
use std::io;

/// If `pid` stands for the first process of a job, returns the ID of its relay, and the host that has last called that.
pub(crate) fn of_deputy(agent: &Agent, pid: u32) -> io::Result<Option<(MigrationId, String)>> {
    let records = agent.machine.ties().map(|table| table.records());
    for record in records
        .unwrap_or_default()
        .into_iter()
        .filter(|record| record.is_active && record.pid() == pid)
    {
        let host = match record.end {
            End::Deputy { peer, .. } => peer,
            End::FileServer { peer, .. }
                if process_tree::parent(pid) == Some(record.process.pid) =>
            {
                peer
            }
            _ => continue,
        };
        if record.process.find()?.is_some() && program::is_run_by(pid)? {
            return Ok(Some((record.migration, host)));
        }
    }
    Ok(None)
}

/// Returns the PID of the job whose home node has `relay`, if it runs on this host.
pub(crate) fn local_job(agent: &Agent, relay: MigrationId) -> io::Result<Option<u32>> {
    let records = agent.machine.ties().map(|table| table.records());
    for record in records.unwrap_or_default() {
        let is_here = match &record.end {
            End::Proxy { root, origin, .. } => {
                origin.migration == relay && record.is_active && root.find()?.is_some()
            }
            End::FileClient { root, origin, .. } => {
                origin.migration == relay && client_of(*root)? == Some(record.process.pid)
            }
            _ => false,
        };
        if is_here {
            return Ok(Some(record.pid()));
        }
    }
    Ok(None)
}

/// Returns the address of the agent that calls itself `host`.
pub(crate) fn address_of(agent: &Agent, host: &str) -> PeerAddress {
    // Without a cluster the name is that of the host.
    let nodes = agent.cluster.candidates().unwrap_or_default();
    let by_name = || PeerAddress {
        host: host.to_owned(),
        port: agent.port(),
    };
    nodes
        .iter()
        .find(|node| node.name == host)
        .map_or_else(by_name, |node| node.address.into())
}
