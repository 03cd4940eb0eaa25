// SPDX-License-Identifier: GPL-2.0
//! `checkpoint --stop` and `restore` on a fake machine: whatever fails, the job runs once, or its checkpoint can be restored.

mod common;

use common::*;
use pmig_agent::api::checkpoint::CheckpointRequest;
use pmig_agent::api::checkpoint::Place;
use pmig_agent::api::checkpoint::RestoreRequest;
use pmig_agent::api::checkpoint::Settings;
use pmig_agent::checkpoint::saved::Saved;
use pmig_agent::client::Client;
use pmig_agent::fake::FakeCheckpoints;
use pmig_agent::fake::FakeMachine;
use pmig_agent::requests::LocalSocket;
use pmig_core::phase::Phase;
use pmig_net::transport::memory::Network;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Side;
use pmig_proto::Target;
use pmig_resources::codec::tree::TreeCodec;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

const FILE: &str = "job.pmig";

struct Site {
    host: Host,
    checkpoints: Arc<FakeCheckpoints>,
    socket: PathBuf,
}

impl Site {
    fn new(faults: &[&str]) -> Self {
        let host = Host::new(&Network::default(), "a", &[]);
        host.fake.start(PID, IDENTITY);
        let golden = File::open(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/checkpoints/v1/series/000001.full.pmig"
        ));
        let mut saved = Saved::open(vec![golden.expect("a file")]).expect("a checkpoint");
        saved
            .tree
            .processes
            .iter_mut()
            .for_each(|image| image.sent_ahead.clear());
        let checkpoints = Arc::new(FakeCheckpoints {
            directory: host.dir.path().to_owned(),
            facts: saved.summary.host,
            records: saved.tree.to_records(),
        });
        let mut own = Self {
            socket: host.dir.path().join("socket"),
            host,
            checkpoints,
        };
        own.restart(faults);
        own
    }

    fn restart(&mut self, faults: &[&str]) {
        self.host.kill();
        self.host.start_on(
            FakeMachine::new(self.host.fake.clone()).with_checkpoints(self.checkpoints.clone()),
            faults,
        );
        self.socket.as_mut_os_string().push("+");
        let (agent, socket) = (
            self.host.agent.clone(),
            LocalSocket::listen(&self.socket).expect("a socket"),
        );
        thread::spawn(move || agent.serve_requests(&socket));
    }

    fn directory(&self) -> File {
        File::open(&self.host.dir).expect("a directory")
    }

    fn file(&self) -> Option<File> {
        File::open(self.host.dir.path().join(FILE)).ok()
    }

    fn stop(&self) -> Result<(), Failure> {
        let request = CheckpointRequest {
            target: Target::Process(PID),
            place: Place::File(FILE.into()),
            settings: Settings::default(),
            stops: true,
            forces: false,
            timeout_ms: None,
            with_data: false,
            accepted: Vec::new(),
        };
        Client::connect(&self.socket)?
            .checkpoint(&request, self.directory().as_fd(), drop)
            .map(drop)
    }

    fn restore(&self) -> Result<(), Failure> {
        let request = RestoreRequest {
            has_directory: true,
            ..RestoreRequest::default()
        };
        let files = [self.file().expect("the checkpoint"), self.directory()];
        Client::connect(&self.socket)?
            .restore(&request, &files.each_ref().map(File::as_fd), drop)
            .map(drop)
    }

    /// Returns how many copies run once nothing is frozen.
    fn running(&self, case: &str) -> usize {
        wait_until(case, || {
            let status = self.host.agent.status().expect("a status");
            status.active.is_empty() && status.sessions.is_empty()
        });
        self.host.fake.running(IDENTITY)
    }

    fn ensure_restored_once(&self, case: &str) {
        if self.running(case) == 0 {
            self.restore()
                .unwrap_or_else(|failure| panic!("{case}: {failure}"));
        }
        assert_eq!(
            self.restore().map_err(|failure| failure.code),
            Err(FailureCode::CheckpointClaimed),
            "{case}"
        );
        assert_eq!(self.running(case), 1, "{case}");
    }
}

/// Runs `case` with a failure and with the agent's death at both ends of each phase.
fn with_each_fault(side: &str, phases: &[Phase], case: impl Fn(&str) + Sync) {
    let places = phases
        .iter()
        .flat_map(|phase| ["begin", "end"].map(|edge| format!("{side}:{phase}:{edge}")));
    let faults: Vec<_> = places
        .flat_map(|place| ["error", "kill"].map(|action| format!("{place}:{action}")))
        .collect();
    thread::scope(|scope| {
        faults
            .iter()
            .for_each(|fault| drop(scope.spawn(|| case(fault))))
    });
}

#[test]
fn a_job_runs_on_unless_its_checkpoint_is_published() {
    use Phase::*;
    with_each_fault(
        "source",
        &[Admit, Freeze, Capture, Transfer, Commit, Release],
        |fault| {
            let mut site = Site::new(&[fault]);
            assert!(site.stop().is_err(), "{fault}");
            site.restart(&[]);
            assert_eq!(
                site.running(fault),
                usize::from(site.file().is_none()),
                "{fault}"
            );
            assert_eq!(site.file().is_some(), fault.contains("release"), "{fault}");
            if site.file().is_none() {
                site.stop()
                    .unwrap_or_else(|failure| panic!("{fault}: {failure}"));
            }
            site.ensure_restored_once(fault);
        },
    );
}

#[test]
fn a_restore_that_fails_can_be_repeated() {
    use Phase::*;
    with_each_fault(
        "destination",
        &[
            Negotiate, Admit, Prepare, Capture, Transfer, Rebuild, Commit, Thaw,
        ],
        |fault| {
            let mut site = Site::new(&[fault]);
            site.stop().expect("saved");
            assert!(site.restore().is_err(), "{fault}");
            site.restart(&[]);
            site.ensure_restored_once(fault);
        },
    );
}

#[test]
fn a_job_that_could_not_be_restored_is_not_ended() {
    let site = Site::new(&[]);
    site.host
        .machine
        .add_obstacle("file-missing", Side::Destination);
    let failure = site.stop().expect_err("refused");
    assert!(
        failure.message.contains("a restore would be refused"),
        "{failure}"
    );
    assert!(site.running("refused") == 1 && site.file().is_none());
}

#[test]
fn the_freeze_is_repeated_for_a_transient_state() {
    let site = Site::new(&[]);
    site.host.machine.refuse_frozen(2);
    site.stop().expect("saved");
    site.ensure_restored_once("saved");
}
