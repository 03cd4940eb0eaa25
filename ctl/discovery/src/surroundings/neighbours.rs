// SPDX-License-Identifier: GPL-2.0
//! Refuses data that would arrive at a path which a service of the destination uses, now or after its next boot.

use crate::claim::Sign;
use crate::host::existing;
use crate::host::Host;
use crate::layout::classify;
use crate::layout::name_of;
use crate::layout::Class;
use crate::processes::Processes;
use crate::service::Catalog;
use crate::service::Service;
use crate::service::PROPERTIES;
use crate::surroundings::comparison::Comparison;
use crate::surroundings::comparison::Inhabitants;
use pmig_core::obstacle::surroundings::DATA_EXPOSED;
use pmig_host::found::Found;
use pmig_host::process;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::service;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Where the administrator and the generators enable units.
const UNIT_DIRECTORIES: [&str; 3] = [
    "/etc/systemd/system",
    "/run/systemd/generator",
    "/run/systemd/generator.late",
];

/// Returns the system services that have a process.
pub(super) fn running() -> io::Result<BTreeSet<String>> {
    let all = process::in_cgroups(|cgroup| cgroup.starts_with("/system.slice/"))?;
    let names = all
        .iter()
        .filter_map(|(_, cgroup)| service::name_of(cgroup));
    Ok(names.map(String::from).collect())
}

/// Returns the services that another unit is made to pull in.
pub(super) fn enabled(host: &Host) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for directory in UNIT_DIRECTORIES {
        for links in host.children(Path::new(directory))? {
            if name_of(&links).ends_with(".wants") {
                names.extend(
                    host.children(&links)?
                        .iter()
                        .map(|link| name_of(link).to_owned()),
                );
            }
        }
    }
    names.retain(|name| name.ends_with(".service") && !name.ends_with("@.service"));
    Ok(names)
}

/// Returns whether the arrival of `item` leaves its path as it is.
fn is_here(host: &Host, item: &DataItem) -> io::Result<bool> {
    if item.treatment != Treatment::Copied || item.digest.is_none() {
        return Ok(false);
    }
    let excluded = [&item.excluded[..], &[PathBuf::from(HOLDER)]].concat();
    let digest = pmig_replica::digest(&host.reach(&item.path), &excluded);
    Ok(existing(digest, &item.path)?.flatten() == item.digest)
}

/// Refuses each of `items` that `neighbour` would use.
pub(super) fn exposed(
    host: &Host,
    catalog: &Catalog,
    neighbour: &Service<'_>,
    items: &[&DataItem],
) -> io::Result<Vec<Found>> {
    let findings = neighbour.claims(host, catalog)?;
    // Web servers share an account, and so its home.
    let claims = findings
        .claims
        .iter()
        .filter(|own| own.sign != Sign::Account);
    // A path that it names need not exist yet.
    let paths = claims.map(|own| &own.item.path).chain(&findings.mentioned);
    let paths = BTreeSet::from_iter(paths.filter(|path| classify(path) == Class::Data));
    let mut found = Vec::new();
    for item in items {
        let inner = paths.iter().rfind(|path| item.covers(path));
        let outer = paths.iter().rfind(|path| item.path.starts_with(path));
        match inner.or(outer) {
            Some(path) if !is_here(host, item)? => {
                let (item, path) = (item.path.display(), path.display());
                let when = match neighbour.processes[..] {
                    [] => " from the next boot on",
                    _ => "",
                };
                let object = format!("{item} ({} uses {path}{when})", neighbour.unit);
                found.push(Found::new(&DATA_EXPOSED, object));
            }
            _ => {}
        }
    }
    Ok(found)
}

pub(super) fn compare(
    host: &Host,
    comparison: Comparison<'_>,
    inhabitants: &Inhabitants,
) -> io::Result<Vec<Found>> {
    // Data in doubt never moves.
    let is_placed = |item: &&DataItem| item.treatment != Treatment::Managed && item.doubt.is_none();
    let items = Vec::from_iter(comparison.workload.items.iter().filter(is_placed));
    let is_stranger = |unit: &&String| {
        let former = comparison.former;
        !comparison.moves_along(unit) && former.is_none_or(|own| !own.neighbours.contains(*unit))
    };
    // One that the source starts too makes no difference: a spare has the source's packages. One that has left is fenced.
    let starts_only_here = |unit: &&String| {
        let mut others = [comparison.source].into_iter().chain(comparison.former);
        let mut absent = inhabitants.absent.iter();
        !others.any(|other| other.enabled.contains(*unit) || other.neighbours.contains(*unit))
            && !absent.any(|workload| workload.unit.as_ref() == Some(*unit))
    };
    let stopped = inhabitants.enabled.difference(&inhabitants.services);
    let units = inhabitants
        .services
        .iter()
        .chain(stopped.filter(starts_only_here));
    let units = Vec::from_iter(units.filter(is_stranger));
    let mut found = Vec::new();
    if items.is_empty() || units.is_empty() {
        return Ok(found);
    }
    let catalog = Catalog::load(host)?;
    let processes = Processes::gather(&[std::process::id()], None, &[], &host.mounts)?.staying;
    for unit in units {
        let own = processes.iter();
        let neighbour = Service {
            unit,
            properties: manager::properties(Some(unit), &format!("{PROPERTIES},LoadState,Type"))?,
            processes: own.filter(|own| own.unit.as_ref() == Some(unit)).collect(),
        };
        // Such as `postgresql.service`, which only stands for its clusters.
        let serves_nothing = neighbour.processes.is_empty()
            && (neighbour.setting("LoadState") != "loaded"
                || neighbour.has_packaged_unit() && neighbour.setting("Type") == "oneshot");
        if !serves_nothing {
            found.extend(exposed(host, &catalog, &neighbour, &items)?);
        }
    }
    Ok(found)
}
