// SPDX-License-Identifier: GPL-2.0
//! An administrator's decisions about workloads whose owner is lost.

use crate::disk;
use crate::placement::Placement;
use crate::records::random_id;
use crate::records::Absence;
use crate::records::Outcome;
use crate::records::Residence;
use crate::records::Workloads;
use pmig_host::set_aside::Entry;
use pmig_host::workload::Workload;
use pmig_proto::Role;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use std::io;

impl Workloads {
    /// Returns the services that have left this host and cannot start here, by name.
    pub fn fenced(&self) -> io::Result<Vec<(String, Absence)>> {
        let residences = self.residences()?.into_iter();
        let mut fenced: Vec<_> = residences
            .filter_map(|residence| residence.workload.unit.zip(residence.absence))
            .collect();
        fenced.sort_by(|first, second| first.0.cmp(&second.0));
        Ok(fenced)
    }

    /// Fails if a switchover may need `entry`.
    pub fn require_unused(&self, entry: &Entry) -> io::Result<()> {
        let mut placements = self
            .switchovers()?
            .into_iter()
            .flat_map(|switchover| switchover.placements);
        match placements.any(|placement| {
            placement.copy.id == entry.id
                || placement.displaced.is_some_and(|own| own.id == entry.id)
        }) {
            true => Err(io::Error::other(format!(
                "a migration of {} needs {}: see `pmigctl status`",
                entry.owner, entry.id
            ))),
            false => Ok(()),
        }
    }

    /// Puts back all the data that the workload `name` left here, or none, and lets it start.
    pub fn take_back(&self, name: &str) -> io::Result<Absence> {
        self.locked(|| {
            self.require_settled(name)?;
            let Residence { workload, absence, left, .. } = self.residence(name)?;
            let absence = absence.ok_or_else(|| io::Error::other(format!("{name} has not left this host")))?;
            let (entries, mut placements) = (self.store().entries()?, Vec::new());
            for placement in left {
                let is_whole = entries.iter().any(|entry| entry.id == placement.copy.id && !entry.is_partial);
                if !is_whole || !disk::exists(&placement.copy.content())? {
                    return Err(io::Error::other(format!(
                        "this host has no whole copy of {} any more: restore a backup, and use --forget",
                        placement.item.path.display()
                    )));
                }
                placements.push(Placement { displaced: None, is_installed: false, ..placement });
            }
            // If the lost host returns, its copy is another workload, and overwrites nothing of this one.
            let (migration, role) = (random_id()?, Role::Destination);
            let workload = Workload { lineage: migration.to_string(), ..workload };
            let mut switchover = self.begin(migration, role, &workload, &absence.host, placements)?;
            let held = switchover.placements.iter().try_for_each(|placement| self.save_entry(&placement.copy));
            let installed = held.and_then(|()| self.install(&mut switchover));
            self.decide(migration, role, if installed.is_ok() { Outcome::Committed } else { Outcome::Aborted })?;
            self.finish_locked(migration, role)?;
            installed?;
            self.live_unit(&workload).map_or(Ok(()), fence::refresh)?;
            Ok(absence)
        })
    }

    /// Drops the fence and the claims of the workload `name`, so that a new one can start. No data moves.
    pub fn forget(&self, name: &str) -> io::Result<()> {
        self.locked(|| {
            self.require_settled(name)?;
            let known = self.residence(name)?.workload;
            // A fence outlives a state directory that is lost.
            let is_fenced = Fence::new(&self.fences, name)
                .map_or(Ok(None), |fence| fence.state())?
                .is_some();
            if known.name.is_empty() && !is_fenced {
                return Err(io::Error::other(format!(
                    "this host has no record of {name}"
                )));
            }
            let unit = known.unit.or_else(|| is_fenced.then(|| name.to_owned()));
            let workload = Workload {
                name: name.to_owned(),
                unit,
                ..Workload::default()
            };
            self.with_fence(&workload, Fence::remove)?;
            self.save_residence(&Residence {
                workload: workload.clone(),
                ..Residence::default()
            })?;
            self.live_unit(&workload).map_or(Ok(()), fence::refresh)
        })
    }
}
