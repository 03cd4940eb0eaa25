// SPDX-License-Identifier: GPL-2.0
//! The fake [`Source`].

use crate::fake::FakeMachine;
use crate::fake::FakeParked;
use crate::fake::Handle;
use crate::fake::MEMORY;
use crate::machine::Captured;
use crate::machine::Parked;
use crate::machine::Rounds;
use crate::machine::Route;
use crate::machine::Source;
use crate::plan::Plan;
use crate::retry;
use crate::survey::Survey;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::writer::Writer;
use pmig_memory::postcopy::request::ProcessMemory;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_sys::kernel::PageTotals;
use std::io::Write;
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct FakeSource {
    kernel: Handle,
    migration: MigrationId,
    session: u32,
    pid: u32,
    captured: Vec<u8>,
}

impl FakeSource {
    pub(crate) fn new(
        machine: &FakeMachine,
        migration: MigrationId,
        plan: &Plan,
        _survey: &Survey,
    ) -> Result<Self, Failure> {
        let pid = plan.request.target.pid();
        let kernel = machine.open()?;
        let session = kernel.call(|kernel| kernel.session_new(Role::Source.into(), migration))?;
        Ok(Self {
            kernel,
            migration,
            session,
            pid,
            captured: Vec::new(),
        })
    }

    pub(crate) fn send_round(
        &self,
        connection: Option<&dyn Connection>,
    ) -> Result<PageTotals, Failure> {
        self.kernel.machine.step("send-ahead")?;
        let lost = |error: std::io::Error| {
            Failure::new(FailureCode::KernelError, format!("send_ahead: {error}"))
        };
        if let Some(connection) = connection {
            let mut stream = connection.try_clone().map_err(lost)?;
            stream.write_all(&[7]).map_err(lost)?;
        }
        Ok(PageTotals {
            pages: 1,
            ..PageTotals::default()
        })
    }
}

impl Source for FakeSource {
    fn container(&self) -> &[u8] {
        &[]
    }

    fn read_image(&mut self) -> Result<Vec<u8>, Failure> {
        Err(Failure::new(
            FailureCode::ProtocolError,
            "the peer asks for the image of what is no container",
        ))
    }

    fn prepare(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn send_files(&mut self, _: &Survey, _: &[u8], _: &dyn Connection) -> Result<u64, Failure> {
        Ok(0)
    }

    fn memory(&self) -> Result<Option<ProcessMemory>, Failure> {
        Ok(None)
    }

    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    fn head_start(
        &mut self,
        _: &[Box<dyn Connection>],
        _: (&Rounds<'_>, u64),
        _: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        Ok(())
    }

    fn precopy(
        &mut self,
        route: Route<'_>,
        rounds: Option<&Rounds<'_>>,
        _progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        match (route, rounds) {
            (_, None) => Ok(PageTotals::default()),
            (
                Route::Host {
                    streams,
                    has_store: false,
                },
                _,
            ) => self.send_round(Some(streams[0].as_ref())),
            _ => self.send_round(None),
        }
    }

    fn forget_precopy(&mut self) {}

    fn save(&mut self, _writer: &mut Writer) -> Result<Description, Failure> {
        self.kernel.machine.step("send")?;
        Ok(Description {
            records: self.kernel.machine.checkpoints()?.records.clone(),
            container: self.captured.clone(),
            ..Description::default()
        })
    }

    fn freeze(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.kernel.machine.step("freeze")?;
        self.kernel
            .call(|kernel| kernel.freeze(self.session, &[self.pid], deadline))
            .map(drop)
    }

    fn capture(&mut self, _least: Option<u64>) -> Result<Captured, Failure> {
        self.kernel.machine.step("capture")?;
        self.kernel
            .machine
            .step("keep-user")
            .map_err(|_| retry::user_changed())?;
        let records = self
            .kernel
            .call(|kernel| kernel.capture(self.session, &[self.pid]))?;
        self.captured.clone_from(&records);
        Ok(Captured {
            records,
            memory_bytes: MEMORY,
            ..Captured::default()
        })
    }

    fn thaw(&mut self) -> Result<(), Failure> {
        let (session, migration) = (self.session, self.migration);
        self.kernel.call(|kernel| kernel.session_end(session))?;
        let role = Role::Source.into();
        self.session = self
            .kernel
            .call(|kernel| kernel.session_new(role, migration))?;
        Ok(())
    }

    fn transfer(
        &mut self,
        _wanted: Option<&[u8]>,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        self.kernel.machine.step("send")?;
        let lost = |error: std::io::Error| {
            Failure::new(FailureCode::KernelError, format!("send_pages: {error}"))
        };
        let mut stream = connection.try_clone().map_err(lost)?;
        stream.write_all(&[7; MEMORY as usize]).map_err(lost)?;
        let totals = PageTotals {
            pages: MEMORY / 4096,
            zero_pages: 1,
            bytes: MEMORY,
        };
        progress(totals);
        Ok(totals)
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

    fn abort(self: Box<Self>) -> Result<(), Failure> {
        if self.kernel.machine.life().is_dead {
            return Ok(());
        }
        self.kernel.call(|kernel| kernel.session_end(self.session))
    }
}
