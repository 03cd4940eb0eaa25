// SPDX-License-Identifier: GPL-2.0
//! Describes what a workload could notice of its host, and compares that with another host. Both happen in admission.
//!
//! The destination makes all refusals, since only it knows whether the workload is coming home. Home is compared with what it has
//! recorded when the workload left, so whatever the visited host has or lacks, an unchanged home takes an unchanged workload back.

mod accounts;
mod comparison;
pub(crate) mod files;
mod jobs;
mod neighbours;
mod peers;
mod sockets;
mod software;
#[cfg(test)]
mod tests;
mod texts;

pub use comparison::Inhabitants;

use crate::declarations;
use crate::declarations::Declaration;
use crate::firewall::Firewall;
use crate::host::on_host;
use crate::host::Host;
use crate::mentions::paths_in;
use crate::service::Catalog;
use crate::service::Findings;
use crate::service::Service;
use crate::surroundings::comparison::record;
use crate::surroundings::comparison::Comparison;
use crate::surroundings::peers::Client;
use crate::surroundings::peers::Wanted;
use crate::surroundings::sockets::Sockets;
use crate::surroundings::texts::Texts;
use nix::unistd::gethostname;
use pmig_core::obstacle::surroundings::FIREWALL_DIFFERS;
use pmig_core::obstacle::surroundings::SCHEDULED_JOB;
use pmig_host::found::Found;
use pmig_host::logs::Log;
use pmig_host::surroundings::Account;
use pmig_host::surroundings::Endpoint;
use pmig_host::surroundings::Software;
use pmig_host::surroundings::StayingFile;
use pmig_host::surroundings::Surroundings;
use pmig_host::workload::Workload;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::manager::Properties;
use pmig_runtime::systemd::service::is_managed;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::path;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::path::PathBuf;

/// What the unit, the configuration, the scripts and the processes of a service refer to.
#[derive(Clone, Debug, Default)]
pub struct References {
    peers: Wanted,
    accounts: Vec<Account>,
    software: Software,
    checksum: u32,
    /// Whether it runs code that no package has, whose needs pmig cannot know.
    pub(crate) has_own_code: bool,
    /// The paths in the scripts among that code.
    pub(crate) scripted: BTreeSet<PathBuf>,
    /// The files that such code may use, and that stay.
    pub(crate) files: Vec<StayingFile>,
}

impl References {
    pub(crate) fn of(
        host: &Host,
        catalog: &Catalog,
        service: &Service<'_>,
        findings: &Findings,
    ) -> io::Result<Self> {
        let texts = Texts::of(host, &catalog.status, service, findings)?;
        let mut declarations = catalog.declarations.iter();
        let has_own_code = !texts.scripts.is_empty()
            || !software::is_packaged(catalog, service)
            || declarations.any(|entry| entry.runs_applications && entry.covers(service.unit));
        Ok(Self {
            peers: Wanted::of_service(service.unit, &texts, has_own_code),
            checksum: texts.checksum(),
            has_own_code,
            scripted: texts
                .scripts
                .iter()
                .flat_map(|text| paths_in(text))
                .collect(),
            files: Vec::new(),
            accounts: accounts::of(host, service, &texts)?,
            software: software::of(host, catalog, service, &findings.family, &texts)?,
        })
    }

    /// Returns the risks that a comparison of hosts would decide, for a checkpoint, which has no destination yet.
    pub fn uncompared(&self) -> Vec<Found> {
        files::uncompared(&self.files)
    }

    /// `mounted` are the paths of the host that the container sees.
    pub(crate) fn of_container(mounted: impl Iterator<Item = PathBuf>) -> Self {
        Self {
            peers: Wanted::of_container(mounted.collect()),
            ..Self::default()
        }
    }
}

/// Returns the services that are linked to start at boot, or with another unit.
pub fn enabled() -> io::Result<BTreeSet<String>> {
    on_host(neighbours::enabled)
}

fn scheduled_jobs(host: &Host) -> io::Result<Vec<jobs::Job>> {
    let query = |unit: Option<&str>, wanted: &str| match is_managed() {
        true => manager::properties(unit, wanted),
        false => Ok(Properties::new()),
    };
    manager::with_one_connection(|| jobs::all(host, query))
}

/// Returns whether one of `pids` is in the network namespace of the calling thread.
fn shares_network(pids: &[u32]) -> io::Result<bool> {
    let network = Some(fs::read_link("/proc/thread-self/ns/net")?);
    for pid in pids {
        if fs::read_link(path::of(*pid, "ns/net")).unless_gone()? == network {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Takes the declared maildrops out of the data of `workload`. Returns the commands that this host loses with it all the same.
fn keep_maildrops(
    host: &Host,
    declarations: &[Declaration],
    workload: &mut Workload,
) -> io::Result<Vec<String>> {
    let mut commands = Vec::new();
    for entry in declarations
        .iter()
        .filter(|entry| entry.covers(&workload.name))
    {
        commands.extend_from_slice(&entry.commands);
        let directory = entry.maildrop.as_ref().map(|path| host.resolve(path));
        let Some(directory) = directory.transpose()?.flatten() else {
            continue;
        };
        for item in workload
            .items
            .iter_mut()
            .filter(|item| item.covers(&directory.path))
        {
            let part = directory.path.strip_prefix(&item.path);
            item.excluded.push(part.map_err(io::Error::other)?.into());
            item.excluded.sort();
            workload
                .maildrops
                .push(Log::new(&directory.path, &directory.metadata)?);
        }
    }
    commands.retain(|_| workload.maildrops.is_empty());
    Ok(commands)
}

/// Adds its surroundings to `workload`, which has its lineage. `published` are the ports of a container.
pub fn describe(
    workload: &mut Workload,
    references: References,
    pids: &[u32],
    published: &[SocketAddr],
    inhabitants: &Inhabitants,
) -> io::Result<()> {
    let surroundings = survey(workload, references, pids, published, inhabitants)?;
    workload.surroundings = Some(Box::new(surroundings));
    Ok(())
}

fn survey(
    workload: &mut Workload,
    references: References,
    pids: &[u32],
    published: &[SocketAddr],
    inhabitants: &Inhabitants,
) -> io::Result<Surroundings> {
    on_host(|host| {
        let declarations = declarations::load(host)?;
        let commands = keep_maildrops(host, &declarations, workload)?;
        let (sockets, firewall) = (Sockets::read(host)?, Firewall::load()?);
        let own = sockets.of(pids)?;
        let mut ports = Vec::new();
        for (protocol, address) in own.exposed() {
            ports.push(firewall.describe(protocol, address, None));
        }
        let mut listeners = own.endpoints();
        for address in published {
            listeners.extend([Endpoint::Tcp, Endpoint::Udp].map(|kind| kind(address.port())));
            if !address.ip().is_loopback() {
                ports.extend(firewall.describe_published(*address));
            }
        }
        let mut software = references.software;
        let is_brought = |path: &_| workload.items.iter().any(|item| item.covers(path));
        software.programs.retain(|path| !is_brought(path));
        let client = Client {
            wanted: &references.peers,
            sockets: &own,
            listeners: &listeners,
            has_hosts_network: shares_network(pids)?,
        };
        Ok(Surroundings {
            home: home(workload, inhabitants)?,
            addresses: firewall.addresses().collect(),
            peers: client.peers(host, &sockets, &declarations, inhabitants)?,
            outgoing: match client.has_hosts_network {
                true => firewall.describe_outgoing(),
                false => Vec::new(),
            },
            listeners,
            ports,
            accounts: references.accounts,
            software,
            files: references.files,
            checksum: references.checksum,
            jobs: jobs::using(host, &scheduled_jobs(host)?, workload)?,
            commands,
            neighbours: neighbours::running()?,
            enabled: inhabitants.enabled.clone(),
        })
    })
}

/// Describes only the ports on which other hosts can reach a job, or a container that has `published` some. Returns `None` if it
/// has none.
pub fn describe_job(pids: &[u32], published: &[SocketAddr]) -> io::Result<Option<Surroundings>> {
    on_host(|host| {
        let exposed = Sockets::read(host)?.of(pids)?.exposed();
        let published = Vec::from_iter(
            published
                .iter()
                .filter(|address| !address.ip().is_loopback()),
        );
        if exposed.is_empty() && published.is_empty() {
            return Ok(None);
        }
        let firewall = Firewall::load()?;
        let describe = |(protocol, address)| firewall.describe(protocol, address, None);
        let published = published
            .into_iter()
            .flat_map(|address| firewall.describe_published(*address));
        Ok(Some(Surroundings {
            addresses: firewall.addresses().collect(),
            ports: exposed.into_iter().map(describe).chain(published).collect(),
            ..Surroundings::default()
        }))
    })
}

/// Describes the container `name`, which its own user moves, as a move by root does. It is no workload, and has no data.
pub fn describe_rootless(
    name: String,
    pids: &[u32],
    published: &[SocketAddr],
    inhabitants: &Inhabitants,
) -> io::Result<Surroundings> {
    let mut workload = Workload {
        name,
        ..Workload::default()
    };
    let references = References::of_container(std::iter::empty());
    survey(&mut workload, references, pids, published, inhabitants)
}

/// Returns the risks for a job, or for the rootless container `name`. Only root is told of this host's rules, servers and jobs.
pub fn compare_job(
    (name, source): (String, &Surroundings),
    moving: &[IpAddr],
    is_root: bool,
    inhabitants: &Inhabitants,
) -> io::Result<Vec<Found>> {
    let workload = Workload {
        name,
        ..Workload::default()
    };
    let comparison = Comparison {
        workload: &workload,
        source,
        former: None,
    };
    let found = on_host(|host| {
        let mut found = Vec::new();
        if !source.ports.is_empty() || !source.outgoing.is_empty() {
            found.extend(comparison.firewall(&Firewall::load()?, moving));
        }
        found.extend(peers::compare(host, comparison, inhabitants)?);
        // Without data, the jobs of this host use nothing of it.
        found.extend(jobs::compare(host, comparison, &[])?);
        Ok(found)
    })?;
    let conceal = |found: Found| match found.object.split_once(" (") {
        _ if is_root => found,
        Some((subject, _)) if found.obstacle != &SCHEDULED_JOB => {
            Found::new(found.obstacle, format!("{subject} (root can see how)"))
        }
        _ => Found::new(found.obstacle, "see `crontab -l`, or ask root which"),
    };
    Ok(found.into_iter().map(conceal).collect())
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
        let (accounts, software) = comparison.expected();
        let mut found = software::compare(host, &[], &software)?;
        found.extend(accounts::compare(accounts)?);
        found.extend(files::compare(host, &comparison.source.files)?);
        if !comparison.source.ports.is_empty() || !comparison.source.outgoing.is_empty() {
            found.extend(comparison.firewall(&Firewall::load()?, moving));
        }
        for network in workload
            .networks
            .iter()
            .filter(|_| workload.name.starts_with("container:incus/"))
        {
            let missing = Firewall::load()?.missing_rule(network)?;
            found.extend(missing.map(|object| Found::new(&FIREWALL_DIFFERS, object)));
        }
        found.extend(peers::compare(host, comparison, inhabitants)?);
        found.extend(manager::with_one_connection(|| {
            neighbours::compare(host, comparison, inhabitants)
        })?);
        found.extend(jobs::compare(host, comparison, &scheduled_jobs(host)?)?);
        found.extend(comparison.commands());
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
