// SPDX-License-Identifier: GPL-2.0
//! Chooses what a destination is compared with: the source, or its own state when the workload left.

use crate::firewall::Firewall;
use crate::surroundings::software;
use pmig_core::obstacle::surroundings::FIREWALL_DIFFERS;
use pmig_core::obstacle::surroundings::LOCAL_CLIENTS;
use pmig_host::found::Found;
use pmig_host::surroundings::Account;
use pmig_host::surroundings::FilteredPort;
use pmig_host::surroundings::Flow;
use pmig_host::surroundings::Software;
use pmig_host::surroundings::Surroundings;
use pmig_host::workload::Workload;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// What else runs on this host, or has.
#[derive(Debug, Default)]
pub struct Inhabitants {
    /// The running services, except for the host's own daemons.
    pub services: BTreeSet<String>,
    /// Those that are [enabled](super::enabled), with the same exception.
    pub enabled: BTreeSet<String>,
    /// The processes of those services, and of root's containers.
    pub processes: BTreeSet<u32>,
    /// The workloads that have arrived here, as they arrived.
    pub residents: Vec<Workload>,
    /// Those that have left, as they left.
    pub absent: Vec<Workload>,
}

pub(super) fn record<'a>(workloads: &'a [Workload], workload: &Workload) -> Option<&'a Workload> {
    let mut all = workloads.iter();
    all.find(|other| other.name == workload.name && other.lineage == workload.lineage)
}

/// The two descriptions with which a destination compares itself.
#[derive(Clone, Copy)]
pub(super) struct Comparison<'a> {
    pub(super) workload: &'a Workload,
    pub(super) source: &'a Surroundings,
    /// What the destination has recorded when the workload left, if it is its home.
    pub(super) former: Option<&'a Surroundings>,
}

impl<'a> Comparison<'a> {
    /// Returns `None` if there is nothing to compare.
    pub(super) fn new(
        workload: &'a Workload,
        absent: &'a [Workload],
        host_name: &str,
    ) -> Option<Self> {
        let source = workload.surroundings.as_deref()?;
        let left = record(absent, workload);
        let former = left.and_then(|left| left.surroundings.as_deref());
        // A temporary drain has sent it away before pmig kept that record.
        let is_awaited =
            |left: &Workload| left.returns_to.is_some() && left.returns_to == workload.returns_to;
        if former.is_none() && left.is_some_and(is_awaited) {
            return None;
        }
        Some(Self {
            workload,
            source,
            former: former.filter(|_| source.home == host_name),
        })
    }

    /// Returns the accounts and the software that the destination has to provide.
    pub(super) fn expected(&self) -> (&'a [Account], Software) {
        let source = self.source;
        match self.former {
            None => (&source.accounts, source.software.clone()),
            Some(former) if former.checksum == source.checksum => {
                (&former.accounts, former.software.clone())
            }
            Some(former) => (
                &source.accounts,
                software::extended(&former.software, &source.software),
            ),
        }
    }

    /// Returns whether a temporary drain ends. Otherwise a port or peer that is new since it left is compared as anywhere else.
    pub(super) fn is_recall(&self) -> bool {
        self.workload.returns_to.is_some()
    }

    pub(super) fn moves_along(&self, name: &str) -> bool {
        let workload = self.workload;
        workload.name == name
            || workload.unit.as_deref() == Some(name)
            || workload.group.iter().any(|member| member.name == name)
    }

    pub(super) fn firewall(&self, firewall: &Firewall, moving: &[IpAddr]) -> Vec<Found> {
        let mut found = Vec::<Found>::new();
        for port in self.source.ports.iter().chain(&self.source.outgoing) {
            let is_same = |other: &&FilteredPort| {
                (&other.protocol, other.address, other.flow)
                    == (&port.protocol, port.address, port.flow)
            };
            let has_changed = |former: &Surroundings| {
                let before = former.ports.iter().chain(&former.outgoing).find(is_same);
                before.map_or(!self.is_recall(), |before| {
                    let difference = firewall.difference(before, &former.addresses, moving);
                    difference.is_some()
                })
            };
            let difference = firewall.difference(port, &self.source.addresses, moving);
            if let Some(text) = difference.filter(|_| self.former.is_none_or(has_changed)) {
                let subject = match port.flow {
                    Flow::Incoming => port.address.to_string(),
                    Flow::Outgoing => "connections that it opens".into(),
                    Flow::Established => "packets that it sends".into(),
                };
                let object = format!("{} {subject} ({text})", port.protocol.to_uppercase());
                found.push(Found::new(&FIREWALL_DIFFERS, object));
                // They come last, and one rule tends to affect them all.
                if port.flow != Flow::Incoming {
                    break;
                }
            }
        }
        found
    }

    /// Refuses the commands that would fail on the source. A visited host has its own back when the workload goes home.
    pub(super) fn commands(&self) -> impl Iterator<Item = Found> + '_ {
        let lost = self
            .source
            .commands
            .iter()
            .filter(|_| self.former.is_none());
        lost.map(|command| {
            let object = format!("the command {command}, which works only where the service runs");
            Found::new(&LOCAL_CLIENTS, object)
        })
    }
}
