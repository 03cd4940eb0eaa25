// SPDX-License-Identifier: GPL-2.0
//! Describes what a workload could notice of its host, and compares that with another host. Both happen in admission.
//!
//! The destination makes all refusals, since only it knows whether the workload is coming home. Home is compared with what it has
//! recorded when the workload left, so whatever the visited host has or lacks, an unchanged home takes the workload back.

mod accounts;
mod jobs;
mod neighbours;
mod peers;
mod software;
#[cfg(test)]
mod tests;
mod texts;

use crate::declarations;
use crate::firewall::Firewall;
use crate::host::on_host;
use crate::host::Host;
use crate::service::Catalog;
use crate::service::Findings;
use crate::service::Service;
use crate::surroundings::peers::Sockets;
use crate::surroundings::peers::Wanted;
use crate::surroundings::texts::Texts;
use nix::unistd::gethostname;
use pmig_core::obstacle::surroundings::FIREWALL_DIFFERS;
use pmig_core::obstacle::surroundings::LOCAL_CLIENTS;
use pmig_core::obstacle::surroundings::SCHEDULED_JOB;
use pmig_host::found::Found;
use pmig_host::surroundings::Account;
use pmig_host::surroundings::Dependent;
use pmig_host::surroundings::Endpoint;
use pmig_host::surroundings::FilteredPort;
use pmig_host::surroundings::Software;
use pmig_host::surroundings::Surroundings;
use pmig_host::workload::Workload;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::manager::Properties;
use pmig_runtime::systemd::service::is_managed;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;

/// What else runs on this host, or has.
#[derive(Debug, Default)]
pub struct Inhabitants {
    /// The running services, except for the host's own daemons.
    pub services: BTreeSet<String>,
    /// The workloads that have arrived here, as they arrived.
    pub residents: Vec<Workload>,
    /// Those that have left, as they left.
    pub absent: Vec<Workload>,
}

/// What the unit, the configuration, the scripts and the processes of a service refer to.
#[derive(Clone, Debug, Default)]
pub struct References {
    peers: Wanted,
    accounts: Vec<Account>,
    software: Software,
}

impl References {
    pub(crate) fn of(
        host: &Host,
        catalog: &Catalog,
        service: &Service<'_>,
        findings: &Findings,
    ) -> io::Result<Self> {
        let texts = Texts::of(host, &catalog.status, service, findings)?;
        Ok(Self {
            peers: Wanted::of(&catalog.declarations, service, &texts),
            accounts: accounts::of(host, service, &texts)?,
            software: software::of(host, catalog, service, &findings.family, &texts)?,
        })
    }
}

fn record<'a>(workloads: &'a [Workload], workload: &Workload) -> Option<&'a Workload> {
    let mut all = workloads.iter();
    all.find(|other| other.name == workload.name && other.lineage == workload.lineage)
}

/// Adds its surroundings to `workload`, which has its lineage. `published` are the ports of a container.
pub fn describe(
    workload: &mut Workload,
    references: References,
    pids: &[u32],
    published: &[SocketAddr],
    inhabitants: &Inhabitants,
) -> io::Result<()> {
    let surroundings = on_host(|host| {
        let (sockets, firewall) = (Sockets::read(host)?, Firewall::load()?);
        let own = sockets.of(pids)?;
        let mut ports = Vec::new();
        for (protocol, address) in own.exposed() {
            ports.push(firewall.describe(protocol, address, None));
        }
        let mut listeners = own.endpoints();
        for address in published {
            listeners.insert(Endpoint::Tcp(address.port()));
            if !address.ip().is_loopback() {
                ports.extend(firewall.describe_published(*address));
            }
        }
        let mut software = references.software;
        let is_brought = |path: &_| workload.items.iter().any(|item| item.covers(path));
        software.programs.retain(|path| !is_brought(path));
        let query = |unit: Option<&str>, wanted: &str| match is_managed() {
            true => manager::properties(unit, wanted),
            false => Ok(Properties::new()),
        };
        let scheduled = manager::with_one_connection(|| jobs::all(host, query))?;
        let neighbours = neighbours::running()?;
        let declarations = declarations::load(host)?;
        Ok(Surroundings {
            home: home(workload, inhabitants)?,
            addresses: firewall.addresses().collect(),
            peers: sockets.peers(host, &references.peers, &own, inhabitants)?,
            listeners,
            ports,
            accounts: references.accounts,
            software,
            jobs: jobs::using(host, &scheduled, workload)?,
            clients: jobs::local_clients(&declarations, workload, &neighbours, &scheduled),
            neighbours,
        })
    })?;
    workload.surroundings = Some(Box::new(surroundings));
    Ok(())
}

fn home(workload: &Workload, inhabitants: &Inhabitants) -> io::Result<String> {
    let arrived = record(&inhabitants.residents, workload);
    // A temporary drain makes this host the one that it returns to.
    let arrived = arrived.filter(|arrived| arrived.returns_to == workload.returns_to);
    match arrived.and_then(|arrived| arrived.surroundings.as_ref()) {
        Some(earlier) => Ok(earlier.home.clone()),
        None => Ok(gethostname()?.to_string_lossy().into_owned()),
    }
}

/// The two descriptions with which a destination compares itself.
#[derive(Clone, Copy)]
struct Comparison<'a> {
    workload: &'a Workload,
    source: &'a Surroundings,
    /// What the destination has recorded when the workload left, if it is its home.
    former: Option<&'a Surroundings>,
}

impl<'a> Comparison<'a> {
    /// Returns `None` if there is nothing to compare.
    fn new(workload: &'a Workload, absent: &'a [Workload], host_name: &str) -> Option<Self> {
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

    /// Returns what the destination has to provide.
    fn expected(&self) -> &'a Surroundings {
        self.former.unwrap_or(self.source)
    }

    /// Returns whether a temporary drain ends. Otherwise a port or peer that is new since it left is compared as anywhere else.
    fn is_recall(&self) -> bool {
        self.workload.returns_to.is_some()
    }

    fn moves_along(&self, name: &str) -> bool {
        let workload = self.workload;
        workload.name == name
            || workload.unit.as_deref() == Some(name)
            || workload.group.iter().any(|member| member.name == name)
    }

    fn firewall(&self, firewall: &Firewall, moving: &[IpAddr]) -> Vec<Found> {
        let mut found = Vec::<Found>::new();
        for port in &self.source.ports {
            let is_same = |other: &&FilteredPort| {
                (&other.protocol, other.address) == (&port.protocol, port.address)
            };
            let has_changed = |former: &Surroundings| {
                let before = former.ports.iter().find(is_same);
                before.map_or(!self.is_recall(), |before| {
                    let difference = firewall.difference(before, &former.addresses, moving);
                    difference.is_some()
                })
            };
            let difference = firewall.difference(port, &self.source.addresses, moving);
            if let Some(text) = difference.filter(|_| self.former.is_none_or(has_changed)) {
                let object = format!("{} {} ({text})", port.protocol.to_uppercase(), port.address);
                found.push(Found::new(&FIREWALL_DIFFERS, object));
            }
        }
        found
    }

    /// Refuses what stays on the source, and would fail there. A visited host has its own data back when the workload goes home.
    fn dependents(&self) -> Vec<Found> {
        let stays = |other: &&Dependent| self.former.is_none() && !self.moves_along(&other.unit);
        let mut found = Vec::new();
        for (obstacle, all) in [
            (&SCHEDULED_JOB, &self.source.jobs),
            (&LOCAL_CLIENTS, &self.source.clients),
        ] {
            let staying = all.iter().filter(stays);
            found.extend(staying.map(|other| Found::new(obstacle, &other.description)));
        }
        found
    }
}

fn comparison<'a>(
    workload: &'a Workload,
    inhabitants: &'a Inhabitants,
) -> io::Result<Option<Comparison<'a>>> {
    let name = gethostname()?;
    let name = name.to_string_lossy();
    Ok(Comparison::new(workload, &inhabitants.absent, &name))
}

/// Returns the refusals for each difference between the surroundings of an arriving `workload` and this host. The addresses `moving`
/// come with it.
pub fn compare(
    workload: &Workload,
    moving: &[IpAddr],
    inhabitants: &Inhabitants,
) -> io::Result<Vec<Found>> {
    let Some(comparison) = comparison(workload, inhabitants)? else {
        return Ok(Vec::new());
    };
    on_host(|host| {
        let mut found = software::compare(host, &[], &comparison.expected().software)?;
        found.extend(accounts::compare(&comparison.expected().accounts)?);
        if !comparison.source.ports.is_empty() {
            found.extend(comparison.firewall(&Firewall::load()?, moving));
        }
        found.extend(peers::compare(host, comparison, inhabitants)?);
        found.extend(neighbours::compare(host, comparison, inhabitants)?);
        found.extend(comparison.dependents());
        Ok(found)
    })
}

/// If this host lacks packages without which `workload` cannot run at all, returns the refusals for all the software that it lacks.
pub fn missing_packages(workload: &Workload) -> io::Result<Vec<Found>> {
    if workload.packages.is_empty() {
        return Ok(Vec::new());
    }
    let used = workload
        .surroundings
        .as_ref()
        .map(|own| own.software.clone());
    on_host(|host| {
        software::compare_if_lacking(host, &workload.packages, &used.unwrap_or_default())
    })
}
