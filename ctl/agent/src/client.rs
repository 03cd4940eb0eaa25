// SPDX-License-Identifier: GPL-2.0
//! The client of the local agent's request socket.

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
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::MigrationReport;
use pmig_proto::Owner;
use pmig_proto::Progress;
use pmig_proto::StatusReport;
use pmig_proto::Target;
use pmig_proto::TieReport;
use pmig_state::resources::ties::checkpoint::CallerSetup;
use pmig_sys::net::rights;
use pmig_wire::message::MessageKind;
use serde::de::DeserializeOwned;
use serde::Serialize;

use crate::api::checkpoint::CheckpointReport;
use crate::api::checkpoint::CheckpointRequest;
use crate::api::checkpoint::RestoreReport;
use crate::api::checkpoint::RestoreRequest;
use crate::api::checkpoint::ScheduleReport;
use crate::api::cluster::Answer;
use crate::api::cluster::Placement;
use crate::api::cluster::Plan;
use crate::api::cluster::Processes;
use crate::api::cluster::Query;
use crate::api::cluster::Quote;
use crate::api::extension::Extension;
use crate::api::Away;
use crate::api::Event;
use crate::api::MigrateRequest;
use crate::api::RecallNotes;
use crate::api::Recalled;
use crate::api::RecalledWorkload;
use crate::api::RelayFailure;
use crate::api::Reply;
use crate::api::Request;

/// A connection to the local agent, for one request.
#[derive(Debug)]
pub struct Client {
    stream: UnixStream,
}

/// Like [`Client::connect`], for a request with more options. As a method it would be part of the released library.
pub fn connect_with(path: &Path, extension: &Extension) -> Result<Client, Failure> {
    let mut client = Client::connect(path)?;
    extension.send(&mut client.stream)?;
    Ok(client)
}

/// The outcome of [`recall_all`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RecallReport {
    /// What has become of each job.
    pub jobs: Vec<Recalled>,
    /// What has become of each service and container.
    pub workloads: Vec<RecalledWorkload>,
    /// The notes of each migration.
    pub notes: Vec<RecallNotes>,
}

/// Like [`Client::recall`], and also returns the services, the containers and the notes.
pub fn recall_all(mut client: Client, is_dry: bool) -> Result<RecallReport, Failure> {
    let request = match is_dry {
        true => Request::PlanRecall,
        false => Request::Recall,
    };
    let mut report = match client.follow(&request, &[], drop)? {
        Reply::Recalled(jobs) => RecallReport {
            jobs,
            ..RecallReport::default()
        },
        other => return Err(unexpected(other)),
    };
    let mut next = || match Frame::read(&mut client.stream) {
        Err(FrameError::Closed) => Ok(None),
        frame => frame.map(Some),
    };
    // An agent up to 0.6.0 recalls only jobs.
    if let Some(frame) = next()? {
        report.workloads = frame.parse::<Answer<_>>()?.0?;
    }
    while let Some(frame) = next()? {
        report.notes.push(frame.parse::<Answer<_>>()?.0?);
    }
    Ok(report)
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
    ) -> Result<MigrationReport, Failure> {
        self.migrate_with(request, &MigrateOptions::default(), progress)
    }

    /// [`Client::migrate`] with options.
    pub fn migrate_with(
        mut self,
        request: &MigrateRequest,
        options: &MigrateOptions,
        progress: impl FnMut(Progress),
    ) -> Result<MigrationReport, Failure> {
        // An agent of an earlier release, which runs until it is restarted, knows only the first form.
        let request = match *options == MigrateOptions::default() {
            true => Request::Migrate(request.clone()),
            false => Request::MigrateWith(request.clone(), options.clone()),
        };
        match self.follow(&request, &[], progress)? {
            Reply::Migrated(report) => Ok(report),
            other => Err(unexpected(other)),
        }
    }

    /// Migrates a process to the best other host that has these labels.
    pub fn migrate_to_best(
        self,
        request: &MigrateRequest,
        options: &MigrateOptions,
        labels: &[String],
        progress: impl FnMut(Progress),
    ) -> Result<MigrationReport, Failure> {
        let placement = Placement {
            labels: labels.to_vec(),
            is_new: false,
        };
        let request = MigrateRequest {
            host: String::new(),
            ..request.clone()
        };
        self.place(&request, options, placement, progress)?
            .ok_or_else(|| unexpected(Reply::Stayed))
    }

    /// [`Client::migrate`] for a process that keeps its ties, but uses the destination's files and sockets.
    pub fn migrate_without_view(
        mut self,
        request: MigrateRequest,
    ) -> Result<MigrationReport, Failure> {
        match self.follow(&Request::MigrateWithoutView(request), &[], drop)? {
            Reply::Migrated(report) => Ok(report),
            other => Err(unexpected(other)),
        }
    }

    /// Lets the agent choose the host. Returns `None` if that is this one.
    pub fn place(
        mut self,
        request: &MigrateRequest,
        options: &MigrateOptions,
        placement: Placement,
        progress: impl FnMut(Progress),
    ) -> Result<Option<MigrationReport>, Failure> {
        match self.follow(
            &Request::Place(request.clone(), options.clone(), placement),
            &[],
            progress,
        )? {
            Reply::Migrated(report) => Ok(Some(report)),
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
        let address = self
            .stream
            .peer_addr()
            .map_err(|error| gone(error.into()))?;
        // Such an agent keeps none, and closes the connection.
        let is_too_old = || {
            let status = address
                .as_pathname()
                .map(|path| Self::connect(path)?.status());
            matches!(status, Some(Ok(status)) if ["0.2.", "0.3."].iter().any(|old| status.agent.starts_with(old)))
        };
        match self.ask(&Request::RelayFailures) {
            Ok(Reply::RelayFailures(all)) => Ok(all),
            Err(failure) if failure.code == FailureCode::NoAgent && is_too_old() => Ok(Vec::new()),
            other => Err(unexpected(other?)),
        }
    }

    /// Brings home the jobs that `drain --temporary` has sent away.
    pub fn recall(self) -> Result<Vec<Recalled>, Failure> {
        match self.ask(&Request::Recall)? {
            Reply::Recalled(all) => Ok(all),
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    /// Asks an agent of `version` that hangs up on the request.
    fn relay_failures(version: &'static str) -> Result<Vec<RelayFailure>, Failure> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("agent");
        let listener = UnixListener::bind(&path).expect("bound");
        std::thread::spawn(move || {
            drop(listener.accept());
            let (mut stream, _) = listener.accept().expect("a client");
            Frame::read(&mut stream).expect("a request");
            let status = StatusReport {
                agent: version.to_owned(),
                stopping: false,
                drained: false,
                available_bytes: 0,
                active: Vec::new(),
                in_doubt: Vec::new(),
                sessions: Vec::new(),
            };
            write_body(&mut stream, &Reply::Status(status)).expect("sent");
        });
        Client::connect(&path)?.relay_failures()
    }

    #[test]
    fn only_an_older_agent_has_no_relay_failures_when_it_hangs_up() {
        assert_eq!(relay_failures("0.3.0"), Ok(Vec::new()));
        assert_eq!(
            relay_failures(crate::VERSION).map_err(|failure| failure.code),
            Err(FailureCode::NoAgent)
        );
    }
}
