// SPDX-License-Identifier: GPL-2.0
//! Leaves a host as it was before a temporary drain sent it a workload, once that is home again.

use crate::records::Residence;
use crate::records::Rival;
use crate::records::Switchover;
use crate::records::Workloads;
use pmig_host::set_aside::Entry;
use pmig_host::view;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::Role;
use pmig_runtime::lifecycle::ownership;
use pmig_runtime::systemd::fence;
use std::io;
use std::path::PathBuf;

impl Workloads {
    /// Returns the data that a visitor has brought, and that `found` lacks: it may have closed the files that showed it to be its own.
    pub fn missed_by(&self, found: &Workload) -> io::Result<Vec<PathBuf>> {
        let (known, mut missed) = (self.residence(&found.name)?, Vec::new());
        let brought = known
            .brought
            .iter()
            .filter(|_| known.absence.is_none() && known.home_of(found).is_some());
        for item in brought.map(|placement| &placement.item) {
            let is_settled = found.items.iter().any(|other| other.covers(&item.path))
                || found.left.iter().any(|left| item.path.starts_with(left));
            if item.treatment == Treatment::Moved
                && !is_settled
                && view::on_host(&item.path).try_exists()?
            {
                missed.push(item.path.clone());
            }
        }
        Ok(missed)
    }

    /// Returns the name of each visitor that has left something here, and where it went.
    pub fn visits(&self) -> io::Result<Vec<(String, Rival)>> {
        let visited = self
            .residences()?
            .into_iter()
            .filter(|known| known.visitor_of.is_some());
        Ok(visited
            .filter_map(|known| Some((known.workload.name.clone(), known.successor()?)))
            .collect())
    }

    /// Ends those of the [`Self::visits`] whose homes have confirmed that they have the data, and have been sent the logs.
    pub fn end_visits(&self, visits: &[(String, Rival)]) -> io::Result<()> {
        let (mut result, mut units) = (Ok(()), Vec::new());
        for (name, next) in visits {
            let ended = self.locked(|| self.end_visit(name, next));
            result = result.and(ended.map(|unit| units.extend(unit)));
        }
        result = result.and(units.iter().try_for_each(|unit| fence::refresh(unit)));
        for entry in self.store().entries()? {
            if entry.time == 0 && visits.iter().any(|(name, _)| *name == entry.owner) {
                result = result.and(self.store().remove(&entry));
            }
        }
        result
    }

    /// Returns the service that systemd has to read again.
    fn end_visit(&self, name: &str, next: &Rival) -> io::Result<Option<String>> {
        let mut known = self.residence(name)?;
        // The engine must not stop under a container that arrives.
        let blocks = |open: &Switchover| {
            open.workload.name == name
                || (open.role == Role::Destination && name.starts_with("container:"))
        };
        let is_migrating = self.switchovers()?.iter().any(blocks);
        if is_migrating || known.visitor_of.is_none() || known.successor().as_ref() != Some(next) {
            return Ok(None);
        }
        self.close_logs(name)?;
        if known.was_fenced {
            (known.visitor_of, known.workload.returns_to) = (None, None);
            return self.save_residence(&known).map(|()| None);
        }
        // Without its fence, a unit that the arrival has enabled would start at the next boot.
        for (unit, _) in known.toggled.iter().filter(|(_, was_enabled)| !was_enabled) {
            if fence::is_enabled(unit)? == Some(true) {
                return Err(io::Error::other(format!(
                    "{unit} stays fenced until you disable it"
                )));
            }
        }
        if !known.toggled.is_empty() {
            fence::sync_enabling(name)?;
        }
        for entry in self.store().entries()? {
            // An engine's adapter sets files aside without a lineage.
            let is_of_visit = match &entry.lineage {
                Some(lineage) => *lineage == next.lineage,
                None => known
                    .absence
                    .as_ref()
                    .is_some_and(|absence| entry.time >= absence.time),
            };
            if known.unclaimed.contains(&entry.id) {
                // Home does not have it.
                self.save_entry(&Entry {
                    is_held: true,
                    lineage: None,
                    ..entry
                })?;
                continue;
            }
            let is_unique = entry.is_held || ownership::has_last_lines(&entry);
            if entry.owner == name && is_of_visit && !is_unique {
                self.save_entry(&Entry {
                    time: 0,
                    lineage: None,
                    ..entry
                })?;
            }
        }
        // It stays a visit until the fences are gone.
        let mut ended = Residence {
            workload: Workload {
                name: name.to_owned(),
                unit: known.workload.unit,
                triggers: known.workload.triggers,
                ..Workload::default()
            },
            brought: known.brought,
            visitor_of: known.visitor_of,
            trail: Some(next.clone()),
            ..Residence::default()
        };
        self.save_residence(&ended)?;
        self.reset_fence(&ended.workload)?;
        ownership::end_visit(name)?;
        ended.visitor_of = None;
        self.save_residence(&ended)?;
        Ok(self.live_unit(&ended.workload).map(str::to_owned))
    }
}
