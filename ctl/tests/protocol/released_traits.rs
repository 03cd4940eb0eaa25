// SPDX-License-Identifier: GPL-2.0
//! Programs that implement or call the traits of release 0.4.0. The signatures are those of that release: do not edit them.
#![allow(deprecated)]

use crate::common::*;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::reader::Checkpoint;
use pmig_checkpoint::writer::Writer;
use pmig_ctl::agent::fake::FakeMachine;
use pmig_ctl::agent::Agent;
use pmig_ctl::agent::Allowance;
use pmig_ctl::agent::Captured;
use pmig_ctl::agent::Destination;
use pmig_ctl::agent::Faults;
use pmig_ctl::agent::Machine;
use pmig_ctl::agent::Parked;
use pmig_ctl::agent::Rounds;
use pmig_ctl::agent::Source;
use pmig_ctl::agent::Survey;
use pmig_ctl::journal::Journal;
use pmig_ctl::kernel::fake::FakeHost;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::MigrateExtras;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_proto::Target;
use pmig_runtime::container::transfer::Parts;
use pmig_state::compat::facts::HostFacts;
use pmig_state::memory::page_store::PageStore;
use pmig_state::memory::postcopy::receiver::PostcopyTransfer;
use pmig_state::memory::postcopy::request::ProcessMemory;
use pmig_state::resources::private_copies::transfer::Ask;
use pmig_state::user::User;
use pmig_sys::kernel::PageTotals;
use pmig_sys::kernel::SessionInfo;
use std::path::Path;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

type Calls = Arc<Mutex<Vec<&'static str>>>;

/// Records each call, and passes it on.
#[derive(Debug)]
struct Traced<T>(T, Calls);

impl<T> Traced<T> {
    fn note(&self, call: &'static str) {
        self.1.lock().expect("not poisoned").push(call);
    }
}

impl Machine for Traced<FakeMachine> {
    fn facts(&self) -> Result<Vec<u8>, Failure> {
        self.0.facts()
    }
    fn compare(&self, facts: &[u8], role: Role) -> Result<Vec<ObstacleReport>, Failure> {
        self.0.compare(facts, role)
    }
    fn fit(&self, facts: &[u8], records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        self.0.fit(facts, records)
    }
    fn survey(&self, target: &Target, extras: &MigrateExtras) -> Result<Survey, Failure> {
        self.0.survey(target, extras)
    }
    fn group(&self, target: &Target) -> Result<Vec<u32>, Failure> {
        self.0.group(target)
    }
    fn survey_with(
        &self,
        target: &Target,
        extras: &MigrateExtras,
        options: &MigrateOptions,
    ) -> Result<Survey, Failure> {
        self.0.survey_with(target, extras, options)
    }
    fn admit(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        self.0.admit(records)
    }
    fn receive(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure> {
        self.0.receive(survey)
    }
    fn source(
        &self,
        migration: MigrationId,
        target: &Target,
        survey: &Survey,
    ) -> Result<Box<dyn Source>, Failure> {
        Ok(Box::new(Traced(
            self.0.source(migration, target, survey)?,
            self.1.clone(),
        )))
    }
    fn source_to_save(
        &self,
        id: MigrationId,
        target: &Target,
        survey: &Survey,
        user: Option<&User>,
        stops: bool,
    ) -> Result<Box<dyn Source>, Failure> {
        Ok(Box::new(Traced(
            self.0.source_to_save(id, target, survey, user, stops)?,
            self.1.clone(),
        )))
    }
    fn saved_facts(&self) -> Result<HostFacts, Failure> {
        self.0.saved_facts()
    }
    fn state_directory(&self) -> Option<&Path> {
        self.0.state_directory()
    }
    fn destination(
        &self,
        migration: MigrationId,
        survey: &[u8],
        clock_offset_ns: i64,
        container: &[u8],
        allowance: &Allowance,
    ) -> Result<Box<dyn Destination>, Failure> {
        Ok(Box::new(Traced(
            self.0
                .destination(migration, survey, clock_offset_ns, container, allowance)?,
            self.1.clone(),
        )))
    }
    fn destination_from(
        &self,
        migration: MigrationId,
        survey: &[u8],
        clock_offset_ns: i64,
        container: Parts<'_>,
        allowance: &Allowance,
    ) -> Result<Box<dyn Destination>, Failure> {
        Ok(Box::new(Traced(
            self.0
                .destination_from(migration, survey, clock_offset_ns, container, allowance)?,
            self.1.clone(),
        )))
    }
    fn sessions(&self) -> Result<Vec<SessionInfo>, Failure> {
        self.0.sessions()
    }
    fn adopt(&self, session: &SessionInfo) -> Result<Box<dyn Parked>, Failure> {
        Ok(Box::new(Traced(self.0.adopt(session)?, self.1.clone())))
    }
    fn resume(&self, session: &SessionInfo) -> Result<Box<dyn PostcopyTransfer>, Failure> {
        self.0.resume(session)
    }
}

impl Source for Traced<Box<dyn Source>> {
    fn container(&self) -> &[u8] {
        self.0.container()
    }
    fn read_image(&mut self) -> Result<Vec<u8>, Failure> {
        self.note("read_image");
        self.0.read_image()
    }
    fn notes(&self) -> Vec<String> {
        self.note("notes");
        self.0.notes()
    }
    fn use_options(&mut self, options: &MigrateOptions) {
        self.note("use_options");
        self.0.use_options(options)
    }
    fn goes_to(&mut self, destination: &PeerAddress) {
        self.note("goes_to");
        self.0.goes_to(destination)
    }
    fn use_orders(&mut self) {
        self.note("use_orders");
        self.0.use_orders()
    }
    fn finish_preparing(&mut self) -> Result<(), Failure> {
        self.note("finish_preparing");
        self.0.finish_preparing()
    }
    fn send_copies(
        &mut self,
        survey: &Survey,
        wanted: &[u8],
        connection: &dyn Connection,
    ) -> Result<u64, Failure> {
        self.note("send_copies");
        self.0.send_copies(survey, wanted, connection)
    }
    fn use_streams(&mut self, connections: &[Box<dyn Connection>]) -> Result<(), Failure> {
        self.note("use_streams");
        self.0.use_streams(connections)
    }
    fn send_ahead(
        &mut self,
        rounds: &Rounds<'_>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        self.note("send_ahead");
        self.0.send_ahead(rounds, progress)
    }
    fn use_shelf(&mut self, page_store: PageStore) {
        self.note("use_shelf");
        self.0.use_shelf(page_store)
    }
    fn forget_ahead(&mut self) {
        self.note("forget_ahead");
        self.0.forget_ahead()
    }
    fn freeze(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.note("freeze");
        self.0.freeze(deadline)
    }
    fn capture(&mut self, least: Option<u64>) -> Result<Captured, Failure> {
        self.note("capture");
        self.0.capture(least)
    }
    fn memory(&self) -> Result<Option<ProcessMemory>, Failure> {
        self.note("memory");
        self.0.memory()
    }
    fn thaw(&mut self) -> Result<(), Failure> {
        self.note("thaw");
        self.0.thaw()
    }
    fn want(&mut self, wanted: &[u8]) -> Result<(), Failure> {
        self.note("want");
        self.0.want(wanted)
    }
    fn send_pages(
        &mut self,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        self.note("send_pages");
        self.0.send_pages(connection, progress)
    }
    fn save_ahead(
        &mut self,
        rounds: &Rounds<'_>,
        writer: &mut Writer,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        self.note("save_ahead");
        self.0.save_ahead(rounds, writer, progress)
    }
    fn save(&mut self, writer: &mut Writer) -> Result<Description, Failure> {
        self.note("save");
        self.0.save(writer)
    }
    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure> {
        self.note("commit");
        Ok(Box::new(Traced(self.0.commit()?, self.1)))
    }
    fn abort(self: Box<Self>) -> Result<(), Failure> {
        self.note("abort");
        self.0.abort()
    }
}

impl Destination for Traced<Box<dyn Destination>> {
    fn pid(&self) -> u32 {
        self.0.pid()
    }
    fn comes_from(&mut self, source: &PeerAddress) {
        self.note("comes_from");
        self.0.comes_from(source)
    }
    fn reach_home(&mut self) -> Result<(), Failure> {
        self.note("reach_home");
        self.0.reach_home()
    }
    fn wait_for_home(&mut self) -> Result<(), Failure> {
        self.note("wait_for_home");
        self.0.wait_for_home()
    }
    fn preopen(&mut self) -> Result<(), Failure> {
        self.note("preopen");
        self.0.preopen()
    }
    fn notes(&self) -> Vec<String> {
        self.note("notes");
        self.0.notes()
    }
    fn build(&mut self, captured: &Captured) -> Result<(), Failure> {
        self.note("build");
        self.0.build(captured)
    }
    fn fetch_private_copies(&mut self, ask: Ask<'_>) -> Result<(), Failure> {
        self.note("fetch_private_copies");
        self.0.fetch_private_copies(ask)
    }
    fn build_with(&mut self, captured: &Captured, ask: Ask<'_>) -> Result<(), Failure> {
        self.note("build_with");
        self.0.build_with(captured, ask)
    }
    fn wanted(&mut self) -> Result<Vec<u8>, Failure> {
        self.note("wanted");
        self.0.wanted()
    }
    fn receive_copies(&mut self, connection: &dyn Connection) -> Result<u64, Failure> {
        self.note("receive_copies");
        self.0.receive_copies(connection)
    }
    fn use_orders(&mut self) {
        self.note("use_orders");
        self.0.use_orders()
    }
    fn has_room(&self, bytes: u64) -> bool {
        self.note("has_room");
        self.0.has_room(bytes)
    }
    fn use_checkpoint(&mut self, checkpoint: Arc<Checkpoint>) {
        self.note("use_checkpoint");
        self.0.use_checkpoint(checkpoint)
    }
    fn use_shelf(&mut self, page_store: PageStore) {
        self.note("use_shelf");
        self.0.use_shelf(page_store)
    }
    fn use_streams(&mut self, connections: &[Box<dyn Connection>]) -> Result<(), Failure> {
        self.note("use_streams");
        self.0.use_streams(connections)
    }
    fn receive_ahead(&mut self, connection: &dyn Connection) -> Result<u64, Failure> {
        self.note("receive_ahead");
        self.0.receive_ahead(connection)
    }
    fn prebuild(&mut self) {
        self.note("prebuild");
        self.0.prebuild()
    }
    fn expect_lack(&mut self) {
        self.note("expect_lack");
        self.0.expect_lack()
    }
    fn allow_deferral(&mut self) {
        self.note("allow_deferral");
        self.0.allow_deferral()
    }
    fn is_supplied(&self) -> bool {
        self.note("is_supplied");
        self.0.is_supplied()
    }
    fn connect(&mut self, connection: Box<dyn Connection>) {
        self.note("connect");
        self.0.connect(connection)
    }
    fn receive_pages(&mut self, connection: &dyn Connection) -> Result<PageTotals, Failure> {
        self.note("receive_pages");
        self.0.receive_pages(connection)
    }
    fn finish(&mut self) -> Result<(), Failure> {
        self.note("finish");
        self.0.finish()
    }
    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure> {
        self.note("commit");
        Ok(Box::new(Traced(self.0.commit()?, self.1)))
    }
}

impl Parked for Traced<Box<dyn Parked>> {
    fn pid(&self) -> u32 {
        self.0.pid()
    }
    fn thaw(&mut self) -> Result<i64, Failure> {
        self.note("thaw");
        self.0.thaw()
    }
    fn kill(&mut self) -> Result<(), Failure> {
        self.note("kill");
        self.0.kill()
    }
    fn supply(self: Box<Self>) -> Option<Box<dyn PostcopyTransfer>> {
        self.note("supply");
        self.0.supply()
    }
    fn memory(&self) -> Result<ProcessMemory, Failure> {
        self.note("memory");
        self.0.memory()
    }
}

/// Gives `host` an agent on a traced machine.
fn trace(host: &mut Host) -> Calls {
    host.kill();
    let calls = Calls::default();
    let machine = Arc::new(Traced(FakeMachine::new(host.fake.clone()), calls.clone()));
    let transport = Arc::new(host.network.transport(host.name));
    let journal = Journal::open(host.dir.path()).expect("a journal");
    host.agent = Agent::new(machine, transport, journal, options(), Faults::default());
    let (agent, listener) = (host.agent.clone(), host.network.listen(host.name));
    std::thread::spawn(move || agent.serve(&listener));
    calls
}

#[test]
fn an_implementation_migrates_and_is_called_in_the_released_order() {
    let (_network, mut a, mut b) = two_hosts(&[], &[]);
    let calls = [trace(&mut a), trace(&mut b)];
    let report = a.migrate(PID, "b").expect("moved");
    settle("traced", &a, &b);
    assert!(!runs_on_source("traced", &a, &b));
    assert_eq!(
        (report.destination_pid, report.pages, report.pages_ahead),
        (pid_on(&b), 4, 1)
    );
    assert_eq!(report.notes, ["it has another PID here"]);
    let [source, destination] = calls.map(|calls| calls.lock().expect("not poisoned").join(" "));
    assert_eq!(
        source,
        "use_options goes_to finish_preparing use_streams send_ahead freeze capture send_pages \
         memory notes commit kill"
    );
    assert_eq!(
        destination,
        "comes_from reach_home preopen has_room use_streams receive_ahead wait_for_home build \
         receive_pages is_supplied finish notes commit thaw supply"
    );
}

#[test]
fn a_caller_parks_and_resumes_a_process_without_an_agent() -> Result<(), Failure> {
    let host = FakeHost::default();
    host.start(PID, IDENTITY);
    let (machine, target) = (FakeMachine::new(host.clone()), Target::Process(PID));
    let survey = machine.survey(&target, &MigrateExtras::default())?;
    let mut source = machine.source(MigrationId::from_bytes([1; 16]), &target, &survey)?;
    source.freeze(Duration::from_secs(1))?;
    assert_eq!(source.capture(None)?.memory_bytes, survey.memory_bytes);
    drop(source.commit()?);
    assert_eq!(host.running(IDENTITY), 0);
    let mut parked = machine.adopt(&machine.sessions()?[0])?;
    parked.thaw()?;
    assert_eq!((parked.pid(), host.running(IDENTITY)), (PID, 1));
    Ok(())
}
