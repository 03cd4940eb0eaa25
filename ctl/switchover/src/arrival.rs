// SPDX-License-Identifier: GPL-2.0
//! The destination's side, up to the outcome.

use crate::admission::require_none;
use crate::admission::Accepted;
use crate::disk;
use crate::maildrops;
use crate::placement::Placement;
use crate::records::held_entry;
use crate::records::Switchover;
use crate::records::Workloads;
use crate::settle::RollbackGuard;
use pmig_host::found::Found;
use pmig_host::set_aside::Entry;
use pmig_host::workload::DataItem;
use pmig_host::workload::Workload;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_runtime::container::replicas;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fenced;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Manager;
use pmig_sys::setns;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

impl Workloads {
    /// Begins an arrival from the host `source`. Managed items have the paths that they will have here.
    pub fn stage(
        &self,
        migration: MigrationId,
        workload: &Workload,
        source: &str,
    ) -> io::Result<ArrivalGuard> {
        let mut spares = Vec::new();
        let switchover = self.locked(|| {
            self.require_settled(&workload.name)?;
            let (accepted, found) = self.admit(workload)?;
            require_none(found)?;
            let mut placements = Vec::new();
            for Accepted {
                item,
                holder,
                basis,
            } in accepted
            {
                let mut copy = Entry {
                    lineage: Some(workload.lineage.clone()),
                    is_partial: true,
                    ..held_entry(
                        &holder,
                        workload,
                        item,
                        item.reason.clone(),
                        format!("copied from {source}"),
                    )?
                };
                match basis {
                    Some(basis) if !basis.is_partial => spares.push((basis, copy.clone())),
                    Some(basis) => (copy.id, copy.path) = (basis.id, basis.path),
                    None => {}
                }
                placements.push(Placement {
                    item: item.clone(),
                    copy,
                    displaced: None,
                    is_installed: false,
                    changes: None,
                    access: None,
                });
            }
            self.begin(
                migration,
                Role::Destination,
                workload,
                source.into(),
                placements,
            )
        })?;
        let mut rollback = RollbackGuard::new(self, switchover);
        setns::outside(|| {
            for (basis, copy) in &spares {
                self.save_entry(copy)?;
                self.store().duplicate(basis, copy).map_err(|error| {
                    let (path, id) = (copy.origin.display(), &basis.id);
                    io::Error::other(format!("cannot duplicate the earlier copy of {path}: {error}; mend that, or have all data sent with `pmigctl set-aside --remove {id}` on the destination"))
                })?;
            }
            rollback
                .switchover
                .placements
                .iter()
                .try_for_each(|placement| {
                    self.save_entry(&placement.copy)?;
                    disk::create(&placement.copy.path, 0o700)
                })
        })?;
        // No replica can be renamed to a mount point, so that receives it in place.
        if rollback
            .switchover
            .placements
            .iter()
            .any(Placement::is_mount_point)
        {
            self.locked(|| self.place(&mut rollback.switchover, true))?;
        }
        Ok(ArrivalGuard {
            rollback,
            is_installed: false,
        })
    }

    /// Takes the replicas out of a parked container that will not run, before its engine deletes them.
    pub fn withdraw_volumes(&self, migration: MigrationId) -> io::Result<()> {
        let Some((switchover, None)) = self.switchover(migration, Role::Destination)? else {
            return Ok(());
        };
        let mut volumes = switchover
            .placements
            .iter()
            .filter(|placement| placement.is_managed());
        volumes.try_for_each(|placement| {
            replicas::move_back(&placement.item.path, &placement.copy.path)
        })
    }

    /// Fences the workload, and puts its copies in place.
    pub(crate) fn install(&self, switchover: &mut Switchover) -> io::Result<()> {
        self.place(switchover, false)?;
        // The standby's drop-in makes systemd read the files of a unit that it knows.
        if let Some(unit) = self.live_unit(&switchover.workload)
            && word(&properties(Some(unit), "LoadState")?, "LoadState") != "loaded"
        {
            Manager::of(unit).reload()?.wait()?;
        }
        Ok(())
    }

    /// Before the first round, it places only mount points, and not what they exclude, whose parents that round may delete.
    fn place(&self, switchover: &mut Switchover, precedes_rounds: bool) -> io::Result<()> {
        let workload = switchover.workload.clone();
        self.with_fence(&workload, |fence| {
            fence.prepare().and_then(|()| fence.close(Fenced::Arriving))
        })?;
        // Nothing may start it from the check on.
        self.live_unit(&workload).map_or(Ok(()), fence::enforce)?;
        // The first round may have taken hours.
        require_none(
            self.displacements(
                &workload,
                switchover
                    .placements
                    .iter()
                    .filter(|placement| !placement.is_installed)
                    .map(|placement| &placement.item),
            )?,
        )?;

        for index in 0..switchover.placements.len() {
            let placement = &mut switchover.placements[index];
            if precedes_rounds && !placement.is_mount_point() {
                continue;
            }
            // Other processes can write to it from now on. See `Replicas::reuse`.
            let lineage = placement
                .copy
                .lineage
                .take_if(|_| placement.copy.is_partial);
            if placement.is_managed() {
                lineage.map_or(Ok(()), |_| self.save_switchover(switchover))?;
                continue;
            }
            if placement.is_installed {
                placement.keep_excluded()?;
                continue;
            }
            if disk::exists(&placement.item.path)? {
                let holder = placement
                    .copy
                    .path
                    .parent()
                    .ok_or(io::ErrorKind::InvalidData)?;
                let role = format!("this host's own {}", placement.item.path.display());
                placement.displaced = Some(held_entry(
                    holder,
                    &workload,
                    &placement.item,
                    role,
                    "displaced".into(),
                )?);
            }
            placement.is_installed = true;
            let placement = placement.clone();
            self.save_switchover(switchover)?;
            placement
                .displaced
                .iter()
                .try_for_each(|own| self.save_entry(own))?;
            placement.install()?;
            if !precedes_rounds {
                placement.keep_excluded()?;
            }
        }
        Ok(())
    }
}

/// An arrival, which is rolled back on drop.
#[derive(Debug)]
pub struct ArrivalGuard {
    rollback: RollbackGuard,
    is_installed: bool,
}

impl ArrivalGuard {
    /// Returns for each item the directory that receives it, unless this host's own copy stays. Call it before [`Self::install`].
    pub fn directories(&self) -> io::Result<Vec<Option<OwnedFd>>> {
        let Switchover {
            workload,
            placements,
            ..
        } = &self.rollback.switchover;
        let open = |item: &DataItem| {
            let placement = placements.iter().find(|placement| placement.item == *item);
            placement
                .map(|placement| match placement.is_mount_point() {
                    true => &placement.item.path,
                    false => &placement.copy.path,
                })
                .map(|path| disk::open_directory(path).map(OwnedFd::from))
                .transpose()
        };
        setns::outside(|| workload.items.iter().map(open).collect())
    }

    /// Returns the role and the staging directory of each managed item.
    pub fn managed(&self) -> Vec<(String, PathBuf)> {
        let managed = self
            .rollback
            .switchover
            .placements
            .iter()
            .filter(|placement| placement.is_managed());
        managed
            .map(|placement| (placement.item.reason.clone(), placement.copy.path.clone()))
            .collect()
    }

    /// Gives the other replicas their paths, after the first round. It is repeated after the last, which may replace single files.
    pub fn install(&mut self) -> io::Result<()> {
        let RollbackGuard {
            workloads,
            switchover,
            ..
        } = &mut self.rollback;
        if !self.is_installed {
            workloads.locked(|| {
                workloads.install(switchover)?;
                maildrops::provide(&switchover.workload)?;
                workloads.provide_logs(&switchover.workload)
            })?;
            self.is_installed = true;
            return setns::outside(|| {
                let baseline = workloads.baseline(&switchover.workload)?;
                if baseline.is_empty() {
                    return Ok(());
                }
                for placement in &mut switchover.placements {
                    placement.find_changes(&baseline)?;
                }
                workloads.save_switchover(switchover)
            });
        }
        let mut files = switchover
            .placements
            .iter()
            .filter(|placement| placement.is_installed && placement.item.is_file)
            .peekable();
        match files.peek() {
            Some(_) => setns::outside(|| files.try_for_each(Placement::relink)),
            None => Ok(()),
        }
    }

    /// Returns the refusals for what both hosts have changed. Call it after each [`Self::install`].
    pub fn conflicts(&self) -> io::Result<Vec<Found>> {
        let placements = &self.rollback.switchover.placements;
        if placements
            .iter()
            .all(|placement| placement.changes.is_none())
        {
            return Ok(Vec::new());
        }
        let found = setns::outside(|| placements.iter().map(Placement::conflicts).collect());
        found.map(|found: Vec<Vec<Found>>| found.concat())
    }

    /// Returns what a failure leaves for the next attempt.
    pub fn replicas(&self) -> Replicas {
        let Switchover {
            workload,
            placements,
            ..
        } = &self.rollback.switchover;
        let id = |item: &DataItem| {
            let placement = placements.iter().find(|placement| placement.item == *item);
            placement.map(|placement| placement.copy.id.clone())
        };
        Replicas {
            workloads: self.rollback.workloads.clone(),
            lineage: workload.lineage.clone(),
            ids: workload.items.iter().filter_map(id).collect(),
        }
    }

    /// Leaves it to the outcome of the migration. The processes are parked.
    pub fn keep(self) {
        self.rollback.disarm();
    }
}

/// The copies that an arrival receives, in the order of [`ArrivalGuard::directories`].
#[derive(Debug)]
pub struct Replicas {
    workloads: Workloads,
    lineage: String,
    ids: Vec<String>,
}

impl Replicas {
    /// After a rollback, lets the next attempt overwrite each replica for whose index `has_foreign_writes` is false. Without this
    /// call, as after a crash, it overwrites none that other processes could reach.
    pub fn reuse(
        &self,
        has_foreign_writes: impl Fn(usize) -> io::Result<bool> + Send,
    ) -> io::Result<()> {
        setns::outside(move || {
            for mut entry in self.workloads.store().entries()? {
                let index = self.ids.iter().position(|id| *id == entry.id);
                let is_set_aside = entry.is_partial && !entry.is_held && entry.lineage.is_none();
                let Some(index) = index.filter(|_| is_set_aside) else {
                    continue;
                };
                match has_foreign_writes(index)? {
                    true => entry.reason += ", and written by another process",
                    false => entry.lineage = Some(self.lineage.clone()),
                }
                self.workloads.save_entry(&entry)?;
            }
            Ok(())
        })
    }
}
