// SPDX-License-Identifier: GPL-2.0
//! Runs the agent on a program's implementation of the released traits, which get their calls in the released order.

use crate::host::streams::lost;
use crate::machine::Captured;
use crate::machine::Destination;
use crate::machine::Machine;
use crate::machine::Parked;
use crate::machine::Received;
use crate::machine::Rounds;
use crate::machine::Route;
use crate::machine::Source;
use crate::outcome::Precopied;
use crate::outcome::Rebuilt;
use crate::plan::ArrivalPlan;
use crate::plan::Goal;
use crate::plan::Plan;
use crate::process::Process;
use crate::released::traits;
use crate::released::types;
use crate::survey::Survey;
use crate::tie_table::table::TieTable;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::writer::Writer;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateExtras;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Prepared;
use pmig_proto::Ready;
use pmig_proto::Role;
use pmig_proto::Target;
use pmig_runtime::container::transfer::Parts;
use pmig_state::compat::facts::HostFacts;
use pmig_state::memory::page_store::PageStore;
use pmig_state::memory::postcopy::receiver::PostcopyTransfer;
use pmig_state::memory::postcopy::request::ProcessMemory;
use pmig_state::memory::precopy::order::Order;
use pmig_state::resources::private_copies::transfer::Ask;
use pmig_sys::kernel::PageTotals;
use pmig_sys::kernel::SessionInfo;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// An implementation of a released trait, as one of the agent's.
#[derive(Debug)]
pub(super) struct Foreign<T>(pub(super) T);

impl Machine for Foreign<Arc<dyn traits::Machine>> {
    fn facts(&self) -> Result<Vec<u8>, Failure> {
        self.0.facts()
    }

    fn compare(&self, facts: &[u8], role: Role) -> Result<Vec<ObstacleReport>, Failure> {
        self.0.compare(facts, role)
    }

    fn fit(&self, facts: &[u8], records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        self.0.fit(facts, records)
    }

    fn group(&self, target: &Target) -> Result<Vec<u32>, Failure> {
        self.0.group(target)
    }

    fn members(&self, plan: &Plan) -> Result<Vec<Plan>, Failure> {
        match plan.companions.is_empty() {
            true => Ok(Vec::new()),
            false => Err(Failure::new(
                pmig_proto::FailureCode::NotMovable,
                "this agent migrates one target at a time",
            )),
        }
    }

    fn group_size(&self, survey: &Survey) -> usize {
        survey.pod_size()
    }

    fn admit(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        self.0.admit(records)
    }

    fn saved_facts(&self) -> Result<HostFacts, Failure> {
        self.0.saved_facts()
    }

    fn identify(&self, pid: u32) -> io::Result<Process> {
        self.0.identify(pid)
    }

    fn state_directory(&self) -> Option<&Path> {
        self.0.state_directory()
    }

    fn ties(&self) -> Option<Arc<TieTable>> {
        self.0.ties()
    }

    fn take_remains(&self) -> Vec<(MigrationId, ObstacleReport)> {
        Vec::new()
    }

    fn sessions(&self) -> Result<Vec<SessionInfo>, Failure> {
        self.0.sessions()
    }

    fn resume(&self, session: &SessionInfo) -> Result<Box<dyn PostcopyTransfer>, Failure> {
        self.0.resume(session)
    }

    fn survey(&self, plan: &Plan) -> Result<Survey, Failure> {
        let extras = MigrateExtras {
            copies: plan.copies,
            addresses: plan.addresses.clone(),
        };
        let survey = self.0.survey_with(&plan.target, &extras, &plan.options)?;
        Ok(survey.to_live())
    }

    fn receive(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure> {
        self.0.receive(&types::Survey::from_live(survey))
    }

    fn source(
        &self,
        migration: MigrationId,
        plan: &Plan,
        survey: &Survey,
        store: Option<PageStore>,
    ) -> Result<Box<dyn Source>, Failure> {
        let (target, survey) = (&plan.target, &types::Survey::from_live(survey));
        let mut source = match plan.goal {
            Goal::Host => self.0.source(migration, target, survey)?,
            Goal::Checkpoint { stops } => {
                self.0
                    .source_to_save(migration, target, survey, plan.user.as_ref(), stops)?
            }
        };
        source.use_options(&plan.options);
        if let Some(destination) = &plan.destination {
            source.goes_to(destination);
        }
        if plan.is_ordered {
            source.use_orders();
        }
        if let Some(store) = store {
            source.use_shelf(store);
        }
        Ok(Box::new(Foreign(source)))
    }

    fn allows_head_start(&self, _: &ArrivalPlan<'_>, _: &str) -> Result<bool, Failure> {
        Ok(false)
    }

    fn destination(
        &self,
        plan: &ArrivalPlan<'_>,
        container: Parts<'_>,
    ) -> Result<Box<dyn Destination>, Failure> {
        let mut inner = self.0.destination_from(
            plan.migration,
            plan.survey,
            plan.clock_offset_ns,
            container,
            plan.allowance,
        )?;
        if let Some(source) = &plan.source {
            inner.comes_from(source);
        }
        if let Some(checkpoint) = &plan.checkpoint {
            inner.use_checkpoint(checkpoint.clone());
        }
        let is_restore = plan.checkpoint.is_some();
        Ok(Box::new(ForeignDestination { inner, is_restore }))
    }

    fn adopt(&self, session: &SessionInfo) -> Result<Box<dyn Parked>, Failure> {
        Ok(Box::new(Foreign(self.0.adopt(session)?)))
    }
}

impl Source for Foreign<Box<dyn traits::Source>> {
    fn container(&self) -> &[u8] {
        self.0.container()
    }

    fn read_image(&mut self) -> Result<Vec<u8>, Failure> {
        self.0.read_image()
    }

    fn freeze(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.0.freeze(deadline)
    }

    fn thaw(&mut self) -> Result<(), Failure> {
        self.0.thaw()
    }

    fn save(&mut self, writer: &mut Writer) -> Result<Description, Failure> {
        self.0.save(writer)
    }

    fn memory(&self) -> Result<Option<ProcessMemory>, Failure> {
        self.0.memory()
    }

    fn notes(&self) -> Vec<String> {
        self.0.notes()
    }

    fn abort(self: Box<Self>) -> Result<(), Failure> {
        self.0.abort()
    }

    fn prepare(&mut self) -> Result<(), Failure> {
        self.0.finish_preparing()
    }

    fn send_files(
        &mut self,
        survey: &Survey,
        wanted: &[u8],
        connection: &dyn Connection,
    ) -> Result<u64, Failure> {
        self.0
            .send_copies(&types::Survey::from_live(survey), wanted, connection)
    }

    fn head_start(
        &mut self,
        streams: &[Box<dyn Connection>],
        _: (&Rounds<'_>, u64),
        _: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        // The released trait has none, so it is empty.
        let sent = streams[0]
            .try_clone()
            .and_then(|mut first| Order::End.write(&mut first));
        sent.map(drop).map_err(lost)
    }

    fn precopy(
        &mut self,
        route: Route<'_>,
        rounds: Option<&Rounds<'_>>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        let sent = match route {
            Route::Checkpoint(writer) => rounds.map(|rounds| {
                let rounds = types::Rounds::from_live(rounds, None);
                self.0.save_ahead(&rounds, writer, progress)?;
                Ok(PageTotals::default())
            }),
            Route::Host { streams, has_store } => {
                let first = (!has_store).then(|| streams[0].as_ref());
                self.0.use_streams(streams)?;
                let rounds = rounds.map(|rounds| types::Rounds::from_live(rounds, first));
                rounds.map(|rounds| self.0.send_ahead(&rounds, progress))
            }
        };
        Ok(sent.transpose()?.unwrap_or_default())
    }

    fn forget_precopy(&mut self) {
        self.0.forget_ahead();
    }

    fn capture(&mut self, least: Option<u64>) -> Result<Captured, Failure> {
        Ok(self.0.capture(least)?.to_live())
    }

    fn transfer(
        &mut self,
        wanted: Option<&[u8]>,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        if let Some(wanted) = wanted {
            self.0.want(wanted)?;
        }
        self.0.send_pages(connection, progress)
    }

    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure> {
        Ok(Box::new(Foreign(self.0.commit()?)))
    }
}

#[derive(Debug)]
struct ForeignDestination {
    inner: Box<dyn traits::Destination>,
    is_restore: bool,
}

impl Destination for ForeignDestination {
    fn pid(&self) -> u32 {
        self.inner.pid()
    }

    fn receive_head_start(&mut self, _: &[Box<dyn Connection>]) -> Result<(), Failure> {
        Err(Failure::new(
            FailureCode::SystemError,
            "this machine allows no head start",
        ))
    }

    fn fetch_private_copies(&mut self, ask: Ask<'_>) -> Result<(), Failure> {
        self.inner.fetch_private_copies(ask)
    }

    fn wanted(&mut self) -> Result<Vec<u8>, Failure> {
        self.inner.wanted()
    }

    fn prepare(
        &mut self,
        plan: &ArrivalPlan<'_>,
        store: Option<PageStore>,
    ) -> Result<Prepared, Failure> {
        self.inner.reach_home()?;
        self.inner.preopen()?;
        if let Some(store) = store {
            self.inner.use_shelf(store);
        }
        if plan.is_ordered {
            self.inner.use_orders();
        }
        let ahead = plan.precopy_bytes != 0 && self.inner.has_room(plan.precopy_bytes);
        if plan.may_defer {
            self.inner.allow_deferral();
        }
        if plan.expects_postcopy && !ahead {
            self.inner.expect_lack();
        }
        Ok(Prepared { ahead })
    }

    fn receive_files(&mut self, connection: &dyn Connection) -> Result<u64, Failure> {
        self.inner.receive_copies(connection)
    }

    fn precopy(
        &mut self,
        streams: &[Box<dyn Connection>],
        prepared: Prepared,
    ) -> Result<Precopied, Failure> {
        self.inner.use_streams(streams)?;
        let pages = match prepared.ahead {
            true => self.inner.receive_ahead(streams[0].as_ref())?,
            false => {
                self.inner.prebuild();
                0
            }
        };
        self.inner.wait_for_home()?;
        Ok(Precopied::Pages(pages))
    }

    fn build(&mut self, captured: &Captured, ask: Option<Ask<'_>>) -> Result<(), Failure> {
        let captured = types::Captured::from_live(captured);
        match ask {
            Some(ask) => self.inner.build_with(&captured, ask),
            None => self.inner.build(&captured),
        }
    }

    fn transfer(&mut self, connection: &dyn Connection) -> Result<Received, Failure> {
        if self.is_restore {
            self.inner
                .use_streams(&[connection.try_clone().map_err(lost)?])?;
        }
        Ok(Received {
            totals: self.inner.receive_pages(connection)?,
            needs_postcopy: self.inner.is_supplied(),
        })
    }

    fn rebuild(&mut self, postcopy: Vec<Box<dyn Connection>>) -> Result<Rebuilt, Failure> {
        for connection in postcopy {
            self.inner.connect(connection);
        }
        self.inner.finish()?;
        let (pid, notes) = (self.inner.pid(), self.inner.notes());
        Ok(Rebuilt::decode(Ready { pid, notes }))
    }

    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure> {
        Ok(Box::new(Foreign(self.inner.commit()?)))
    }
}

impl Parked for Foreign<Box<dyn traits::Parked>> {
    fn pid(&self) -> u32 {
        self.0.pid()
    }

    /// The released trait has no such step.
    fn prepare_thaw(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn thaw(&mut self) -> Result<i64, Failure> {
        self.0.thaw()
    }

    fn memory(&self) -> Result<ProcessMemory, Failure> {
        self.0.memory()
    }

    fn kill(&mut self) -> Result<Option<ObstacleReport>, Failure> {
        self.0.kill().map(|()| self.0.remains())
    }

    fn postcopy(self: Box<Self>) -> Option<Box<dyn PostcopyTransfer>> {
        self.0.supply()
    }
}
