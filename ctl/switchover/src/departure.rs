// SPDX-License-Identifier: GPL-2.0
//! The source's side, up to the outcome.

use crate::admission::finding;
use crate::admission::require_none;
use crate::disk;
use crate::placement::Placement;
use crate::records::held_entry;
use crate::records::random_id;
use crate::records::Handover;
use crate::records::Residence;
use crate::records::Rival;
use crate::records::Workloads;
use crate::settle::RollbackGuard;
use crate::usage;
use pmig_core::obstacle::source::DATA_IMMOVABLE;
use pmig_host::found::Found;
use pmig_host::set_aside::Entry;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_runtime::container::layer::is_layer;
use pmig_runtime::lifecycle::ownership;
use pmig_runtime::systemd::boot;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::Fenced;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::with_one_connection;
use pmig_runtime::systemd::manager::word;
use pmig_sys::procfs::mountinfo;
use pmig_sys::setns;
use std::io;

fn moved(workload: &Workload) -> impl Iterator<Item = &DataItem> {
    workload
        .items
        .iter()
        .filter(|item| item.treatment == Treatment::Moved && item.carrier.is_none())
}

impl Workloads {
    /// Adds what this host knows about a workload that runs here: whether it is enabled, where it returns to, and its lineage,
    /// unless it has one.
    pub fn identify(&self, workload: &mut Workload) -> io::Result<()> {
        if let Some(unit) = self.live_unit(workload) {
            // Nothing starts a transient unit again, and its name is free for the next job.
            if word(&properties(Some(unit), "Transient")?, "Transient") == "yes" {
                workload.unit = None;
            }
        }
        workload.is_enabled = self
            .live_unit(workload)
            .map(fence::is_enabled)
            .transpose()?
            .flatten();
        if let Some(unit) = self.live_unit(workload) {
            let (starts, arrived) = (
                with_one_connection(|| boot::starts(unit))?,
                self.residence(&workload.name)?,
            );
            // The link that stands in for what pulls it in at home must not enable it there.
            if starts
                && arrived.workload.starts_at_boot
                && arrived.workload.is_enabled != Some(true)
                && arrived.toggled.contains(&(unit.to_owned(), false))
            {
                workload.is_enabled = arrived.workload.is_enabled;
            }
            workload.starts_at_boot = starts;
        }
        if workload.lineage.is_empty() {
            workload.lineage = self.lineage(workload)?;
        }
        let arrived = self
            .resident(&workload.name)?
            .filter(|arrived| arrived.lineage == workload.lineage);
        if let Some(home) = arrived.and_then(|arrived| arrived.returns_to) {
            workload.returns_to = Some(home);
        }
        Ok(())
    }

    fn lineage(&self, workload: &Workload) -> io::Result<String> {
        self.locked(|| {
            let known = self.residence(&workload.name)?;
            // What runs under the name of an absent workload is another one.
            if known.absence.is_none()
                && !known.workload.lineage.is_empty()
                && !self.is_recreated(workload)?
            {
                return Ok(known.workload.lineage);
            }
            let lineage = random_id()?.to_string();
            let workload = Workload {
                lineage: lineage.clone(),
                items: Vec::new(),
                returns_to: None,
                ..workload.clone()
            };
            // Neither a recall nor `second_copies` knows the absent one from now on, so it becomes a rival.
            let awaited = known.absence.filter(|_| {
                known.workload.returns_to.is_some() || ownership::leaves_fence(&workload.name)
            });
            let rival = awaited.map(|absence| Rival::at(&absence, &known.workload.lineage));
            self.save_residence(&Residence {
                workload,
                rival: rival.or(known.rival),
                is_origin: true,
                ..Residence::default()
            })?;
            Ok(lineage)
        })
    }

    /// Returns whether a volume is younger than the record of that name, which is then that of a deleted container.
    fn is_recreated(&self, workload: &Workload) -> io::Result<bool> {
        let recorded = self.residence_path(&workload.name).metadata()?.modified()?;
        for item in workload
            .items
            .iter()
            .filter(|item| item.treatment == Treatment::Managed && !is_layer(item))
        {
            // Without a birth time, no earlier copy is overwritten.
            if !item
                .path
                .metadata()?
                .created()
                .is_ok_and(|born| born <= recorded)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the source's obstacles: data that it could not set aside.
    pub fn check_departure(&self, workload: &Workload) -> io::Result<Vec<Found>> {
        setns::outside(|| {
            let (mounts, mut found) = (mountinfo::of("self")?, Vec::new());
            // A doubtful item stays, or the destination refuses it.
            for item in moved(workload).filter(|item| item.doubt.is_none()) {
                found.extend(
                    self.obstruction(item, &mounts)?
                        .map(|cause| finding(&DATA_IMMOVABLE, item, cause)),
                );
            }
            Ok(found)
        })
    }

    /// Begins a departure, before the freeze. The workload has only the items that the destination takes.
    pub fn depart(
        &self,
        migration: MigrationId,
        workload: &Workload,
        handover: impl Into<Handover>,
    ) -> io::Result<DepartureGuard> {
        let handover: Handover = handover.into();
        require_none(self.check_departure(workload)?)?;
        let switchover = self.locked(|| {
            self.require_settled(&workload.name)?;
            self.remove_baseline(&workload.name)?;
            let (mounts, known) = (mountinfo::of("self")?, self.residence(&workload.name)?);
            let brought = &known.brought;
            let copies = brought
                .iter()
                .map(|placement| &placement.item)
                .filter(|item| {
                    item.treatment == Treatment::Copied
                        && !known.drains(workload)
                        && !moved(workload).any(|other| usage::overlap(item, other))
                });
            let mut placements = Vec::new();
            for item in moved(workload)
                .chain(copies)
                .filter(|_| !handover.leaves_data)
            {
                let (holder, role) = (self.holder(item, &mounts)?, item.path.display().to_string());
                let copy = Entry {
                    lineage: Some(workload.lineage.clone()),
                    ..held_entry(
                        &holder,
                        workload,
                        item,
                        role,
                        format!("moved to {}", handover.peer),
                    )?
                };
                let arrived = brought
                    .iter()
                    .find(|placement| placement.item.path == item.path);
                let displaced = match arrived.and_then(|placement| placement.displaced.clone()) {
                    Some(own) if disk::exists(&own.content())? => Some(own),
                    _ => None,
                };
                placements.push(Placement {
                    item: item.clone(),
                    copy,
                    displaced,
                    is_installed: true,
                    changes: None,
                    access: disk::access(&item.path)?,
                });
            }
            self.begin(migration, Role::Source, workload, handover, placements)
        })?;
        let guard = DepartureGuard(RollbackGuard::new(self, switchover));
        // The members of a group may share a unit.
        self.locked(|| self.with_fence(workload, Fence::prepare))?;
        Ok(guard)
    }
}

/// A departure, which is rolled back on drop.
#[derive(Debug)]
pub struct DepartureGuard(pub(crate) RollbackGuard);

impl DepartureGuard {
    /// On the workload's home, records the state of what stays in place: its copied items, and those that are `shared` with the
    /// destination. It reads them all, and precedes the rounds.
    pub fn record_baseline(&self, shared: &[DataItem]) -> io::Result<()> {
        let (workloads, switchover) = (&self.0.workloads, &self.0.switchover);
        let workload = &switchover.workload;
        let known = workloads.residence(&workload.name)?;
        let is_copied =
            |item: &&DataItem| item.treatment == Treatment::Copied && item.carrier.is_none();
        let mut items = Vec::from_iter(workload.items.iter().filter(is_copied).chain(shared));
        items.retain(|item| {
            switchover
                .placements
                .iter()
                .all(|leaving| leaving.item.path != item.path)
        });
        match !items.is_empty() && (known.is_origin || known.drains(workload)) {
            true => setns::outside(|| workloads.save_baseline(&workload.name, &items)),
            false => Ok(()),
        }
    }

    /// Fences the frozen workload on disk, before the decision is journaled.
    pub fn fence(&self) -> io::Result<()> {
        self.0
            .workloads
            .with_fence(&self.0.switchover.workload, |fence| {
                fence.close(match self.0.switchover.handover.leaves_data {
                    true => Fenced::Arriving,
                    false => Fenced::Away,
                })
            })
    }

    /// Leaves it to the outcome of the migration. The processes are parked.
    pub fn keep(self) {
        self.0.disarm();
    }
}
