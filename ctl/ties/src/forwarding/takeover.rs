// SPDX-License-Identifier: GPL-2.0
//! Gives an arriving workload its relayed connections, and the ports that this host has kept for it.

use crate::forwarding::inlet;
use crate::forwarding::transition;
use crate::forwarding_table::Outlet;
use crate::forwarding_table::SharedOutlet;
use crate::forwarding_table::WorkloadId;
use crate::table::TieTable;
use pmig_core::obstacle::destination::PORT_TAKEN;
use pmig_core::obstacle::destination::UNIX_PATH_BUSY;
use pmig_host::found::Found;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_proto::Subject;
use pmig_resources::ties::forwarding::port;
use pmig_resources::ties::forwarding::port::Port;
use pmig_resources::ties::forwarding::restore;
use pmig_sys::sync::lock;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

fn outlets_of(table: &TieTable, workload: &WorkloadId) -> Vec<SharedOutlet> {
    let mut outlets = table.forwardings.outlets();
    outlets.retain(|outlet| lock(outlet).record.workload == *workload);
    outlets
}

/// Refuses the published ports of a container that this host forwards. [`excuse`] withdraws or explains each.
pub fn published_conflicts(table: Option<&TieTable>, tree: &Tree) -> Vec<Found> {
    let mut held = Vec::new();
    for outlet in table.iter().flat_map(|table| table.forwardings.outlets()) {
        let outlet = lock(&outlet);
        for listener in &outlet.listeners {
            if let Port::Tcp { address, .. } | Port::Published { address, .. } = &listener.port {
                held.push(*address);
            }
        }
    }
    let overlap = |first: &SocketAddr, second: &SocketAddr| {
        (first.port(), first.is_ipv6()) == (second.port(), second.is_ipv6())
            && (first.ip() == second.ip()
                || first.ip().is_unspecified()
                || second.ip().is_unspecified())
    };
    tree.container
        .iter()
        .flat_map(|container| &container.ports)
        .filter(|wanted| held.iter().any(|address| overlap(address, wanted)))
        .map(|wanted| {
            Found::new(&PORT_TAKEN, format!("TCP {wanted}")).about(Some(Subject::Tcp(*wanted)))
        })
        .collect()
}

/// Withdraws the refusals that only the forwarding for `tree` causes, and explains those that another one does.
pub fn excuse(table: Option<&TieTable>, tree: &Tree, obstacles: &mut Vec<Found>) {
    let workload = data::workload(tree).map(WorkloadId::from);
    for outlet in table
        .map(|table| table.forwardings.outlets())
        .unwrap_or_default()
    {
        let outlet = lock(&outlet);
        let is_own = workload.as_ref() == Some(&outlet.record.workload);
        obstacles.retain_mut(|found| {
            let is_file = *found.obstacle == UNIX_PATH_BUSY;
            let is_held = outlet.listeners.iter().any(|listener| {
                match (listener.port.subject(), &found.subject) {
                    // It may have been restarted with another address.
                    (Subject::Tcp(held), Some(Subject::Tcp(wanted)))
                    | (Subject::Udp(held), Some(Subject::Udp(wanted))) => {
                        *found.obstacle == PORT_TAKEN && held.port() == wanted.port()
                    }
                    (held, wanted) => is_file && *wanted == Some(held),
                }
            });
            if is_held && !is_own {
                let (name, handle) = (
                    &outlet.record.workload.name,
                    outlet.record.workload.handle(),
                );
                found.message +=
                    &format!(": it is forwarded to {name}, until `pmigctl sever {handle}` there");
            }
            // A relayed connection has the name of its listener.
            !(is_own
                && (is_held
                    || is_file && matches!(found.path().map(port::is_stale), Some(Ok(true)))))
        });
    }
}

/// Unless it is [kept](Self::keep), dropping it forwards the ports again.
#[derive(Debug)]
pub struct TakeoverGuard {
    /// `None` for processes that are no workload.
    arrival: Option<(Arc<TieTable>, WorkloadId)>,
    migration: MigrationId,
}

impl TakeoverGuard {
    /// Frees the ports that an engine binds when it creates the container, or systemd when it starts the socket units.
    pub fn begin(
        table: Option<Arc<TieTable>>,
        migration: MigrationId,
        survey: &Tree,
    ) -> io::Result<Self> {
        let guard = Self {
            arrival: table.zip(data::workload(survey).map(WorkloadId::from)),
            migration,
        };
        let is_bound_early = |port: &Port| match port {
            Port::Published { .. } => true,
            Port::Tcp { address, .. } | Port::Udp { address } => {
                restore::is_of_socket_unit(survey, address.port())
            }
            // systemd replaces the file.
            Port::Unix { .. } => false,
        };
        let is_activated =
            data::workload(survey).is_some_and(|workload| !workload.activated_sockets.is_empty());
        for outlet in guard
            .arrival
            .iter()
            .flat_map(|(table, workload)| outlets_of(table, workload))
        {
            let mut outlet = lock(&outlet);
            if is_activated || outlet.record.ports.iter().any(is_bound_early) {
                outlet.lent_to = Some(migration);
                outlet.close(|listener| is_bound_early(&listener.port))?;
            }
        }
        Ok(guard)
    }

    /// Provides the frozen `tree`, which comes from `source`, with its sockets.
    pub fn provide(&self, tree: &mut Tree, source: Option<&PeerAddress>) -> io::Result<()> {
        let Some((table, workload)) = &self.arrival else {
            return Ok(());
        };
        let connections = restore::connect(tree)?;
        if !connections.is_empty() {
            let peer = source.map(|source| source.host.clone()).unwrap_or_default();
            inlet::start(table, self.migration, workload.clone(), peer, &connections)?;
        }
        for outlet in outlets_of(table, workload) {
            let mut outlet = lock(&outlet);
            outlet.lent_to = Some(self.migration);
            lend(&mut outlet, tree)?;
        }
        Ok(())
    }

    /// Leaves the rest to the [commit](transition).
    pub fn keep(mut self) {
        self.arrival = None;
    }
}

impl Drop for TakeoverGuard {
    fn drop(&mut self) {
        if let Some((table, _)) = &self.arrival {
            transition::after_kill(table, (self.migration, Role::Destination));
        }
    }
}

/// Gives `tree` the TCP listeners that it can use, and closes the others. The thaw replaces the socket files.
fn lend(outlet: &mut Outlet, tree: &mut Tree) -> io::Result<()> {
    for port in &outlet.record.ports {
        let Port::Tcp { address, .. } = port else {
            continue;
        };
        let listeners: Vec<_> = outlet
            .listeners
            .iter_mut()
            .filter(|listener| listener.port == *port)
            .collect();
        let sockets: Vec<_> = listeners.iter().map(|listener| &listener.socket).collect();
        let queues = restore::adopt_listeners(tree, *address, &sockets)?;
        for (listener, queue) in listeners.into_iter().zip(queues.unwrap_or_default()) {
            (listener.is_adopted, listener.migrated) = (true, queue);
        }
    }
    outlet.close(|listener| !listener.is_adopted && !matches!(listener.port, Port::Unix { .. }))
}
