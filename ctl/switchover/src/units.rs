// SPDX-License-Identifier: GPL-2.0
//! Fences, enables and starts the systemd units of a workload: its service and its triggers.

use crate::disk::crash_point;
use crate::records::Residence;
use crate::records::Switchover;
use crate::records::Workloads;
use pmig_host::workload::Workload;
use pmig_proto::Role;
use pmig_runtime::systemd::boot;
use pmig_runtime::systemd::fence;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::Fenced;
use pmig_runtime::systemd::fence::FENCES;
use pmig_runtime::systemd::manager::Manager;
use pmig_runtime::systemd::service::is_managed;
use std::io;
use std::path::Path;

/// Returns each unit, and whether it is to be enabled.
pub(crate) fn units(workload: &Workload) -> impl Iterator<Item = (&str, Option<bool>)> {
    workload.unit.iter().flat_map(move |service| {
        let triggers = workload
            .triggers
            .iter()
            .map(|trigger| (trigger.name.as_str(), trigger.is_enabled));
        [(service.as_str(), workload.is_enabled)]
            .into_iter()
            .chain(triggers)
    })
}

/// Returns whether `unit` is the service of `workload`, and started at boot on its source.
fn must_start(workload: &Workload, unit: &str) -> bool {
    workload.starts_at_boot && workload.unit.as_deref() == Some(unit)
}

/// Enables or disables a `unit` of the `workload` that has arrived.
pub(crate) fn set_enabled(workload: &Workload, unit: &str, wanted: bool) -> io::Result<()> {
    if !must_start(workload, unit) {
        return fence::set_enabled(unit, wanted);
    }
    if workload.is_enabled == Some(true) {
        fence::set_enabled(unit, wanted)?;
    }
    match wanted {
        true => boot::add(unit),
        false => boot::remove(unit),
    }
}

fn has_unit(workload: &Workload, unit: &str) -> bool {
    units(workload).any(|(name, _)| name == unit)
}

impl Workloads {
    pub(crate) fn with_fence(
        &self,
        workload: &Workload,
        change: impl Fn(&Fence) -> io::Result<()>,
    ) -> io::Result<()> {
        units(workload).try_for_each(|(unit, _)| {
            crash_point()?;
            change(&Fence::new(&self.fences, unit)?)
        })
    }

    /// Gives the units of `workload` the fences that the records call for. The containers of a project may share a unit, which
    /// would create a missing one anew.
    pub(crate) fn reset_fence(&self, workload: &Workload) -> io::Result<()> {
        let (residences, mut arrivals) = (self.residences()?, self.switchovers()?);
        arrivals.retain(|other| {
            other.role == Role::Destination && other.workload.name != workload.name
        });
        for (unit, _) in units(workload) {
            crash_point()?;
            let fence = Fence::new(&self.fences, unit)?;
            let any = |holds: fn(&Residence) -> bool| {
                residences
                    .iter()
                    .any(|known| holds(known) && has_unit(&known.workload, unit))
            };
            let is_awaited = any(|known| known.suspension.is_some())
                || arrivals.iter().any(|other| has_unit(&other.workload, unit));
            match fence.state()? {
                Some(_) if is_awaited => {}
                Some(_) if any(|known| known.absence.is_some()) => fence.close(Fenced::Away)?,
                _ => fence.remove()?,
            }
        }
        Ok(())
    }

    pub(crate) fn fence_state(&self, workload: &Workload) -> io::Result<Option<Fenced>> {
        workload
            .unit
            .as_ref()
            .map_or(Ok(None), |unit| Fence::new(&self.fences, unit)?.state())
    }

    /// Returns whether another member of its group arrives with the same unit, and may have started that.
    pub(crate) fn shares_arriving_unit(&self, workload: &Workload) -> io::Result<bool> {
        let is_sibling = |other: &Switchover| {
            other.role == Role::Destination
                && other.workload.name != workload.name
                && other.workload.unit == workload.unit
                && workload
                    .group
                    .iter()
                    .any(|member| member.name == other.workload.name)
        };
        Ok(self.fence_state(workload)? == Some(Fenced::Arriving)
            && self.switchovers()?.iter().any(is_sibling))
    }

    /// Returns the workload's service, if a running systemd reads these fences.
    pub(crate) fn live_unit<'a>(&self, workload: &'a Workload) -> Option<&'a str> {
        workload
            .unit
            .as_deref()
            .filter(|unit| self.is_live() && Manager::of(unit).is_running())
    }

    /// Returns whether a running systemd reads these fences.
    pub(crate) fn is_live(&self) -> bool {
        self.fences == Path::new(FENCES) && is_managed()
    }

    /// Returns the units that must be enabled or disabled for `workload`, and whether they are enabled now.
    pub(crate) fn toggles(&self, workload: &Workload) -> io::Result<Vec<(String, bool)>> {
        let mut toggles = Vec::new();
        for (unit, wanted) in units(workload).filter(|_| self.live_unit(workload).is_some()) {
            if must_start(workload, unit) {
                if !boot::starts(unit)?
                    || wanted == Some(true) && fence::is_enabled(unit)? == Some(false)
                {
                    toggles.push((unit.to_owned(), false));
                }
                continue;
            }
            let Some(wanted) = wanted else { continue };
            if fence::is_enabled(unit)?.unwrap_or(false) != wanted {
                toggles.push((unit.to_owned(), !wanted));
            }
        }
        Ok(toggles)
    }

    /// Starts what was running when the workload began to migrate.
    pub(crate) fn start(&self, workload: &Workload) -> io::Result<()> {
        let Some(service) = self.live_unit(workload) else {
            return Ok(());
        };
        // A socket does not start while its service runs.
        let triggers = workload.triggers.iter().filter(|trigger| trigger.is_active);
        let names = triggers
            .map(|trigger| trigger.name.as_str())
            .chain([service]);
        // Without its address, it may have used up its start limit during the boot.
        let start = |unit: &str| fence::repeat_failed_start(unit).and(fence::queue_start(unit));
        Vec::from_iter(names.map(start)).into_iter().collect()
    }
}
