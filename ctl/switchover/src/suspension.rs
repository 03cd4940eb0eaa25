// SPDX-License-Identifier: GPL-2.0
//! Fences a service whose processes leave without its data, until they are back.

use crate::departure::DepartureGuard;
use crate::records::Handover;
use crate::records::Residence;
use crate::records::Switchover;
use crate::records::Workloads;
use pmig_host::workload::Workload;
use pmig_proto::MigrationId;
use pmig_runtime::systemd::fence::Fence;
use std::io;

impl Workloads {
    /// Begins the departure of the processes of `unit` to `place`, unless that unit is transient.
    pub fn suspend(
        &self,
        migration: MigrationId,
        unit: &str,
        place: &str,
    ) -> io::Result<Option<DepartureGuard>> {
        let mut workload = Workload {
            name: unit.to_owned(),
            unit: Some(unit.to_owned()),
            ..Workload::default()
        };
        self.identify(&mut workload)?;
        let handover = Handover {
            leaves_data: true,
            ..place.into()
        };
        workload
            .unit
            .is_some()
            .then(|| self.depart(migration, &workload, handover))
            .transpose()
    }

    pub(crate) fn complete_suspension(&self, switchover: &Switchover) -> io::Result<()> {
        let mut known = self.residence(&switchover.workload.name)?;
        known.workload.unit.clone_from(&switchover.workload.unit);
        known.suspension = Some(switchover.absence());
        self.save_residence(&known)?;
        self.with_fence(&switchover.workload, |fence| {
            fence.describe(&switchover.handover.peer)
        })
    }

    /// Returns whether [`Self::resume`] has a fence to lift.
    pub fn is_suspended(&self, unit: &str) -> io::Result<bool> {
        Ok(self.residence(unit)?.suspension.is_some())
    }

    /// Lifts the fence of [`Self::suspend`], if `unit` has one. The caller reloads systemd.
    pub fn resume(&self, unit: &str) -> io::Result<()> {
        match self.residence(unit)?.suspension {
            Some(_) => self.locked(|| self.end_suspension(self.residence(unit)?)),
            None => Ok(()),
        }
    }

    pub(crate) fn end_suspension(&self, known: Residence) -> io::Result<()> {
        self.with_fence(&known.workload, Fence::remove)?;
        self.save_residence(&Residence {
            suspension: None,
            ..known
        })
    }
}
