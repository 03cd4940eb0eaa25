// SPDX-License-Identifier: GPL-2.0
//! Two fake hosts with real agents, and a network between them.
#![allow(dead_code, reason = "each test uses what it needs")]

use pmig_agent::agent::Agent;
use pmig_agent::api::migrate::MigrateRequest;
use pmig_agent::fake::FakeMachine;
use pmig_agent::faults::Faults;
use pmig_agent::journal::Journal;
use pmig_agent::options::Options;
use pmig_net::cancel::Cancel;
use pmig_net::link::LinkOptions;
use pmig_net::transport::memory::Network;
use pmig_net::transport::Connection;
use pmig_net::transport::Listener;
use pmig_proto::Failure;
use pmig_proto::MigrationReport;
use pmig_proto::StrategyName;
use pmig_proto::Target;
use pmig_sys::kernel::fake::FakeHost;
use std::sync::mpsc;
use std::sync::Arc;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;
use std::time::Instant;
use tempfile::TempDir;

/// The marker that identifies the migrated process on either host.
pub(crate) const IDENTITY: u64 = 0x1dea;
/// Its PID on the first host.
pub(crate) const PID: u32 = 42;

/// One host. Its processes and its disk outlive its agents.
pub(crate) struct Host {
    pub(crate) name: &'static str,
    pub(crate) fake: FakeHost,
    pub(crate) dir: TempDir,
    pub(crate) network: Network,
    pub(crate) machine: FakeMachine,
    pub(crate) agent: Arc<Agent>,
}

pub(crate) fn options() -> Options {
    Options {
        link: LinkOptions {
            ping: Duration::from_millis(100),
            silence: Duration::from_secs(3),
        },
        step_limit: Duration::from_secs(20),
        doubt_first_delay: Duration::from_millis(20),
        doubt_last_delay: Duration::from_millis(100),
        doubt_wait: Duration::from_secs(2),
        ..Options::default()
    }
}

impl Host {
    pub(crate) fn new(network: &Network, name: &'static str, faults: &[&str]) -> Self {
        Self::with_options(network, name, faults, options())
    }

    pub(crate) fn with_options(
        network: &Network,
        name: &'static str,
        faults: &[&str],
        options: Options,
    ) -> Self {
        let fake = FakeHost::default();
        let dir = tempfile::tempdir().expect("a directory");
        let machine = FakeMachine::new(fake.clone());
        let agent = start(network, name, &machine, &dir, faults, options);
        Self {
            name,
            fake,
            dir,
            network: network.clone(),
            machine,
            agent,
        }
    }

    /// Crashes the agent and starts another.
    pub(crate) fn restart(&mut self, faults: &[&str]) {
        self.kill();
        self.start(faults);
    }

    pub(crate) fn kill(&mut self) {
        self.agent.crash();
        self.machine.die();
        self.network.silence(self.name);
    }

    pub(crate) fn start(&mut self, faults: &[&str]) {
        self.start_on(FakeMachine::new(self.fake.clone()), faults);
    }

    /// Starts an agent on `machine`, which may have faults set up in advance.
    pub(crate) fn start_on(&mut self, machine: FakeMachine, faults: &[&str]) {
        let (network, dir) = (&self.network, &self.dir);
        self.agent = start(network, self.name, &machine, dir, faults, options());
        self.machine = machine;
    }

    pub(crate) fn migrate(&self, pid: u32, to: &str) -> Result<MigrationReport, Failure> {
        self.agent
            .migrate(&request(pid, to), &Cancel::new(), &|_| {})
            .map(|migrated| migrated.report)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.agent.end();
    }
}

pub(crate) fn request(pid: u32, to: &str) -> MigrateRequest {
    MigrateRequest {
        host: to.to_owned(),
        port: 1,
        // Pre-copy runs every phase.
        strategy: StrategyName::PreCopy,
        streams: Some(2),
        ..MigrateRequest::of(Target::Process(pid))
    }
}

fn start(
    network: &Network,
    name: &'static str,
    machine: &FakeMachine,
    dir: &TempDir,
    faults: &[&str],
    options: Options,
) -> Arc<Agent> {
    let journal = Journal::open(dir.path()).expect("a journal");
    let slot: Arc<OnceLock<Arc<Agent>>> = Arc::default();
    let kill = {
        let (machine, slot) = (machine.clone(), slot.clone());
        Box::new(move || {
            slot.get().expect("the agent runs").crash();
            machine.die();
        })
    };
    let faults = faults
        .iter()
        .map(|fault| fault.parse().expect("a fault"))
        .collect();
    let faults = Faults::with_kill(faults, kill);
    let transport = Arc::new(network.transport(name));
    let agent = Agent::new(machine.clone().into(), transport, journal, options, faults);
    slot.set(agent.clone()).expect("set once");
    agent.recover().expect("recovered");
    let (accepts, has_begun) = mpsc::channel();
    let (serving, listener) = (agent.clone(), Watched(network.listen(name), accepts));
    thread::spawn(move || serving.serve(&listener));
    // Until then it would name another port, and its peer would take one pod's members for those of two hosts.
    has_begun.recv().expect("it serves");
    agent
}

/// Reports each call of `accept`.
#[derive(Debug)]
struct Watched<L>(L, mpsc::Sender<()>);

impl<L: Listener> Listener for Watched<L> {
    fn accept(&self, timeout: Duration) -> std::io::Result<Option<Box<dyn Connection>>> {
        // Only the first is awaited.
        let _ = self.1.send(());
        self.0.accept(timeout)
    }

    fn port(&self) -> u16 {
        self.0.port()
    }
}

/// Two hosts, with the process on the first.
pub(crate) fn two_hosts(
    source_faults: &[&str],
    destination_faults: &[&str],
) -> (Network, Host, Host) {
    let network = Network::default();
    let a = Host::new(&network, "a", source_faults);
    let b = Host::new(&network, "b", destination_faults);
    a.fake.start(PID, IDENTITY);
    (network, a, b)
}

/// Waits until `holds` returns true.
pub(crate) fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(
            begin.elapsed() < Duration::from_secs(15),
            "this never came true: {what}"
        );
        thread::sleep(Duration::from_millis(5));
    }
}

/// Waits until nothing is frozen or in doubt on either host.
pub(crate) fn settle(case: &str, a: &Host, b: &Host) {
    let is_quiet = |host: &Host| {
        let status = host.agent.status().expect("a status");
        status.active.is_empty() && status.in_doubt.is_empty() && status.sessions.is_empty()
    };
    let begin = Instant::now();
    while !(is_quiet(a) && is_quiet(b)) {
        assert!(
            begin.elapsed() < Duration::from_secs(15),
            "{case}: never settled: {:#?} {:#?}",
            a.agent.status(),
            b.agent.status()
        );
        // Two copies must never run, not even briefly.
        assert!(
            a.fake.running(IDENTITY) + b.fake.running(IDENTITY) <= 1,
            "{case}: two copies"
        );
        thread::sleep(Duration::from_millis(5));
    }
}

/// Asserts that exactly one copy runs. Returns whether it is on the source.
pub(crate) fn runs_on_source(case: &str, a: &Host, b: &Host) -> bool {
    let copies = (a.fake.running(IDENTITY), b.fake.running(IDENTITY));
    match copies {
        (1, 0) => true,
        (0, 1) => false,
        _ => panic!("{case}: {copies:?} copies"),
    }
}

/// Returns the PID of the process on `host`.
pub(crate) fn pid_on(host: &Host) -> u32 {
    (1..2000)
        .find(|pid| {
            host.fake
                .process(*pid)
                .is_some_and(|process| process.identity == IDENTITY)
        })
        .expect("the process")
}
