// SPDX-License-Identifier: GPL-2.0
//! Begins a switchover, and carries out its outcome.

use crate::admission::is_basis;
use crate::disk;
use crate::placement::Placement;
use crate::records::Handover;
use crate::records::Outcome;
use crate::records::Residence;
use crate::records::Rival;
use crate::records::Switchover;
use crate::records::Workloads;
use crate::units::set_enabled;
use crate::units::units;
use crate::usage;
use pmig_host::set_aside::now;
use pmig_host::set_aside::Entry;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_runtime::lifecycle::ownership;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::Fenced;
use pmig_sys::procfs::system::boot_id;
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
        handover: Handover,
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
            handover,
            boot_id: Some(boot_id()?),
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
            units(&switchover.workload)
                .try_for_each(|(unit, _)| fence::repeat_skipped_start(unit))?;
        }
        fence::refresh(unit)
    }

    /// Returns the switchovers that have an outcome, and are not finished.
    pub fn unfinished(&self) -> io::Result<Vec<(MigrationId, Role)>> {
        let mut unfinished = Vec::new();
        for (migration, role) in self.unsettled()? {
            if matches!(self.switchover(migration, role)?, Some((_, Some(_)))) {
                unfinished.push((migration, role));
            }
        }
        Ok(unfinished)
    }

    /// Ends a migration that its source has not released. Starts the service that it has brought if the host has rebooted
    /// since, and leaves all later boots to systemd.
    pub fn end_arrival(&self, migration: MigrationId) -> io::Result<()> {
        // The migration of a job must not wait for the lock.
        let is_brought =
            |known: &Residence| matches!(known.arrival, Some((id, _)) if id == migration);
        if !self.residences()?.iter().any(is_brought) {
            return Ok(());
        }
        self.locked(|| {
            // An unfinished switchover still needs the record of the arrival.
            if self.switchover(migration, Role::Destination)?.is_some() {
                return Ok(());
            }
            for mut known in self.residences()? {
                if let Some((_, boot)) = known.arrival.take_if(|(id, _)| *id == migration) {
                    let has_rebooted = boot != boot_id()?;
                    if has_rebooted {
                        self.add_addresses(&known.workload.addresses)
                            .and(self.start(&known.workload))?;
                    }
                    self.save_residence(&known)?;
                    if has_rebooted {
                        require_started(&known.workload)?;
                    }
                }
            }
            Ok(())
        })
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
            (Role::Source, Outcome::Committed) if switchover.handover.leaves_data => {
                self.complete_suspension(&switchover)
            }
            (Role::Source, Outcome::Committed) => self.complete_departure(&switchover),
            (Role::Source, Outcome::Aborted) => {
                self.with_fence(&switchover.workload, Fence::remove)
            }
            (Role::Destination, Outcome::Committed) => self.complete_arrival(&switchover),
            (Role::Destination, Outcome::Aborted) => self.undo_arrival(&switchover),
        };
        finished
            .map_err(|error| io::Error::other(format!("{}: {error}", switchover.workload.name)))?;
        let is_owner = (role == Role::Destination) == (outcome == Outcome::Committed);
        let supervised = match &switchover.handover.container {
            _ if is_owner => self.supervise(&switchover),
            Some(container) if role == Role::Source && switchover.has_rebooted()? => {
                container.fence()
            }
            _ => Ok(()),
        };
        // That is not retried: a unit that cannot be enabled or started must still be able to leave.
        self.remove_switchover(&switchover, outcome)?;
        supervised.map(|_| true)
    }

    /// On the owner: enables the workload as it was, and starts it if a reboot has ended its processes.
    fn supervise(&self, switchover: &Switchover) -> io::Result<()> {
        let (workload, mut result) = (&switchover.workload, Ok(()));
        if switchover.role == Role::Destination {
            for (unit, was_enabled) in self.residence(&workload.name)?.toggled {
                result = result.and(set_enabled(workload, &unit, !was_enabled));
            }
        }
        if switchover.has_rebooted()? || switchover.is_take_back() {
            result = result.and(self.add_addresses(&workload.addresses));
        }
        if switchover.has_rebooted()? {
            if let Some(container) = &switchover.handover.container {
                result = result.and(container.revive());
            }
            result = result.and(self.start(workload));
            if !switchover.is_take_back() {
                result = result.and_then(|()| require_started(workload));
            }
        }
        result
    }

    fn complete_arrival(&self, switchover: &Switchover) -> io::Result<()> {
        let Switchover {
            migration,
            workload,
            placements,
            ..
        } = switchover;
        let known = self.residence(&workload.name)?;
        if !switchover.is_take_back() {
            // It may have left with other triggers.
            self.with_fence(&known.workload, Fence::remove)?;
            self.with_fence(workload, Fence::remove)?;
        }
        let was_fenced =
            known.was_fenced || (known.absence.is_some() && known.visitor_of.is_none());
        let rival = match &known.absence {
            Some(absence) if switchover.is_take_back() => {
                Some(Rival::at(absence, &known.workload.lineage))
            }
            _ => known
                .rival
                .filter(|_| known.workload.lineage == workload.lineage),
        };
        let toggled = match known.arrival {
            Some((repeated, _)) if repeated == *migration => known.toggled,
            _ => self.toggles(workload)?,
        };
        let (mut brought, mut superseded) = (known.brought, Vec::new());
        for placement in placements {
            if placement.merge()? {
                superseded.extend(&placement.displaced);
                continue;
            }
            brought.retain(|earlier| earlier.item.path != placement.item.path);
            brought.extend(placement.is_installed.then(|| Placement {
                changes: None,
                ..placement.clone()
            }));
        }
        let is_same = switchover.is_take_back() || known.workload.lineage == workload.lineage;
        self.save_residence(&Residence {
            workload: workload.clone(),
            brought,
            toggled,
            rival,
            arrival: Some((*migration, boot_id()?)),
            is_origin: known.is_origin && is_same,
            was_fenced: was_fenced && workload.returns_to.is_some(),
            ..Residence::default()
        })?;
        if switchover.is_take_back() {
            self.reset_fence(workload)?;
        }
        self.drop_spares(switchover)?;
        self.remove_baseline(&workload.name)?;
        superseded
            .into_iter()
            .try_for_each(|own| self.release(own))?;
        for placement in placements {
            match placement.is_installed {
                true => self.store().remove(&placement.copy)?,
                false => self.release(&placement.copy)?,
            }
        }
        Ok(())
    }

    /// Deletes the earlier copies that were kept in case the arrival broke off.
    fn drop_spares(
        &self,
        Switchover {
            workload,
            placements,
            ..
        }: &Switchover,
    ) -> io::Result<()> {
        for entry in self.store().entries()? {
            if placements.iter().any(|placement| {
                entry.id != placement.copy.id && is_basis(&entry, workload, &placement.item)
            }) {
                // The source waits for this. What the thread does not delete has expired.
                let (store, entry) = (
                    self.store(),
                    Entry {
                        time: 0,
                        lineage: None,
                        ..entry
                    },
                );
                self.save_entry(&entry)?;
                let _ = thread::Builder::new().spawn(move || store.remove(&entry));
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
        // Otherwise the arrival has not touched the fence, which outlives a state directory that is lost.
        if self.fence_state(workload)? != Some(Fenced::Away)
            || self.residence(&workload.name)?.absence.is_some()
        {
            self.reset_fence(workload)?;
        }
        if self.residence(&workload.name)?.home_of(workload).is_none() {
            self.close_logs(&workload.name)?;
        }
        self.release_all(placements)
    }

    fn complete_departure(&self, switchover: &Switchover) -> io::Result<()> {
        let Switchover {
            workload,
            placements,
            handover,
            ..
        } = switchover;
        if let (Some(container), true) = (&handover.container, switchover.has_rebooted()?) {
            container.remove(self.store())?;
        }
        let known = self.residence(&workload.name)?;
        // While the unit files that it has brought are in place.
        for (unit, was_enabled) in &known.toggled {
            if let Err(error) = set_enabled(&known.workload, unit, *was_enabled) {
                tracing::warn!(%error, unit, "cannot restore whether a fenced unit is enabled");
            }
        }
        let items = placements.iter().map(|placement| &placement.item);
        let copies: Vec<_> = items
            .filter(|item| item.treatment == Treatment::Copied)
            .collect();
        let (users, neighbours) = (usage::users(&copies)?, self.neighbours(workload)?);
        let mut left = Vec::new();
        for placement in placements.iter().rev() {
            placement.resume()?;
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
        let managed = self.claim_managed(switchover)?;
        let is_taken = |left: &DataItem| {
            let has_all = |item: &DataItem| {
                let mut excluded = item.excluded.iter().filter(|part| !part.ends_with(HOLDER));
                item.covers(&left.path) && !excluded.any(|part| left.covers(&item.path.join(part)))
            };
            handover.shared.contains(&left.path) || workload.items.iter().any(has_all)
        };
        let unclaimed = left.iter().filter(|placement| !is_taken(&placement.item));
        let unclaimed = unclaimed
            .map(|placement| placement.copy.id.clone())
            .collect();
        let visitor_of = known.home_of(workload).cloned();
        let mut brought = known.brought;
        brought.retain(|earlier| {
            left.iter()
                .all(|placement| placement.item.path != earlier.item.path)
        });
        let residence = Residence {
            workload: workload.clone(),
            absence: Some(switchover.absence()),
            brought,
            left,
            managed,
            visitor_of,
            is_origin: known.is_origin,
            was_fenced: known.was_fenced,
            unclaimed,
            toggled: known.toggled,
            // A host that is still lost has yet to be told.
            rival: known
                .rival
                .filter(|rival| !rival.is_confirmed && rival.host != handover.peer),
            ..Residence::default()
        };
        self.save_residence(&residence)?;
        self.with_fence(workload, |fence| fence.describe(&handover.peer))?;
        // Without a lineage it is the losing copy of a conflict, with writes that no other has.
        let (superseded, unique): (Vec<_>, Vec<_>) = residence
            .left
            .into_iter()
            .partition(|placement| placement.copy.lineage.is_some());
        unique
            .iter()
            .flat_map(|placement| &placement.displaced)
            .try_for_each(|own| self.release(own))?;
        self.release_all(&superseded)
    }

    /// Makes what an engine's adapter has set aside the basis for the way back. Returns what it can put back.
    fn claim_managed(
        &self,
        Switchover { workload, time, .. }: &Switchover,
    ) -> io::Result<Vec<Entry>> {
        let mut entries = self.store().entries()?;
        entries.retain(|entry| {
            entry.owner == workload.name
                && entry.time >= *time
                && !entry.is_partial
                && !entry.is_held
        });
        for entry in &entries {
            let item = workload
                .items
                .iter()
                .find(|item| item.treatment == Treatment::Managed && item.path == entry.origin);
            if let Some(item) = item {
                self.save_entry(&Entry {
                    lineage: Some(workload.lineage.clone()),
                    role: item.reason.clone(),
                    ..entry.clone()
                })?;
            }
        }
        entries.retain(|entry| ownership::can_put_back(entry) && entry.path.exists());
        Ok(entries)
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

/// Fails for a container that is stopped after a reboot. Only its restart policy says whether it is safe to run it again.
fn require_started(Workload { name, unit, .. }: &Workload) -> io::Result<()> {
    if unit.is_some() || !name.starts_with("container:") || ownership::is_running(name)? {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "a reboot has stopped {name}, which belongs to this host: start it here, unless its engine does"
    )))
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
            let _ = match role {
                Role::Source => thread::Builder::new().spawn(move || fence::lifted(&unit)),
                Role::Destination => {
                    thread::Builder::new().spawn(move || drop(fence::refresh(&unit)))
                }
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_a_reboot_has_stopped_is_reported_once() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        std::fs::create_dir(state.path().join("workloads"))?;
        let workloads = Workloads {
            fences: state.path().join("fences"),
            ..Workloads::new(state.path())
        };
        let workload = Workload {
            name: "container:lxc/pmig-stopped".into(),
            ..Workload::default()
        };
        let migration = MigrationId::from_bytes([1; 16]);
        let reports_once = |settle: &dyn Fn() -> io::Result<()>| {
            let text = settle().expect_err("a report").to_string();
            assert!(
                text.contains("has stopped container:lxc/pmig-stopped"),
                "{text}"
            );
            settle()
        };
        for (role, outcome) in [
            (Role::Source, Outcome::Aborted),
            (Role::Destination, Outcome::Committed),
        ] {
            workloads.save_switchover(&Switchover {
                boot_id: Some("earlier".into()),
                ..workloads.begin(migration, role, &workload, "b".into(), Vec::new())?
            })?;
            workloads.decide(migration, role, outcome)?;
            reports_once(&|| workloads.recover(migration, role))?;
        }
        workloads.save_residence(&Residence {
            workload,
            arrival: Some((migration, "earlier".into())),
            ..Residence::default()
        })?;
        reports_once(&|| workloads.end_arrival(migration))
    }
}
