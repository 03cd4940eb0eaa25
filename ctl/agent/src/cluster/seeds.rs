// SPDX-License-Identifier: GPL-2.0
//! Gossip seeds, the addresses at which this agent looks for its cluster: the host that it joined through, `nodes` in
//! the configuration, migration peers, and previously seen members. The members are cached in the state directory, so
//! no particular host has to stay up.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::net::ToSocketAddrs;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;
use std::time::Instant;

use pmig_cluster::offer::State;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_net::trust::Trust;
use pmig_sys::sync::lock;

use crate::agent::Agent;

/// One address per line.
const FILE_NAME: &str = "seeds";
const MAX_CACHED: usize = 16;

const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Seeds {
    path: Option<PathBuf>,
    cached: Vec<SocketAddr>,
    names: Vec<String>,
    resolved: Vec<SocketAddr>,
    resolved_at: Instant,
}

impl Seeds {
    pub(super) fn load(agent: &Agent) -> Self {
        Self::load_from(agent.machine.state_directory())
    }

    fn load_from(state_directory: Option<&Path>) -> Self {
        let path = state_directory.map(|directory| directory.join(FILE_NAME));
        let text = path
            .as_ref()
            .and_then(|path| fs::read_to_string(path).ok())
            .unwrap_or_default();
        let cached = text.lines().filter_map(|line| line.parse().ok()).collect();
        Self {
            path,
            cached,
            names: Vec::new(),
            resolved: Vec::new(),
            resolved_at: Instant::now(),
        }
    }

    /// Gives the trader its seeds. This blocks on DNS.
    pub(super) fn update(&mut self, agent: &Agent, trust: &Trust, mut names: Vec<String>) {
        let Ok(nodes) = agent.cluster.known() else {
            return;
        };
        self.cache(
            nodes
                .iter()
                .filter(|one| !one.is_local && one.offer.state != State::Down)
                .map(|one| one.address),
        );
        self.publish(agent);
        names.extend(trust.seed());
        if names != self.names || self.resolved_at.elapsed() >= RESOLVE_INTERVAL {
            let peers = names
                .iter()
                .filter_map(|name| PeerAddress::parse(name, DEFAULT_PORT).ok())
                .filter(|peer| !peer.is_by_ssh());
            self.resolved = peers
                .filter_map(|peer| (peer.host, peer.port).to_socket_addrs().ok())
                .flatten()
                .collect();
            (self.names, self.resolved_at) = (names, Instant::now());
            self.publish(agent);
        }
    }

    fn publish(&self, agent: &Agent) {
        let callers = std::mem::take(&mut *lock(&agent.cluster.callers));
        let all: BTreeSet<_> = self.cached.iter().chain(&self.resolved).copied().collect();
        // Gossip may have just ended.
        drop(agent.cluster.trade(|trader| {
            let new: Vec<_> = all
                .iter()
                .filter(|one| !trader.seeds.contains(one))
                .take(MAX_CACHED)
                .copied()
                .collect();
            new.into_iter()
                .chain(callers)
                .for_each(|address| trader.query(address));
            trader.seeds = all.into_iter().collect();
        }));
    }

    fn cache(&mut self, members: impl Iterator<Item = SocketAddr>) {
        let mut all: Vec<_> = members.take(MAX_CACHED).collect();
        if all.iter().all(|one| self.cached.contains(one)) {
            return;
        }
        self.cached.retain(|one| !all.contains(one));
        all.append(&mut self.cached);
        all.truncate(MAX_CACHED);
        let lines: Vec<_> = all.iter().map(|one| format!("{one}\n")).collect();
        if let Some(Err(error)) = self
            .path
            .as_ref()
            .map(|path| fs::write(path, lines.concat()))
        {
            tracing::warn!(%error, "cannot cache the addresses of the cluster's nodes");
        }
        self.cached = all;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_of_release_0_3_0_keeps_its_bytes() {
        let released = Seeds::load_from(Some(&crate::golden::path("state"))).cached;
        assert_eq!(format!("{released:?}"), "[10.77.0.11:7788]");
        let state = tempfile::tempdir().expect("a directory");
        Seeds::load_from(Some(state.path())).cache(released.into_iter());
        let written = fs::read(state.path().join(FILE_NAME)).expect("read");
        assert_eq!(written, crate::golden::bytes("state/seeds"));
    }
}
