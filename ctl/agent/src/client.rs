// SPDX-License-Identifier: GPL-2.0
//! The client of the local agent's request socket.

use crate::api::migrate::Migrated;
use crate::api::reboot::RebootPlan;
use crate::api::reboot::RebootRequest;
use crate::api::reboot::ReturnRequest;
use crate::api::RecallReport;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;

use pmig_cluster::offer::Node;
use pmig_proto::write_body;
use pmig_proto::Decision;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Frame;
use pmig_proto::FrameError;
use pmig_proto::MigrationId;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::StatusReport;
use pmig_proto::Target;
use pmig_proto::TieReport;
use pmig_resources::ties::checkpoint::CallerSetup;
use pmig_sys::net::rights;
use pmig_wire::message::MessageKind;
use serde::de::DeserializeOwned;
use serde::Serialize;

use crate::api::checkpoint::CheckpointReport;
use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::RestoreReport;
use crate::api::checkpoint::RestoreRequest;
use crate::api::checkpoint::ScheduleReport;
use crate::api::cluster::Plan;
use crate::api::cluster::Processes;
use crate::api::cluster::Query;
use crate::api::cluster::Quote;
use crate::api::migrate::MigrateRequest;
use crate::api::Away;
use crate::api::Event;
use crate::api::Reply;
use crate::api::Request;
use pmig_proto::Answer;
use pmig_proto::RelayFailure;

/// A connection to the local agent, for one request.
#[derive(Debug)]
pub struct Client {
    stream: UnixStream,
}

impl Client {
    /// Connects to the agent that listens at `path`.
    pub fn connect(path: &Path) -> Result<Self, Failure> {
        let stream = UnixStream::connect(path).map_err(|error| {
            let at = path.display();
            match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => Failure::new(
                    FailureCode::NoAgent,
                    format!("no agent runs on this host (nobody listens at {at}): start pmig-agent.service, or see `pmigctl doctor`"),
                ),
                io::ErrorKind::PermissionDenied => Failure::new(
                    FailureCode::PermissionDenied,
                    format!("only root may connect to the agent ({at}: {error})"),
                ),
                _ => Failure::new(FailureCode::SystemError, format!("{at}: {error}")),
            }
        })?;
        Ok(Self { stream })
    }

    /// Returns another handle to its connection. To shut down its sending side cancels the request, which is still answered.
    pub fn connection(&self) -> Result<UnixStream, Failure> {
        let stream = self.stream.try_clone();
        stream.map_err(pmig_proto::system_error("the request"))
    }

    /// Returns what has left this host.
    pub fn away(self) -> Result<Vec<Away>, Failure> {
        match self.ask(&Request::Away)? {
            Reply::Away(all) => Ok(all),
            other => Err(unexpected(other)),
        }
    }

    /// Migrates a process. Closing the connection midway, as a killed `pmigctl` does, cancels the migration.
    pub fn migrate(
        self,
        request: &MigrateRequest,
        progress: impl FnMut(Progress),
    ) -> Result<Migrated, Failure> {
        self.place(request, progress)?
            .ok_or_else(|| unexpected(Reply::Stayed))
    }

    /// Like [`Self::migrate`], for a new process, whose best host may be this one. Returns `None` then.
    pub fn place(
        mut self,
        request: &MigrateRequest,
        progress: impl FnMut(Progress),
    ) -> Result<Option<Migrated>, Failure> {
        match self.follow(&Request::Migrate(Box::new(request.clone())), &[], progress)? {
            Reply::Migrated(migrated) => Ok(Some(migrated)),
            Reply::Stayed => Ok(None),
            other => Err(unexpected(other)),
        }
    }

    /// Returns the members of the cluster, by name.
    pub fn nodes(self) -> Result<Vec<Node>, Failure> {
        self.query(Query::Nodes)
    }

    /// Returns the other hosts, the best for `target` first.
    pub fn ranking(self, target: &Target, labels: &[String]) -> Result<Vec<Quote>, Failure> {
        self.query(Query::Ranking(target.clone(), labels.to_vec()))
    }

    /// Returns the moved processes of the cluster.
    pub fn processes(self) -> Result<Processes, Failure> {
        self.query(Query::Processes)
    }

    /// Returns the balancer's next steps.
    pub fn plan(self) -> Result<Plan, Failure> {
        self.query(Query::Plan)
    }

    fn query<T: Serialize + DeserializeOwned>(mut self, query: Query) -> Result<T, Failure> {
        write_body(&mut self.stream, &Request::Cluster(query)).map_err(gone)?;
        Frame::read(&mut self.stream)
            .map_err(gone)?
            .parse::<Answer<T>>()?
            .0
    }

    /// Takes a checkpoint to `place`.
    pub fn checkpoint(
        mut self,
        request: &CheckpointRequest,
        place: BorrowedFd<'_>,
        progress: impl FnMut(Progress),
    ) -> Result<CheckpointReport, Failure> {
        match self.follow(&Request::Checkpoint(request.clone()), &[place], progress)? {
            Reply::Saved(report) => Ok(report),
            other => Err(unexpected(other)),
        }
    }

    /// Restores a checkpoint. With a setup, the caller goes on with [`Client::deputy_files`].
    pub fn restore(
        &mut self,
        request: &RestoreRequest,
        files: &[BorrowedFd<'_>],
        progress: impl FnMut(Progress),
    ) -> Result<(RestoreReport, Option<CallerSetup>), Failure> {
        match self.follow(&Request::Restore(request.clone()), files, progress)? {
            Reply::Restored(report, setup) => Ok((report, setup)),
            other => Err(unexpected(other)),
        }
    }

    /// Returns the relay program, the agent's end of its mailbox, and its own.
    pub fn deputy_files(self) -> Result<[OwnedFd; 3], Failure> {
        let received = rights::receive(self.stream.as_fd(), &mut [0]).ok();
        received
            .and_then(|(_, files)| files.try_into().ok())
            .ok_or_else(|| gone(FrameError::Closed))
    }

    /// Lists the periodic checkpoints, after ending those of the process `remove`.
    pub fn schedules(self, remove: Option<u32>) -> Result<Vec<ScheduleReport>, Failure> {
        match self.ask(&Request::Schedules { remove })? {
            Reply::Schedules(all) => Ok(all),
            other => Err(unexpected(other)),
        }
    }

    /// Makes a request that reports its progress.
    fn follow(
        &mut self,
        request: &Request,
        files: &[BorrowedFd<'_>],
        mut progress: impl FnMut(Progress),
    ) -> Result<Reply, Failure> {
        write_body(&mut self.stream, request).map_err(gone)?;
        if !files.is_empty() {
            rights::send(self.stream.as_fd(), &[0], files).map_err(|error| gone(error.into()))?;
        }
        loop {
            let frame = Frame::read(&mut self.stream).map_err(|error| {
                let message = format!("the agent of this host went away ({error}); see `pmigctl status` when it is back");
                Failure::new(FailureCode::InDoubt, message).owned_by(Owner::Unknown)
            })?;
            if frame.kind == MessageKind::Progress {
                progress(frame.parse()?);
                continue;
            }
            return Ok(frame.parse()?);
        }
    }

    /// Plans a reboot, or with an ending carries it out, which returns no plan.
    pub fn reboot(
        mut self,
        request: RebootRequest,
        progress: impl FnMut(Progress),
    ) -> Result<Option<RebootPlan>, Failure> {
        match self.follow(&Request::Reboot(request), &[], progress)? {
            Reply::Planned(plan) => Ok(Some(plan)),
            Reply::Done => Ok(None),
            other => Err(unexpected(other)),
        }
    }

    /// Brings the work back from its twin.
    pub fn bring_back(
        mut self,
        request: ReturnRequest,
        progress: impl FnMut(Progress),
    ) -> Result<(), Failure> {
        self.carry_out(&Request::Return(request), progress)
    }

    /// See [`Request::LeaveTwin`].
    pub(crate) fn leave_twin(
        mut self,
        facts: Vec<u8>,
        accepted: Vec<String>,
    ) -> Result<(), Failure> {
        self.carry_out(&Request::LeaveTwin { facts, accepted }, drop)
    }

    fn carry_out(
        &mut self,
        request: &Request,
        progress: impl FnMut(Progress),
    ) -> Result<(), Failure> {
        match self.follow(request, &[], progress)? {
            Reply::Done => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// Restores the work that was saved before this boot.
    pub fn resume(mut self) -> Result<(), Failure> {
        self.carry_out(&Request::Resume, drop)
    }

    /// Returns the agent's status.
    pub fn status(self) -> Result<StatusReport, Failure> {
        match self.ask(&Request::Status)? {
            Reply::Status(report) => Ok(report),
            other => Err(unexpected(other)),
        }
    }

    /// Resolves an in-doubt migration.
    pub fn resolve(self, migration: &str, decision: Decision) -> Result<MigrationId, Failure> {
        match self.ask(&Request::Resolve {
            migration: migration.to_owned(),
            decision,
        })? {
            Reply::Resolved(migration) => Ok(migration),
            other => Err(unexpected(other)),
        }
    }

    /// Cancels a migration.
    pub fn cancel(self, migration: &str) -> Result<MigrationId, Failure> {
        match self.ask(&Request::Cancel(migration.to_owned()))? {
            Reply::Cancelled(migration) => Ok(migration),
            other => Err(unexpected(other)),
        }
    }

    /// Returns this host's relays.
    pub fn ties(self) -> Result<Vec<TieReport>, Failure> {
        match self.ask(&Request::Ties)? {
            Reply::Ties(all) => Ok(all),
            other => Err(unexpected(other)),
        }
    }

    /// Returns the recent failures of this host's relays.
    pub fn relay_failures(self) -> Result<Vec<RelayFailure>, Failure> {
        match self.ask(&Request::RelayFailures)? {
            Reply::RelayFailures(all) => Ok(all),
            other => Err(unexpected(other)),
        }
    }

    /// Brings home what this host has drained, in spite of the `accepted` risks.
    pub fn recall(mut self, is_dry: bool, accepted: &[String]) -> Result<RecallReport, Failure> {
        let accepted = accepted.to_vec();
        match self.follow(&Request::Recall { is_dry, accepted }, &[], drop)? {
            Reply::Recalled(report) => Ok(report),
            other => Err(unexpected(other)),
        }
    }

    /// Ends the relay of a deputy or of a migrated process.
    pub fn sever(self, pid: u32) -> Result<(), Failure> {
        match self.ask(&Request::Sever(pid))? {
            Reply::Severed => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    /// Borrows the terminal of a process. Returns its last output, its pty master, and the connection, which ends the loan
    /// when either side closes it.
    pub fn attach(mut self, pid: u32) -> Result<(Vec<u8>, OwnedFd, UnixStream), Failure> {
        write_body(&mut self.stream, &Request::Attach(pid)).map_err(gone)?;
        let scrollback = match Frame::read(&mut self.stream).map_err(gone)?.parse()? {
            Reply::Attached(scrollback) => scrollback,
            other => return Err(unexpected(other)),
        };
        let received = rights::receive(self.stream.as_fd(), &mut [0]);
        let master = received.ok().and_then(|(_, mut files)| files.pop());
        Ok((
            scrollback,
            master.ok_or_else(|| gone(FrameError::Closed))?,
            self.stream,
        ))
    }

    /// Subscribes to events. The returned function blocks for the next one; the stream ends only with a failure.
    pub fn events(mut self) -> Result<impl FnMut() -> Result<Event, Failure>, Failure> {
        write_body(&mut self.stream, &Request::Events).map_err(gone)?;
        Ok(
            move || match Frame::read(&mut self.stream).map_err(gone)?.parse()? {
                Reply::Event(event) => Ok(event),
                other => Err(unexpected(other)),
            },
        )
    }

    /// Turns this into a peer connection from the agent of the host `from`.
    pub fn relay(mut self, from: &str) -> Result<UnixStream, Failure> {
        write_body(&mut self.stream, &Request::Relay(from.to_owned())).map_err(gone)?;
        Ok(self.stream)
    }

    fn ask(mut self, request: &Request) -> Result<Reply, Failure> {
        write_body(&mut self.stream, request).map_err(gone)?;
        Ok(Frame::read(&mut self.stream).map_err(gone)?.parse()?)
    }
}

/// Maps a closed connection to `NoAgent`: an agent that closes it has done nothing.
fn gone(error: FrameError) -> Failure {
    match error {
        FrameError::Closed | FrameError::Silent | FrameError::Io(_) => Failure::new(
            FailureCode::NoAgent,
            format!("the agent of this host went away: {error}"),
        ),
        error => error.into(),
    }
}

pub(crate) fn unexpected(reply: Reply) -> Failure {
    match reply {
        Reply::Failed(failure) => failure,
        _ => Failure::new(
            FailureCode::ProtocolError,
            "the agent sent an unexpected reply",
        ),
    }
}
