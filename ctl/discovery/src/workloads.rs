// SPDX-License-Identifier: GPL-2.0
//! Applies the rules to facts that have been gathered.

use crate::changes::Changes;
use crate::claim::Claim;
use crate::claim::Sign;
use crate::discovered::Discovery;
use crate::discovered::Overrides;
use crate::doubt::Rival;
use crate::evidence::Evidence;
use crate::evidence::Hints;
use crate::host::Host;
use crate::items::Facts;
use crate::late_writes::LateWrites;
use crate::late_writes::Search;
use crate::layout::classify;
use crate::layout::Class;
use crate::processes::Processes;
use crate::service::Catalog;
use crate::service::Service;
use crate::surroundings::References;
use crate::unclaimed;
use pmig_core::obstacle::source::INODE_KEYED;
use pmig_host::found::Found;
use pmig_host::process::own_pid_of;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_runtime::systemd::manager::Properties;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

/// `query` returns the properties of a unit.
pub(crate) fn service(
    host: &Host,
    processes: &Processes,
    unit: &str,
    query: impl Fn(&str) -> io::Result<Properties>,
    overrides: &Overrides,
) -> io::Result<Discovery> {
    let catalog = Catalog::load(host)?;
    let service = Service {
        unit,
        properties: query(unit)?,
        processes: processes.own.iter().collect(),
    };
    let findings = service.claims_and_logs(host, &catalog)?;
    let claims = findings.claims.clone();
    let related = processes
        .staying
        .iter()
        .filter(|process| service.is_related(process, &catalog));
    let mut rivals = Vec::new();
    for unit in related
        .filter_map(|process| process.unit.as_deref())
        .collect::<BTreeSet<_>>()
    {
        let members = processes
            .staying
            .iter()
            .filter(|process| process.unit.as_deref() == Some(unit));
        let rival = Service {
            unit,
            properties: query(unit)?,
            processes: members.collect(),
        };
        let claims = rival.claims(host, &catalog)?.claims;
        rivals.push(Rival { unit, claims });
    }
    let facts = Facts {
        host,
        processes,
        rivals: &rivals,
    };
    let mut discovery = facts.settle(claims.clone(), overrides)?;
    if !overrides.skips_digests {
        let references = References::of(host, &catalog, &service, &findings)?;
        let mut evidence = Evidence::new(
            host,
            &catalog.lists,
            &service,
            &processes.staying,
            references.has_own_code,
        )?;
        let declared = catalog
            .declarations
            .iter()
            .filter(|entry| entry.covers(unit));
        evidence.hints = Hints {
            scripted: references.scripted.clone(),
            unused: declared.flat_map(|entry| entry.unused.clone()).collect(),
            of_rivals: Vec::new(),
            visits_since: overrides.visits_since,
        };
        let of_rivals = rivals.iter().flat_map(|rival| &rival.claims);
        let of_rivals = of_rivals.map(|claim| claim.item.path.clone());
        evidence.hints.of_rivals = of_rivals.filter(|path| !evidence.names(path)).collect();
        let paths = discovery.workload.items.iter().map(|item| &item.path);
        let known = Vec::from_iter(
            paths
                .chain(&discovery.workload.left)
                .chain(&overrides.claimed_by_group)
                .map(PathBuf::as_path),
        );
        let changes = overrides.watches.then(|| Changes::watch(host));
        let changes = changes.transpose()?;
        let unclaimed = unclaimed::of_service(host, &evidence, &known, &|_| true)?;
        let hints = evidence.hints.clone();
        let mut decided = Vec::from_iter(known.into_iter().map(PathBuf::from));
        if !unclaimed.claims.is_empty() {
            discovery = facts.settle([claims, unclaimed.claims].concat(), overrides)?;
        }
        decided.extend(
            discovery
                .workload
                .items
                .iter()
                .map(|item| item.path.clone()),
        );
        discovery.late_writes = changes.map(|changes| {
            let search = Search {
                changes,
                lists: catalog.lists,
                unit: unit.into(),
                properties: service.properties,
                staying: processes.staying.clone(),
                has_own_code: references.has_own_code,
                hints,
                compared: unclaimed.files.clone(),
            };
            LateWrites::new(search, decided)
        });
        discovery.found.extend(unclaimed.risks);
        discovery.references = references;
        discovery.references.files = unclaimed.files;
    }
    discovery.workload.name = unit.into();
    discovery.workload.unit = Some(unit.into());
    discovery.workload.packages = findings.packages;
    discovery.workload.logs = findings.logs;
    for entry in catalog
        .declarations
        .iter()
        .filter(|entry| entry.covers(unit))
    {
        discovery.workload.rewrites_pid_file |= entry.rewrites_pid_file;
        for path in &entry.inode_keyed {
            discovery
                .found
                .extend(host.lstat(path)?.map(|_| Found::at(&INODE_KEYED, path, "")));
        }
    }
    discovery.workload.pid_file = pid_file(host, &discovery.workload.items, processes)?;
    Ok(discovery)
}

/// Returns a file at the top of a data directory that has the PID of one of the service's processes.
fn pid_file(host: &Host, items: &[DataItem], processes: &Processes) -> io::Result<Option<PathBuf>> {
    for item in items
        .iter()
        .filter(|item| item.treatment == Treatment::Moved && !item.is_file)
    {
        for path in host.children(&item.path)? {
            if path.extension().is_none_or(|extension| extension != "pid") {
                continue;
            }
            let pid = host
                .text(&path)?
                .lines()
                .next()
                .and_then(|line| line.trim().parse::<u32>().ok());
            for process in &processes.own {
                if pid == Some(own_pid_of(process.pid)?) {
                    return Ok(Some(path));
                }
            }
        }
    }
    Ok(None)
}

pub(crate) fn container(
    host: &Host,
    processes: &Processes,
    name: &str,
    candidates: Vec<DataItem>,
    overrides: &Overrides,
) -> io::Result<Discovery> {
    let mut claims = Vec::new();
    let references = References::of_container(candidates.iter().map(|item| item.path.clone()));
    for mut item in candidates {
        let is_managed = item.treatment == Treatment::Managed;
        let is_left = overrides.excluded.contains(&item.path);
        if is_managed && is_left {
            return Err(io::Error::other(format!(
                "the {} cannot be left behind",
                item.reason
            )));
        }
        match host.resolve(&item.path)? {
            Some(target) if is_managed => item.path = target.path,
            Some(target) if !matches!(classify(&target.path), Class::Host | Class::Parent) => {
                claims.extend(Claim::links(&target));
                item.path = target.path;
            }
            None if is_managed => {}
            // The hosts compare it, unless it is the operating system's.
            _ => continue,
        }
        claims.push(Claim {
            sign: Sign::Declared,
            item,
        });
    }
    let mut discovery = Facts {
        host,
        processes,
        rivals: &[],
    }
    .settle(claims, overrides)?;
    discovery.workload.name = name.into();
    discovery.references = references;
    Ok(discovery)
}
