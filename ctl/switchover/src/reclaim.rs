// SPDX-License-Identifier: GPL-2.0
//! An administrator's decisions about workloads whose owner is lost.

use crate::disk;
use crate::placement::Placement;
use crate::records::random_id;
use crate::records::Absence;
use crate::records::Outcome;
use crate::records::Residence;
use crate::records::Rival;
use crate::records::Workloads;
use crate::usage;
use pmig_host::set_aside::Entry;
use pmig_host::workload::Workload;
use pmig_proto::Role;
use pmig_runtime::lifecycle::ownership;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use std::io;

impl Workloads {
    /// Returns the services that have left this host and cannot start here, by name.
    pub fn fenced(&self) -> io::Result<Vec<(String, Absence)>> {
        let residences = self.residences()?.into_iter();
        let mut fenced: Vec<_> = residences
            .filter_map(|residence| {
                residence
                    .workload
                    .unit
                    .zip(residence.absence.or(residence.suspension))
            })
            .collect();
        fenced.sort_by(|first, second| first.0.cmp(&second.0));
        fenced.dedup_by(|first, second| first.0 == second.0);
        Ok(fenced)
    }

    /// Returns what this host had at the paths of the workload `name` when that arrived, except for empty directories.
    pub fn displaced_by(&self, name: &str) -> io::Result<Vec<Entry>> {
        let (brought, mut entries) = (self.residence(name)?.brought, Vec::new());
        for own in brought
            .into_iter()
            .filter_map(|placement| placement.displaced)
        {
            if disk::exists(&own.path)? && own.path.read_dir()?.next().is_some() {
                entries.push(own);
            }
        }
        Ok(entries)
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

    /// Fails if the workload would start without data that has left with another member of its group.
    fn require_shared_data(&self, own: &Residence) -> io::Result<()> {
        let needs = |user: &Residence, holder: &Residence| {
            user.workload.items.iter().any(|item| {
                holder
                    .left
                    .iter()
                    .any(|left| usage::overlap(item, &left.item))
                    || holder.managed.iter().any(|entry| entry.origin == item.path)
            })
        };
        for member in &own.workload.group {
            let other = self.residence(&member.name)?;
            // If each needs the other, one has to be the first.
            if needs(own, &other) && !needs(&other, own) {
                return Err(io::Error::other(format!(
                    "{} shares data with {}: take that back first",
                    own.workload.name, member.name
                )));
            }
        }
        Ok(())
    }

    fn require_whole<'a>(&self, copies: impl Iterator<Item = &'a Entry>) -> io::Result<()> {
        let entries = self.store().entries()?;
        for copy in copies {
            let is_whole = entries
                .iter()
                .any(|entry| entry.id == copy.id && !entry.is_partial);
            if !is_whole || !disk::exists(&copy.content())? {
                return Err(io::Error::other(format!(
                    "this host has no whole copy of {} any more: restore a backup, and use --forget",
                    copy.origin.display()
                )));
            }
        }
        Ok(())
    }

    /// Puts back the data that the workload `name` left here, if all of it is whole, and lets it start.
    pub fn take_back(&self, name: &str) -> io::Result<Absence> {
        self.locked(|| {
            self.require_settled(name)?;
            let mut known = self.residence(name)?;
            let Residence {
                workload,
                absence,
                left,
                ..
            } = known.clone();
            let absence = absence.ok_or_else(|| {
                io::Error::other(match &known.suspension {
                    Some(_) => format!("{name} has left its data in place: use --forget"),
                    None if name.starts_with("container:") && !name.contains('/') => {
                        format!("{name} lacks its engine: write container:ENGINE/NAME")
                    }
                    None => format!("{name} has not left this host"),
                })
            })?;
            if ownership::has_second_copy(name)? {
                return Err(io::Error::other(format!(
                    "{name} runs here again: remove that container first"
                )));
            }
            self.require_shared_data(&known)?;
            self.require_whole(
                left.iter()
                    .map(|placement| &placement.copy)
                    .chain(&known.managed),
            )?;
            while let Some(entry) = known.managed.pop() {
                ownership::put_back(&self.store(), &entry)?;
                self.save_residence(&known)?;
            }
            let placements = Vec::from_iter(left.into_iter().map(|placement| Placement {
                displaced: None,
                is_installed: false,
                ..placement
            }));
            // If the lost host returns, its copy is another workload, and overwrites nothing of this one.
            let (migration, role) = (random_id()?, Role::Destination);
            let workload = Workload {
                lineage: migration.to_string(),
                returns_to: None,
                ..workload
            };
            let mut switchover = self.begin(
                migration,
                role,
                &workload,
                absence.host.as_str().into(),
                placements,
            )?;
            let held = switchover
                .placements
                .iter()
                .try_for_each(|placement| self.save_entry(&placement.copy));
            let installed = held.and_then(|()| self.install(&mut switchover));
            self.decide(
                migration,
                role,
                if installed.is_ok() {
                    Outcome::Committed
                } else {
                    Outcome::Aborted
                },
            )?;
            self.finish_locked(migration, role)?;
            installed?;
            ownership::remove_fence(name)?;
            self.live_unit(&workload).map_or(Ok(()), fence::refresh)?;
            Ok(absence)
        })
    }

    /// Drops the fence and the claims of the workload `name`, so that a new one can start, with empty data directories.
    pub fn forget(&self, name: &str) -> io::Result<()> {
        self.locked(|| {
            self.require_settled(name)?;
            let residence = self.residence(name)?;
            self.remove_baseline(name)?;
            let held_name = ownership::remove_fence(name)?;
            let known = residence.workload.clone();
            if residence.suspension.is_some() {
                self.end_suspension(residence)?;
                return self.live_unit(&known).map_or(Ok(()), fence::refresh);
            }
            // Parents first.
            residence
                .left
                .iter()
                .rev()
                .try_for_each(Placement::create_empty)?;
            self.close_logs(name)?;
            let rival = residence
                .absence
                .map(|absence| Rival::at(&absence, &known.lineage));
            // A fence outlives a state directory that is lost.
            let is_fenced = Fence::new(&self.fences, name)
                .map_or(Ok(None), |fence| fence.state())?
                .is_some();
            if known.name.is_empty() && !is_fenced && !held_name {
                return Err(io::Error::other(format!(
                    "this host has no record of {name}"
                )));
            }
            let unit = known.unit.or_else(|| is_fenced.then(|| name.to_owned()));
            let workload = Workload {
                name: name.to_owned(),
                unit,
                triggers: known.triggers,
                lineage: match rival {
                    Some(_) => random_id()?.to_string(),
                    None => String::new(),
                },
                ..Workload::default()
            };
            self.save_residence(&Residence {
                workload: workload.clone(),
                is_forgotten: rival.is_some(),
                rival,
                is_origin: true,
                ..Residence::default()
            })?;
            self.reset_fence(&workload)?;
            self.live_unit(&workload).map_or(Ok(()), fence::refresh)
        })
    }
}
