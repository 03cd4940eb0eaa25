// SPDX-License-Identifier: GPL-2.0
//! Listens on the ports of a workload for as long as the switchover's records say that it is away.

use crate::forwarding_table::listener::Listener;
use crate::forwarding_table::Outlet;
use crate::forwarding_table::SharedOutlet;
use crate::forwarding_table::WorkloadId;
use crate::table::TieTable;
use nix::sys::epoll::Epoll;
use nix::sys::epoll::EpollCreateFlags;
use nix::sys::epoll::EpollEvent;
use nix::sys::epoll::EpollFlags;
use pmig_discovery::Openings;
use pmig_proto::Role;
use pmig_relay::poll;
use pmig_resources::ties::forwarding::port::Port;
use pmig_switchover::Workloads;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::sync::lock;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;
use std::time::Instant;
use std::time::SystemTime;

/// How often the records and the socket files are looked at.
const INTERVAL: Duration = Duration::from_millis(100);
/// The same while the unit is being stopped, which removes its runtime directory and frees its UDP ports.
const EARLY_INTERVAL: Duration = Duration::from_millis(10);
const EARLY_PERIOD: Duration = Duration::from_secs(5);
/// How long a port may be taken before that is reported. An engine keeps it until it has removed the container.
const QUIET_LIMIT: Duration = Duration::from_secs(30);
/// Further clients of a port wait in the kernel's queue.
const MAX_WAITING: usize = 256;

pub(super) struct PortKeeper<'a> {
    table: &'a TieTable,
    workloads: &'a Workloads,
    outlet: &'a SharedOutlet,
    started_at: Instant,
    /// When all ports were last bound.
    complete_at: Instant,
    /// The timestamp of the records, once they cannot change without changing it.
    records_read: Option<SystemTime>,
    may_bind: bool,
    /// The ports that the record has on disk.
    saved: Option<Vec<Port>>,
    /// The published ports whose clients did not pass the input hook while the container was here.
    translated: BTreeSet<SocketAddr>,
    openings: Openings,
}

impl<'a> PortKeeper<'a> {
    pub(super) fn new(
        table: &'a TieTable,
        workloads: &'a Workloads,
        outlet: &'a SharedOutlet,
    ) -> Self {
        let now = Instant::now();
        let record = lock(outlet).record.clone();
        let is_published = |port: &Port| matches!(port, Port::Published { .. });
        Self {
            translated: BTreeSet::new(),
            openings: Openings::new(
                record.workload.handle(),
                record.ports.iter().any(is_published),
            ),
            table,
            workloads,
            outlet,
            started_at: now,
            complete_at: now,
            records_read: None,
            may_bind: false,
            saved: None,
        }
    }

    /// Accepts clients, or else waits a moment for some. Returns whether it has accepted any.
    pub(super) fn step(&mut self) -> io::Result<bool> {
        let mut guard = lock(self.outlet);
        let outlet = &mut *guard;
        let before = outlet.waiting.len();
        // Unlike `poll`, it does not keep a listener open that another thread closes.
        let ready = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        if outlet.lent_to.is_none() {
            self.follow_records(outlet)?;
            self.bind(outlet)?;
            for listener in &mut outlet.listeners {
                let waiting = outlet.waiting.iter();
                if waiting
                    .filter(|client| client.port == listener.port)
                    .count()
                    >= MAX_WAITING
                {
                    continue;
                }
                outlet.waiting.extend(listener.accept()?);
                ready.add(&listener.socket, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
            }
        }
        let has_accepted = outlet.waiting.len() > before;
        let forwardings = &self.table.forwardings;
        if self.saved.as_ref() != Some(&outlet.record.ports)
            && forwardings.outlet(outlet.record.id).is_some()
        {
            self.saved = Some(outlet.record.ports.clone());
            forwardings.save_outlet(&outlet.record, Durability::Full)?;
        }
        let has_gap = outlet
            .record
            .ports
            .iter()
            .any(|port| matches!(port, Port::Unix { .. } | Port::Udp { .. }));
        let published = outlet
            .listeners
            .iter()
            .filter_map(|listener| match listener.port {
                Port::Published { address, .. } => self.translated.get(&address).copied(),
                _ => None,
            });
        let published = published.collect();
        drop(guard);
        self.openings.keep(published)?;
        if !has_accepted {
            let is_early = self.started_at.elapsed() < EARLY_PERIOD && has_gap;
            poll::wait(
                &[ready.0.as_fd()],
                if is_early { EARLY_INTERVAL } else { INTERVAL },
            )?;
        }
        Ok(has_accepted)
    }

    /// Takes its rules out of the firewall.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.openings.keep(BTreeSet::new())
    }

    fn follow_records(&mut self, outlet: &mut Outlet) -> io::Result<()> {
        if outlet.record.ports.is_empty() {
            return Ok(());
        }
        let changed_at = self.workloads.changed_at().unless_gone()?;
        let changed_at = changed_at.unwrap_or(SystemTime::UNIX_EPOCH);
        if self.records_read == Some(changed_at) {
            return Ok(());
        }
        // Timestamps have the resolution of a timer tick.
        let is_settled = !changed_at
            .elapsed()
            .is_ok_and(|age| age < 2 * EARLY_INTERVAL);
        // In this order, since a switchover is removed after its result is written.
        let unsettled = self.workloads.unsettled()?;
        let mut absent = self.workloads.absent()?.into_iter();
        let left = absent.find(|(left, _)| WorkloadId::from(left) == outlet.record.workload);
        let is_absent = left.is_some();
        let described = left.and_then(|(left, _)| left.surroundings);
        let described = described
            .into_iter()
            .flat_map(|surroundings| surroundings.ports);
        let translated = described.filter(|port| port.protocol == "tcp" && port.target.is_some());
        self.translated = translated.map(|port| port.address).collect();
        self.may_bind = is_absent && !outlet.awaited.iter().any(|key| unsettled.contains(key));
        self.records_read = is_settled.then_some(changed_at);
        match is_absent || unsettled.contains(&(outlet.record.id, Role::Source)) {
            true => Ok(()),
            false => outlet.give_up_ports(),
        }
    }

    /// A port that had to be bound was closed before.
    fn report_gap(&self, outlet: &mut Outlet, port: &Port) {
        let workload = &outlet.record.workload.name;
        tracing::warn!(%workload, %port, "a forwarded port was closed to new clients until now");
        if std::mem::take(&mut outlet.is_interrupted) {
            let now = humantime::format_rfc3339_seconds(SystemTime::now());
            outlet.record.report(
                &self.table.failures,
                format!("any new client was refused while the agent was down, until {now}"),
            );
        }
    }

    fn bind(&mut self, outlet: &mut Outlet) -> io::Result<()> {
        let ports = outlet.record.ports.clone();
        outlet.close(|listener| !ports.contains(&listener.port) || listener.has_lost_file())?;
        let mut is_complete = true;
        for port in ports.iter().filter(|_| self.may_bind) {
            if outlet
                .listeners
                .iter()
                .any(|listener| listener.port == *port)
            {
                continue;
            }
            match Listener::bind(port) {
                Ok(listener) => {
                    outlet.listeners.push(listener);
                    self.report_gap(outlet, port);
                }
                Err(error) => {
                    is_complete = false;
                    if self.complete_at.elapsed() >= QUIET_LIMIT {
                        outlet.record.report(
                            &self.table.failures,
                            format!("cannot listen on {port}, and will retry: {error}"),
                        );
                    }
                }
            }
        }
        if is_complete {
            self.complete_at = Instant::now();
        }
        Ok(())
    }
}
