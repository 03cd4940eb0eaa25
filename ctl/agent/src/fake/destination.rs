// SPDX-License-Identifier: GPL-2.0
//! The fake [`Destination`].

use crate::fake::obstacle;
use crate::fake::FakeMachine;
use crate::fake::FakeParked;
use crate::fake::Handle;
use crate::fake::MEMORY;
use crate::machine::Captured;
use crate::machine::Destination;
use crate::machine::Parked;
use crate::machine::Received;
use crate::plan::ArrivalPlan;
use pmig_memory::page_store::PageStore;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Precopied;
use pmig_proto::Prepared;
use pmig_proto::Ready;
use pmig_proto::Role;
use pmig_proto::Side;
use pmig_resources::private_copies::transfer::Ask;
use pmig_runtime::container::transfer::Parts;
use pmig_sys::kernel::PageTotals;
use std::io::Read;
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct FakeDestination {
    kernel: Handle,
    session: u32,
    pid: u32,
    captured: Vec<u8>,
    is_restore: bool,
}

impl FakeDestination {
    pub(crate) fn new(
        machine: &FakeMachine,
        plan: &ArrivalPlan<'_>,
        container: Parts<'_>,
    ) -> Result<Self, Failure> {
        machine.step("vessel")?;
        let kernel = machine.open()?;
        let session =
            kernel.call(|kernel| kernel.session_new(Role::Destination.into(), plan.migration))?;
        // An agent remembers only arrivals that procfs shows.
        let first = machine.state.as_ref().map_or(1000, |_| std::process::id());
        let pid = (first..)
            .find(|pid| machine.host.spawn_vessel(*pid, session))
            .unwrap_or(0);
        kernel.call(|kernel| kernel.vessel(session, pid, 0..4096))?;
        Ok(Self {
            kernel,
            session,
            pid,
            captured: container.archive.to_vec(),
            is_restore: !container.archive.is_empty(),
        })
    }

    pub(crate) fn differences(&self) -> Vec<String> {
        vec!["it has another PID here".to_owned()]
    }

    pub(crate) fn receive_round(&mut self, connection: &dyn Connection) -> Result<u64, Failure> {
        self.kernel.machine.step("receive-ahead")?;
        let lost = |error: std::io::Error| {
            Failure::new(FailureCode::KernelError, format!("receive_ahead: {error}"))
        };
        let mut stream = connection.try_clone().map_err(lost)?;
        stream.read_exact(&mut [0]).map_err(lost)?;
        Ok(1)
    }
}

impl Destination for FakeDestination {
    fn pid(&self) -> u32 {
        self.pid
    }

    fn build(&mut self, captured: &Captured, _ask: Option<Ask<'_>>) -> Result<(), Failure> {
        self.kernel.machine.step("build")?;
        let left = self.kernel.machine.life().refuses_built;
        if left > 0 {
            self.kernel.machine.refuse_built(left - 1);
            let missing = obstacle("file-missing", Side::Destination);
            return Err(Failure::not_movable(vec![missing]));
        }
        if !self.is_restore {
            self.captured.clone_from(&captured.records);
        }
        Ok(())
    }

    fn prepare(
        &mut self,
        plan: &ArrivalPlan<'_>,
        _store: Option<PageStore>,
    ) -> Result<Prepared, Failure> {
        Ok(Prepared {
            has_room: plan.precopy_bytes != 0,
        })
    }

    fn receive_head_start(&mut self, _: &[Box<dyn Connection>]) -> Result<(), Failure> {
        Err(Failure::new(
            FailureCode::SystemError,
            "this machine allows no head start",
        ))
    }

    fn fetch_private_copies(&mut self, _ask: Ask<'_>) -> Result<(), Failure> {
        Ok(())
    }

    fn wanted(&mut self) -> Result<Vec<u8>, Failure> {
        Ok(Vec::new())
    }

    fn receive_files(&mut self, _connection: &dyn Connection) -> Result<u64, Failure> {
        Ok(0)
    }

    fn precopy(
        &mut self,
        streams: &[Box<dyn Connection>],
        prepared: Prepared,
    ) -> Result<Precopied, Failure> {
        Ok(Precopied::Pages(match prepared.has_room {
            true => self.receive_round(streams[0].as_ref())?,
            false => 0,
        }))
    }

    fn transfer(&mut self, connection: &dyn Connection) -> Result<Received, Failure> {
        self.kernel.machine.step("receive")?;
        let lost = |error: std::io::Error| {
            Failure::new(FailureCode::KernelError, format!("receive_pages: {error}"))
        };
        let mut stream = connection.try_clone().map_err(lost)?;
        match self.is_restore {
            true => stream.read_to_end(&mut Vec::new()).map(drop),
            false => stream.read_exact(&mut [0; MEMORY as usize]),
        }
        .map_err(lost)?;
        let totals = PageTotals {
            pages: MEMORY / 4096,
            zero_pages: 0,
            bytes: MEMORY,
        };
        Ok(Received {
            totals,
            needs_postcopy: false,
        })
    }

    fn rebuild(&mut self, _postcopy: Vec<Box<dyn Connection>>) -> Result<Ready, Failure> {
        self.kernel.machine.step("finish")?;
        let (session, pid) = (self.session, self.pid);
        self.kernel
            .call(|kernel| kernel.freeze(session, &[pid], Duration::from_secs(1)))?;
        self.kernel
            .call(|kernel| kernel.restore(session, pid, &self.captured))?;
        Ok(Ready {
            pid,
            notes: self.differences(),
            served_shares: Vec::new(),
            came_home: false,
        })
    }

    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure> {
        self.kernel.machine.step("commit")?;
        self.kernel.call(|kernel| kernel.commit(self.session))?;
        Ok(Box::new(FakeParked {
            kernel: self.kernel,
            session: self.session,
            pid: self.pid,
        }))
    }
}
