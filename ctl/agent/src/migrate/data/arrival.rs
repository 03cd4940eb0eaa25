// SPDX-License-Identifier: GPL-2.0
//! The destination's side.

use crate::agent::Agent;
use crate::migrate::data::error_of;
use crate::migrate::data::replication_failure;
use crate::migrate::data::thread_ended;
use crate::migrate::data::workloads;
use pmig_host::found::Found;
use pmig_host::workload::Workload;
use pmig_net::cancel::Cancel;
use pmig_net::link::Link;
use pmig_net::transport::Connection;
use pmig_proto::system_error;
use pmig_proto::Body;
use pmig_proto::DataPlaced;
use pmig_proto::DataStaged;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::PlaceData;
use pmig_replica::Error;
use pmig_replica::Receiver;
use pmig_switchover::ArrivalGuard;
use pmig_switchover::Replicas;
use std::fs;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::SystemTime;

/// Timestamps come from a clock that is up to one tick behind.
const TIMESTAMP_LAG: Duration = Duration::from_millis(20);

/// The data that arrives. The default has none, and does nothing. Dropping it puts this host's own directories back, so it must
/// outlive what has mounted or opened the replicas.
#[derive(Debug, Default)]
pub(crate) struct DataArrival {
    thread: Option<ReceiverThread>,
    guard: Option<ArrivalGuard>,
    replicas: Option<Replicas>,
    is_in_group: bool,
    is_complete: bool,
}

impl DataArrival {
    /// Stages the items, tells the source which it takes, and begins to receive them on the connection from `accept`.
    pub(crate) fn begin(
        &mut self,
        agent: &Agent,
        (migration, workload): (MigrationId, &Workload),
        (link, cancel): (&Link, &Cancel),
        accept: impl FnOnce() -> Result<Box<dyn Connection>, Failure>,
    ) -> Result<(), Failure> {
        self.is_in_group = !workload.group.is_empty();
        let failed = error_of(&workload.name);
        let mut arriving = workload.clone();
        arriving
            .returns_to
            .take_if(|home| *home == agent.cluster.name());
        let source = link.node().unwrap_or_else(|| link.peer());
        let guard = workloads(agent)?.stage(migration, &arriving, &source);
        let guard = self.guard.insert(guard.map_err(&failed)?);
        self.replicas = Some(guard.replicas());
        let directories = guard.directories().map_err(&failed)?;
        link.send(&DataStaged(
            directories.iter().map(Option::is_some).collect(),
        ))?;
        if directories.iter().any(Option::is_some) {
            let directories = directories.into_iter().flatten().collect();
            self.thread = Some(ReceiverThread::start(accept()?, directories, cancel)?);
        }
        Ok(())
    }

    /// Waits for the source's next message. A member of a group may ask this host to `place` its data first.
    pub(crate) fn receive<T: Body>(
        &mut self,
        agent: &Agent,
        link: &Link,
        place: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<T, Failure> {
        // Its rounds, or those of another member, may take hours. Its heartbeats still count.
        let limit = match self.guard.is_some() || self.is_in_group {
            true => Duration::MAX,
            false => agent.options.step_limit,
        };
        let frame = link.receive_frame(limit)?;
        if !self.is_in_group || frame.kind != PlaceData::KIND {
            return Ok(frame.parse()?);
        }
        place(self)?;
        link.send(&DataPlaced)?;
        link.receive(limit)
    }

    /// Gives the replicas their paths. Returns the role and the directory of those that a container engine has to place.
    pub(crate) fn install(&mut self) -> Result<Vec<(String, PathBuf)>, Failure> {
        let Some(guard) = &mut self.guard else {
            return Ok(Vec::new());
        };
        let begin = SystemTime::now() - TIMESTAMP_LAG;
        guard
            .install()
            .map_err(system_error("putting the data in place"))?;
        let mut conflicts = guard
            .conflicts()
            .map_err(system_error("comparing the data"))?;
        // A process of this host may have written to a replica at its new path. The next round names it, and the last check follows.
        let is_just_written = |found: &Found| {
            let mtime = fs::symlink_metadata(&found.object).and_then(|inode| inode.modified());
            mtime.is_ok_and(|mtime| mtime >= begin)
        };
        conflicts.retain(|found| self.is_complete || !is_just_written(found));
        match conflicts.is_empty() {
            true => Ok(guard.managed()),
            false => Err(Failure::not_movable(
                conflicts.iter().map(Found::report).collect(),
            )),
        }
    }

    /// Waits for the last round.
    pub(crate) fn complete(&mut self) -> Result<(), Failure> {
        if std::mem::replace(&mut self.is_complete, true) {
            return Ok(());
        }
        self.thread.iter().try_for_each(ReceiverThread::wait)?;
        self.install().map(drop)
    }

    /// Waits until the completed data is on disk.
    pub(crate) fn sync(&self) -> Result<(), Failure> {
        self.thread.iter().try_for_each(ReceiverThread::wait)
    }

    /// Fails if another process has changed the data since the last round. Call it after [`Self::sync`].
    pub(crate) fn verify(&mut self) -> Result<(), Failure> {
        self.thread.iter_mut().try_for_each(ReceiverThread::verify)
    }

    /// Leaves the data to the outcome. The processes are parked.
    pub(crate) fn keep(&mut self) {
        self.guard.take().into_iter().for_each(ArrivalGuard::keep);
    }
}

impl Drop for DataArrival {
    fn drop(&mut self) {
        // The thread ends first, and the replicas are watched until they have left their paths.
        let receiver = self.thread.take().and_then(|mut thread| thread.stop());
        drop(self.guard.take());
        if let Some((replicas, receiver)) = self.replicas.take().zip(receiver)
            && let Err(error) = replicas.reuse(|index| receiver.has_foreign_writes(index))
        {
            tracing::warn!(%error, "another attempt sends all data again");
        }
    }
}

/// Stays in the host's mount namespace. Dropping it waits until it has stopped writing.
#[derive(Debug)]
struct ReceiverThread {
    connection: Box<dyn Connection>,
    /// The results of the rounds, and then of the sync.
    results: mpsc::Receiver<Result<(), Failure>>,
    handle: Option<JoinHandle<Receiver>>,
    /// Kept until after the thaw, because its drop is slow.
    receiver: Option<Receiver>,
}

impl ReceiverThread {
    fn start(
        connection: Box<dyn Connection>,
        directories: Vec<OwnedFd>,
        cancel: &Cancel,
    ) -> Result<Self, Failure> {
        let lost = system_error("the data connection");
        let stream = connection.try_clone().map_err(&lost)?;
        let guard = cancel.guard(connection.as_ref()).map_err(&lost)?;
        let (outbox, results) = mpsc::channel();
        let work = move || {
            let mut receiver = Receiver::default();
            let received = receiver.attempt(stream, directories, None);
            drop(guard);
            // Nobody waits for the results of an arrival that has failed.
            let report = |result: Result<(), Error>| {
                outbox.send(result.map_err(replication_failure)).is_ok()
            };
            let is_complete = received.is_ok();
            if report(received) && is_complete {
                report(receiver.sync());
            }
            receiver
        };
        let handle = thread::Builder::new().name("data".into()).spawn(work);
        Ok(Self {
            connection,
            results,
            receiver: None,
            handle: Some(handle.map_err(system_error("a thread"))?),
        })
    }

    /// Waits for the end of the thread. Returns `None` after a panic, which has been logged.
    fn join(&mut self) -> Option<&Receiver> {
        if let Some(handle) = self.handle.take() {
            self.receiver = handle.join().ok();
        }
        self.receiver.as_ref()
    }

    fn stop(&mut self) -> Option<Receiver> {
        self.connection.shutdown();
        self.join();
        self.receiver.take()
    }

    fn verify(&mut self) -> Result<(), Failure> {
        let receiver = self.join().ok_or_else(thread_ended)?;
        receiver.verify().map_err(replication_failure)
    }

    fn wait(&self) -> Result<(), Failure> {
        self.results.recv().map_err(|_| thread_ended())?
    }
}

impl Drop for ReceiverThread {
    fn drop(&mut self) {
        self.stop();
    }
}
