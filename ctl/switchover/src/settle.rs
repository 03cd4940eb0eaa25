// SPDX-License-Identifier: GPL-2.0
//! Begins a switchover, and carries out its outcome.

use crate::disk;
use crate::placement::Placement;
use crate::records::Absence;
use crate::records::Outcome;
use crate::records::Residence;
use crate::records::Switchover;
use crate::records::Workloads;
use crate::usage;
use pmig_host::set_aside::now;
use pmig_host::set_aside::Entry;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::Fenced;
use std::io;
use std::thread;

impl Workloads {
    /// Fails if an earlier switchover of the workload cannot be finished.
    pub(crate) fn require_settled(&self, name: &str) -> io::Result<()> {
        for earlier in self
            .switchovers()?
            .iter()
            .filter(|earlier| earlier.workload.name == name)
        {
            // That holds the lock to its end, so it was interrupted.
            if earlier.is_take_back() {
                self.decide(earlier.migration, earlier.role, Outcome::Aborted)?;
            }
            if !self.finish_locked(earlier.migration, earlier.role)? {
                let text = format!(
                    "migration {} of {name} is in progress or in doubt: see `pmigctl status`",
                    earlier.migration
                );
                return Err(io::Error::other(text));
            }
        }
        Ok(())
    }

    pub(crate) fn begin(
        &self,
        migration: MigrationId,
        role: Role,
        workload: &Workload,
        peer: &str,
        mut placements: Vec<Placement>,
    ) -> io::Result<Switchover> {
        if self.switchover(migration, role)?.is_some() {
            return Err(io::Error::other(format!(
                "migration {migration} has begun before"
            )));
        }
        placements.sort_by(|first, second| first.item.path.cmp(&second.item.path));
        let switchover = Switchover {
            migration,
            role,
            peer: peer.to_owned(),
            time: now()?,
            workload: workload.clone(),
            placements,
        };
        self.save_switchover(&switchover)?;
        Ok(switchover)
    }

    /// Carries out the outcome of a switchover, if there is one. On a host that does not own the workload, its processes
    /// must be gone. The caller reloads systemd afterwards.
    pub fn finish(&self, migration: MigrationId, role: Role) -> io::Result<()> {
        match self.switchover(migration, role)? {
            Some((_, Some(_))) => self
                .locked(|| self.finish_locked(migration, role))
                .map(drop),
            _ => Ok(()),
        }
    }

    /// Like [`Self::finish`], for a migration without parked processes. It reloads systemd, and on the owner repeats a
    /// start that the fence has prevented.
    pub fn recover(&self, migration: MigrationId, role: Role) -> io::Result<()> {
        let Some((switchover, Some(outcome))) = self.switchover(migration, role)? else {
            return Ok(());
        };
        self.finish(migration, role)?;
        let Some(unit) = self.live_unit(&switchover.workload) else {
            return Ok(());
        };
        if (role == Role::Destination) == (outcome == Outcome::Committed) {
            fence::repeat_skipped_start(unit)?;
        }
        fence::refresh(unit)
    }

    /// Returns `false` if the switchover is undecided.
    pub(crate) fn finish_locked(&self, migration: MigrationId, role: Role) -> io::Result<bool> {
        let Some((switchover, outcome)) = self.switchover(migration, role)? else {
            return Ok(true);
        };
        let Some(outcome) = outcome else {
            return Ok(false);
        };
        let finished = match (role, outcome) {
            (Role::Source, Outcome::Committed) => self.complete_departure(&switchover),
            (Role::Source, Outcome::Aborted) => {
                self.with_fence(&switchover.workload, Fence::remove)
            }
            (Role::Destination, Outcome::Committed) => self.complete_arrival(&switchover),
            (Role::Destination, Outcome::Aborted) => self.undo_arrival(&switchover),
        };
        finished
            .map_err(|error| io::Error::other(format!("{}: {error}", switchover.workload.name)))?;
        let enabled = match (
            role,
            outcome,
            self.live_unit(&switchover.workload)
                .zip(switchover.workload.is_enabled),
        ) {
            (Role::Destination, Outcome::Committed, Some((unit, wanted))) => {
                fence::set_enabled(unit, wanted)
            }
            _ => Ok(()),
        };
        // That is not retried: a unit that cannot be enabled must still be able to leave.
        self.remove_switchover(&switchover, outcome)?;
        enabled.map(|()| true)
    }

    fn complete_arrival(
        &self,
        Switchover {
            workload,
            placements,
            ..
        }: &Switchover,
    ) -> io::Result<()> {
        self.with_fence(workload, Fence::remove)?;
        let mut brought = self.residence(&workload.name)?.brought;
        brought.retain(|earlier| {
            placements
                .iter()
                .all(|placement| placement.item.path != earlier.item.path)
        });
        brought.extend(
            placements
                .iter()
                .filter(|placement| placement.is_installed)
                .cloned(),
        );
        self.save_residence(&Residence {
            workload: workload.clone(),
            brought,
            ..Residence::default()
        })?;
        for placement in placements {
            match placement.is_installed {
                true => self.store().remove(&placement.copy)?,
                false => self.release(&placement.copy)?,
            }
        }
        Ok(())
    }

    fn undo_arrival(&self, switchover: &Switchover) -> io::Result<()> {
        let Switchover {
            workload,
            placements,
            ..
        } = switchover;
        for placement in placements
            .iter()
            .rev()
            .filter(|placement| placement.is_installed)
        {
            placement.withdraw(true)?;
        }
        let is_absent = self.residence(&workload.name)?.absence.is_some();
        self.with_fence(workload, |fence| match fence.state()? {
            Some(Fenced::Away) => Ok(()),
            Some(Fenced::Arriving) if is_absent => fence.close(Fenced::Away),
            _ => fence.remove(),
        })?;
        self.release_all(placements)
    }

    fn complete_departure(&self, switchover: &Switchover) -> io::Result<()> {
        let Switchover {
            workload,
            placements,
            peer,
            time,
            ..
        } = switchover;
        let items = placements.iter().map(|placement| &placement.item);
        let copies: Vec<_> = items
            .filter(|item| item.treatment == Treatment::Copied)
            .collect();
        let (users, neighbours) = (usage::users(&copies)?, self.neighbours(workload)?);
        let mut left = Vec::new();
        for placement in placements.iter().rev() {
            let item = &placement.item;
            let is_needed =
                users.contains_key(&item.path) || usage::claimant(&neighbours, item).is_some();
            if item.treatment == Treatment::Moved
                || !is_needed
                || disk::exists(&placement.copy.content())?
            {
                self.save_entry(&placement.copy)?;
                placement.withdraw(false)?;
                left.push(placement.clone());
            }
        }
        self.claim_managed(switchover)?;
        let mut brought = self.residence(&workload.name)?.brought;
        brought.retain(|earlier| {
            left.iter()
                .all(|placement| placement.item.path != earlier.item.path)
        });
        let absence = Some(Absence {
            host: peer.clone(),
            address: None,
            time: *time,
        });
        let residence = Residence {
            workload: workload.clone(),
            absence,
            brought,
            left,
        };
        self.save_residence(&residence)?;
        self.with_fence(workload, |fence| fence.describe(peer))?;
        self.release_all(&residence.left)
    }

    /// Makes what an engine's adapter has set aside the basis for the way back.
    fn claim_managed(&self, Switchover { workload, time, .. }: &Switchover) -> io::Result<()> {
        for entry in self.store().entries()? {
            let item = workload
                .items
                .iter()
                .find(|item| item.treatment == Treatment::Managed && item.path == entry.origin);
            if let Some(item) = item.filter(|_| entry.owner == workload.name && entry.time >= *time)
            {
                self.save_entry(&Entry {
                    lineage: Some(workload.lineage.clone()),
                    role: item.reason.clone(),
                    ..entry
                })?;
            }
        }
        Ok(())
    }

    fn release_all(&self, placements: &[Placement]) -> io::Result<()> {
        let mut entries = placements
            .iter()
            .flat_map(|placement| placement.displaced.iter().chain([&placement.copy]));
        entries.try_for_each(|entry| self.release(entry))
    }

    /// Starts the retention of an entry, or removes it if it holds nothing.
    fn release(&self, entry: &Entry) -> io::Result<()> {
        if !disk::exists(&entry.content())? {
            return self.store().remove(entry);
        }
        match self.save_entry(&Entry {
            is_held: false,
            time: now()?,
            ..entry.clone()
        }) {
            // An incomplete copy must not keep the disk full.
            Err(error) if entry.is_partial && error.kind() == io::ErrorKind::StorageFull => {
                self.store().remove(entry)
            }
            saved => saved,
        }
    }
}

/// Aborts a switchover on drop.
#[derive(Debug)]
pub(crate) struct RollbackGuard {
    pub(crate) workloads: Workloads,
    pub(crate) switchover: Switchover,
    is_armed: bool,
}

impl RollbackGuard {
    pub(crate) fn new(workloads: &Workloads, switchover: Switchover) -> Self {
        Self {
            workloads: workloads.clone(),
            switchover,
            is_armed: true,
        }
    }

    pub(crate) fn disarm(mut self) {
        self.is_armed = false;
    }
}

impl Drop for RollbackGuard {
    fn drop(&mut self) {
        if !self.is_armed {
            return;
        }
        let (
            workloads,
            Switchover {
                migration, role, ..
            },
        ) = (&self.workloads, &self.switchover);
        let decided = workloads.decide(*migration, *role, Outcome::Aborted);
        if let Err(error) = decided.and_then(|()| workloads.finish(*migration, *role)) {
            tracing::error!(%error, %migration, "cannot roll back a switchover");
        }
        if let Some(unit) = workloads
            .live_unit(&self.switchover.workload)
            .map(str::to_owned)
        {
            // The processes may still be frozen. Without the reload, systemctl only warns of a changed unit.
            let _ = thread::Builder::new().spawn(move || fence::refresh(&unit));
        }
    }
}
