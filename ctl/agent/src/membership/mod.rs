// SPDX-License-Identifier: GPL-2.0
//! Finds the services and containers that belong together.
//!
//! A workload joins a member if the two are connected, share written data or a service address, or are in one pod or Compose
//! project; if the member requires it; or if it is bound to the member. The host's infrastructure, jobs and logins never join.

pub mod candidates;
mod endpoints;
pub(crate) mod shared_data;

use crate::config::Config;
use crate::membership::candidates::Candidate;
use crate::membership::endpoints::Endpoints;
use pmig_discovery::Overrides;
use pmig_host::addresses;
use pmig_host::process::cgroup_of;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree;
use pmig_host::unit_name;
use pmig_proto::Target;
use pmig_runtime::adapters::RUNTIMES;
use pmig_runtime::compose;
use pmig_runtime::container::image::Container;
use pmig_runtime::lifecycle;
use pmig_runtime::podman::pod;
use pmig_runtime::runtime::Supervised;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::service;
use pmig_runtime::targets;
use std::io;
use std::net::IpAddr;

/// A service or container of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Linked {
    /// Its name as a workload.
    pub name: String,
    /// Its unit, or the init process of a container.
    pub target: Target,
    /// Its first process.
    pub pid: u32,
    /// The cgroup in or below which its processes are.
    pub cgroup: String,
    /// Why it was added, such as `it is connected to nginx.service`; `None` if it was named.
    pub reason: Option<String>,
    /// See [`pod::inits`].
    pub pod: Vec<u32>,
}

/// Returns the services and root's containers among `targets`, and then those that belong to them.
/// Without a `config`, only the other containers of a pod do.
pub fn belonging_to(targets: &[Target], config: Option<&Config>) -> io::Result<Vec<Linked>> {
    let mut search = Search::default();
    for target in targets {
        search.add(target, None)?;
    }
    if let Some(config) = config {
        search.extend(config, &[], &|name| config.data(name))?;
    }
    Ok(search.into_members())
}

/// Returns whether a process of `member` waits for clients, on any port or socket file.
pub fn has_listener(member: &Target) -> io::Result<bool> {
    let pids = process_tree::below(&targets::roots(&targets::try_settled(member)?)?)?;
    Ok(endpoints::Tables::default()
        .endpoints_of(&pids)?
        .has_listener)
}

/// The members that have been found so far.
#[derive(Default)]
pub(crate) struct Search(Vec<(Linked, Option<Container>)>);

impl Search {
    pub(crate) fn into_members(self) -> Vec<Linked> {
        self.0.into_iter().map(|(member, _)| member).collect()
    }

    fn has(&self, cgroup: &str) -> bool {
        self.0.iter().any(|(member, _)| member.cgroup == cgroup)
    }

    /// Adds `target` with the rest of its pod. Returns `false` unless it is a whole service or a container of root.
    pub(crate) fn add(&mut self, target: &Target, reason: Option<String>) -> io::Result<bool> {
        let roots = match target {
            Target::Session(_) => return Ok(false),
            Target::Unit(_) => targets::roots(&targets::try_settled(target)?)?,
            _ => targets::roots(target)?,
        };
        let cgroup = roots.first().map(|pid| cgroup_of(*pid)).transpose()?;
        // A user's service is no candidate, since he could stall each search. It is a member only if it is named.
        let Some(cgroup) = cgroup.as_deref().and_then(|cgroup| {
            candidates::workload_cgroup(cgroup).or_else(|| Some(unit_name::user_service(cgroup)?.1))
        }) else {
            return Ok(false);
        };
        if self.has(cgroup) {
            return Ok(true);
        }
        // Most jobs that run within a service end the search here, before systemd or an engine is asked.
        if let Target::Process(pid) = target {
            let parent = process_tree::parent(*pid)
                .map(ProcessFacts::read)
                .transpose()?
                .flatten();
            if parent.is_some_and(|parent| parent.cgroup == cgroup && !parent.is_keeper()) {
                return Ok(false);
            }
        }
        let (pids, mut found) = (process_tree::below(&roots)?, Supervised::default());
        for runtime in RUNTIMES {
            runtime
                .survey(&pids, &mut found)
                .map_err(io::Error::other)?;
        }
        let (name, target, pod) = match (&found.container, &found.services[..]) {
            (Some(Container { image, .. }), _)
                if image.engine.user().is_none() && !cgroup.ends_with(".service") =>
            {
                (
                    lifecycle::data::workload_name(image),
                    Target::Process(pids[0]),
                    if image.siblings.is_empty() {
                        Vec::new()
                    } else {
                        pod::inits(pids[0])?
                    },
                )
            }
            // One that belongs to a member joins even while it starts, so that its refusal holds the group back.
            (None, [service]) if !service.is_parted || reason.is_some() => (
                service.name.clone(),
                Target::Unit(service.name.clone()),
                Vec::new(),
            ),
            // So does one that had no main process yet.
            (None, []) if reason.is_some() => match target {
                Target::Unit(unit)
                    if service::awaits_main_process(unit)?
                        || !service::among(&process_tree::below(&targets::roots(target)?)?)?
                            .is_empty() =>
                {
                    (unit.clone(), target.clone(), Vec::new())
                }
                _ => return Ok(false),
            },
            _ => return Ok(false),
        };
        let is_parted = found.services.iter().any(|service| service.is_parted);
        let reason = reason.map(|reason| match is_parted && found.container.is_none() {
            true => format!("{reason}, but it is starting, stopping or partly outside its unit"),
            false => reason,
        });
        let in_pod = format!("it is in the pod of {name}");
        let member = Linked {
            name,
            target,
            pid: pids[0],
            cgroup: cgroup.to_owned(),
            reason,
            pod: pod.clone(),
        };
        self.0.push((member, found.container));
        for init in pod {
            self.add(&Target::Process(init), Some(in_pod.clone()))?;
        }
        Ok(true)
    }

    /// Adds all that belongs to the members. The addresses `moving` go with the first.
    pub(crate) fn extend(
        &mut self,
        config: &Config,
        moving: &[IpAddr],
        overrides: &dyn Fn(&str) -> Overrides,
    ) -> io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let candidates = candidates::all()?;
        let is_complete = |search: &Self| {
            candidates
                .iter()
                .all(|candidate| search.has(&candidate.cgroup))
        };
        if is_complete(self) {
            return Ok(());
        }
        let endpoints = self.endpoints(&candidates, config, moving)?;
        let mut next = 0;
        while let Some((member, container)) = self.0.get(next).filter(|_| !is_complete(self)) {
            next += 1;
            // Infrastructure that was named does not take its clients along.
            let Some(index) = candidates
                .iter()
                .position(|candidate| candidate.cgroup == member.cgroup)
            else {
                continue;
            };
            let mut links = declared_links(member)?;
            for (candidate, other) in candidates.iter().zip(&endpoints) {
                links.extend(
                    endpoints[index]
                        .link(other, &member.name)
                        .map(|reason| (candidate.pids[0], reason)),
                );
            }
            links.extend(data_links(
                member,
                container.as_ref(),
                overrides(&member.name),
            )?);
            for (pid, reason) in links {
                let holder = candidates
                    .iter()
                    .find(|candidate| candidate.pids.contains(&pid));
                if let Some(candidate) = holder.filter(|candidate| !self.has(&candidate.cgroup)) {
                    self.add(&candidate.target, Some(reason))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the endpoints of each candidate. Of its addresses, only service addresses are kept.
    fn endpoints(
        &self,
        candidates: &[Candidate],
        config: &Config,
        moving: &[IpAddr],
    ) -> io::Result<Vec<Endpoints>> {
        let mut assigned = vec![(vec![self.0[0].0.pid], moving)];
        for (bearer, addresses) in config.addresses() {
            assigned.push((targets::roots(bearer)?, addresses));
        }
        let secondary = addresses::all()?
            .into_iter()
            .filter(|address| address.is_secondary);
        let mut of_services: Vec<IpAddr> = secondary.map(|secondary| secondary.address).collect();
        of_services.extend(assigned.iter().flat_map(|(_, addresses)| *addresses));
        let mut tables = endpoints::Tables::default();
        let read = |candidate: &Candidate| {
            let mut endpoints = tables.endpoints_of(&candidate.pids)?;
            endpoints
                .addresses
                .retain(|address| of_services.contains(address));
            for (pids, addresses) in &assigned {
                if pids.iter().any(|pid| candidate.pids.contains(pid)) {
                    endpoints.addresses.extend(*addresses);
                }
            }
            Ok(endpoints)
        };
        candidates.iter().map(read).collect()
    }
}

/// Returns processes that systemd or Compose joins to `member`, each with the reason.
fn declared_links(
    Linked {
        name, target, pid, ..
    }: &Linked,
) -> io::Result<Vec<(u32, String)>> {
    let mut links = Vec::new();
    if let Target::Unit(unit) = target {
        const DEPENDENCIES: &str = "Requires,Requisite,BindsTo,BoundBy";
        let found = properties(Some(unit), DEPENDENCIES)?;
        for dependency in DEPENDENCIES.split(',') {
            let reason = match dependency {
                "BoundBy" => format!("it is bound to {name}"),
                _ => format!("{name} requires it"),
            };
            for other in word(&found, dependency)
                .split(' ')
                .filter(|other| other.ends_with(".service"))
            {
                let pids = targets::roots(&Target::Unit(other.to_owned()))?;
                links.extend(pids.first().map(|pid| (*pid, reason.clone())));
            }
        }
    } else if let Some(project) = compose::project_of(*pid)? {
        let reason = format!("it is in the Compose project {project}");
        links.extend(
            compose::members(&project)?
                .into_iter()
                .map(|init| (init, reason.clone())),
        );
    }
    Ok(links)
}

/// Returns processes that would put the data of `member` in doubt by staying, each with the reason.
fn data_links(
    Linked {
        name, target, pid, ..
    }: &Linked,
    container: Option<&Container>,
    mut overrides: Overrides,
) -> io::Result<Vec<(u32, String)>> {
    overrides.skips_digests = true;
    let pids = process_tree::below(&targets::roots(target)?)?;
    let discovery = match container
        .map(|container| lifecycle::data::candidates(container, *pid, true))
        .transpose()?
    {
        None => pmig_discovery::of_service(name, &pids, &overrides)?,
        Some(Some((items, _))) if !items.is_empty() => {
            pmig_discovery::of_container(name, &pids, items, &overrides)?
        }
        Some(_) => return Ok(Vec::new()),
    };
    let sharers = discovery.sharers.into_iter();
    Ok(sharers
        .map(|(pid, path)| (pid, format!("it shares {} with {name}", path.display())))
        .collect())
}
