// SPDX-License-Identifier: GPL-2.0
//! Finds the job that a deputy, a stand-in or a file server stands for.

use crate::agent::Agent;
use crate::record::End;
use crate::table::TieTable;
use pmig_host::process_tree;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::program;
use pmig_resources::homefs::capture::client_of;
use pmig_sys::deadline::Deadline;
use std::io;
use std::time::Duration;

const LINK_INTERVAL: Duration = Duration::from_millis(100);

/// If `pid` stands for the first process of a job, returns the ID of its relay, and the host that has last called that.
pub fn of_deputy(agent: &dyn Agent, pid: u32) -> io::Result<Option<(MigrationId, String)>> {
    let records = agent.ties().map(|table| table.records());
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
pub fn local_job(agent: &dyn Agent, relay: MigrationId) -> io::Result<Option<u32>> {
    let records = agent.ties().map(|table| table.records());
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

/// Returns the ID of the file server, and the PID, of each job that `drain --temporary` has sent away.
pub fn temporary_visitors(table: &TieTable) -> Vec<(MigrationId, u32)> {
    let mut records = table.records();
    records.retain(|record| {
        matches!(
            record.end,
            End::FileServer {
                is_temporary: true,
                ..
            }
        )
    });
    let visitors = records
        .iter()
        .map(|record| (record.migration, record.pid()));
    visitors.collect()
}

/// Waits until `deadline` for a client of the file server `export`. Returns the host that has last called, or `None` if the
/// job has ended.
pub fn host_of_visitor(
    table: &TieTable,
    export: MigrationId,
    deadline: Deadline,
) -> Option<String> {
    let key = (export, Role::Source);
    while !table.is_linked(key)? && deadline.pause(LINK_INTERVAL) {}
    match table.get(key)?.end {
        End::FileServer { peer, .. } => Some(peer),
        _ => None,
    }
}

/// Returns the PID and the home node of the job with the file server `export`, if it runs here and may be recalled.
pub fn recallable_visitor(
    agent: &dyn Agent,
    export: MigrationId,
) -> io::Result<Option<(u32, PeerAddress)>> {
    for record in agent.ties().iter().flat_map(|table| table.records()) {
        let End::FileClient {
            root,
            origin,
            is_recallable: true,
        } = record.end
        else {
            continue;
        };
        if origin.migration == export && root != 0 && client_of(root)? == Some(record.process.pid) {
            let (host, port) = (origin.host, origin.port);
            return Ok(Some((root, PeerAddress { host, port })));
        }
    }
    Ok(None)
}
