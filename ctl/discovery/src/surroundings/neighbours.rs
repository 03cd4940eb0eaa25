// SPDX-License-Identifier: GPL-2.0
//! Refuses data that would arrive at a path which a running service of the destination uses.

use crate::claim::Sign;
use crate::host::existing;
use crate::host::Host;
use crate::layout::classify;
use crate::layout::Class;
use crate::processes::Processes;
use crate::service::Catalog;
use crate::service::Service;
use crate::service::PROPERTIES;
use crate::surroundings::Comparison;
use crate::surroundings::Inhabitants;
use pmig_core::obstacle::surroundings::DATA_EXPOSED;
use pmig_host::found::Found;
use pmig_host::process::ProcessFacts;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_runtime::systemd::manager;
use pmig_runtime::systemd::service;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

/// Returns the system services that have a process.
pub(super) fn running() -> io::Result<BTreeSet<String>> {
    let mut processes = ProcessFacts::all()?;
    processes.retain(|process| process.cgroup.starts_with("/system.slice/"));
    let cgroups = processes.iter().map(|process| &*process.cgroup);
    Ok(cgroups
        .filter_map(service::name_of)
        .map(Into::into)
        .collect())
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
                let object = format!("{item} ({} uses {path})", neighbour.unit);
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
    let units = Vec::from_iter(inhabitants.services.iter().filter(is_stranger));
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
            properties: manager::properties(Some(unit), PROPERTIES)?,
            processes: own.filter(|own| own.unit.as_ref() == Some(unit)).collect(),
        };
        found.extend(exposed(host, &catalog, &neighbour, &items)?);
    }
    Ok(found)
}
