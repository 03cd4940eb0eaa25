// SPDX-License-Identifier: GPL-2.0
//! The interface between a migration and the programs that supervise its processes.

use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::log_stream::LogSender;
use crate::container::transfer::Parts;
use crate::container::transfer::Sender;
use crate::created::CreatedContainer;
use crate::engines::Dispatch;
use crate::systemd::adapter::UnitChanges;
use crate::systemd::image::ServiceImage;
use crate::systemd::service::Service;
use pmig_host::found::Found;
use pmig_host::workload::Workload;
use pmig_proto::Failure;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A program that supervises processes.
pub trait Runtime: Sync {
    /// Returns the host ports that its containers publish, except the container `id`.
    fn published_ports(&self, _id: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(Vec::new())
    }

    /// Adds what it supervises among the running processes `pids`.
    fn survey(&self, pids: &[u32], found: &mut Supervised) -> Result<(), Failure>;

    /// Returns what it would do on the source after they have left, and pmig cannot prevent.
    fn obstacles(
        &self,
        _services: &[ServiceImage],
        _pids: &[u32],
        _is_in_place: bool,
    ) -> Result<Vec<Found>, Failure> {
        Ok(Vec::new())
    }

    /// Returns the obstacle on the destination, if any. Adds the directories that it will create to `directories`.
    fn check(
        &self,
        job: &Job<'_>,
        directories: &mut Option<Vec<PathBuf>>,
    ) -> Result<Option<Found>, Failure>;

    /// Prepares the source. The processes go on here unless `is_leaving`.
    fn depart(
        &self,
        job: &Job<'_>,
        is_leaving: bool,
        departure: &mut Departure,
    ) -> Result<(), Failure>;

    /// Prepares the destination.
    fn arrive(
        &self,
        job: &Job<'_>,
        parts: &mut Parts<'_>,
        arrival: &mut Arrival,
    ) -> Result<(), Failure>;

    /// Acts on its entries of an undo log. It is too late to fail.
    fn notify(&self, event: Event, entries: &mut Entries);

    /// Removes what a dead agent has left. `logs` are its undo logs, each with whether its processes are still parked.
    fn recover(&self, _logs: &[(Entries, bool)]) {}
}

/// What the adapters have found in a survey.
#[derive(Debug, Default)]
pub struct Supervised {
    /// The services whose main processes are among the processes.
    pub services: Vec<Service>,
    /// The container whose init is the first process.
    pub container: Option<Container>,
}

/// A process tree, as far as adapters know it.
#[derive(Debug)]
pub struct Job<'a> {
    /// Its service, if it is exactly one.
    pub service: Option<&'a ServiceImage>,
    /// The workload that it is, if its data is replicated.
    pub workload: Option<&'a Workload>,
    /// The UID of its first process that is not root's.
    pub uid: Option<u32>,
    /// Its container.
    pub container: Option<&'a ContainerImage>,
    /// The PID of its first process on this host, or 0.
    pub root: u32,
    /// The PID of the service's main process on this host, or 0.
    pub main: u32,
    /// A directory for working files, unless the agent has no state directory.
    pub directory: Option<PathBuf>,
}

/// A change that an adapter has made for a migration. Dropping the guard undoes it.
pub trait Guard: Debug + Send {
    /// Waits until the change is in force. It precedes the freeze.
    fn wait(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Immediately precedes each freeze on the source.
    fn before_freeze(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Enters the change into the undo log, which takes it over. The processes are frozen.
    fn commit(&mut self, job: &Job<'_>, entries: &mut Entries) -> io::Result<()>;
}

/// What the adapters have prepared on the source.
#[derive(Debug, Default)]
pub struct Departure {
    /// The container that leaves.
    pub container: Option<Container>,
    /// The Unix time, just before the freeze, at which no command ran in it.
    pub idle_at: Option<Duration>,
    /// Its engine's description of it.
    pub archive: Vec<u8>,
    /// Their changes.
    pub guards: Vec<Box<dyn Guard>>,

    /// Whether the container has a managed item.
    pub(crate) has_replica: bool,
    pub(crate) streams_log: bool,
    pub(crate) log: Option<LogSender>,
    sender: Option<Sender>,
}

impl Departure {
    /// With `streams_log`, the destination [reads](Self::read) the log of a container, and the archive lacks it.
    pub fn new(streams_log: bool) -> Self {
        Self {
            streams_log,
            ..Self::default()
        }
    }

    /// Returns the next bytes of the container's log, and then of its image or root file system; none at the end of each.
    pub fn read(&mut self) -> io::Result<Vec<u8>> {
        if let Some(mut log) = self.log.take() {
            let bytes = log.read()?;
            self.log = (!bytes.is_empty()).then_some(log);
            return Ok(bytes);
        }
        let own = self
            .container
            .as_mut()
            .ok_or_else(|| io::Error::other("this is no container"))?;
        let start = || own.image.engine.engine().send(own, self.has_replica);
        let mut sender = self.sender.take().map_or_else(start, Ok)?;
        let bytes = sender.read()?;
        match bytes.is_empty() {
            true => own.image.baseline = sender.finish()?.map(Arc::new),
            false => self.sender = Some(sender),
        }
        Ok(bytes)
    }
}

/// What the adapters have prepared on the destination.
#[derive(Debug, Default)]
pub struct Arrival {
    /// The directory of the cgroup that the processes belong in.
    pub cgroup: Option<PathBuf>,
    /// Why they do without their supervisor, or what that has changed.
    pub note: Option<String>,
    /// Their changes.
    pub guards: Vec<Box<dyn Guard>>,
    /// The container that awaits them.
    pub container: Option<Arc<CreatedContainer>>,
}

/// The adapters' entries of an undo log.
#[derive(Clone, Debug, Default)]
pub struct Entries {
    /// The service that awaits the processes here, and the host PID of its main process.
    pub service: Option<(String, u32)>,
    /// The service that leaves this host, and the host PID of its main process.
    pub departs: Option<(String, u32)>,
    /// The container of the arriving processes, and the host PID of its init.
    pub container: Option<(String, u32)>,
    /// The restart policy of that container, or of the one that leaves.
    pub restart: String,
    /// Its named volumes, or the storage of a system container; its networks; its fence; and the members that follow it in its group.
    pub volumes: Vec<String>,
    /// The destination of a leaving container whose client stays attached.
    pub attached_to: Option<String>,
    /// The container that leaves this host, and the PID of its monitor.
    pub left_container: Option<(String, u32)>,
    /// Whether systemd knows of their drop-ins. It is not stored.
    pub units: UnitChanges,
    /// What an [`Event`] has left for the administrator to repair. It is not stored.
    pub failures: Vec<String>,
}

impl Entries {
    /// Returns the ID of the arriving or leaving container, with its engine.
    pub fn container_id(&self) -> Option<String> {
        let own = self.container.as_ref().or(self.left_container.as_ref());
        own.map(|(id, _)| id.clone())
    }
}

/// What happens to parked processes, or to their undo log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The source is about to commit.
    Committing,
    /// It has recorded its decision, or may have, and is about to tell the destination.
    Committed,
    /// They are to run here. In a group, all members get this before any is thawed.
    Preparing,
    /// They are about to run here, and may exit at once.
    Thawing,
    /// They run here.
    Thawed,
    /// They are about to be killed.
    Killing,
    /// They are dead.
    Killed,
    /// The log is settled, because they run here.
    Settled,
    /// The log is discarded, because they never will.
    Discarded,
    /// It is about to be discarded, and they died with an earlier agent.
    Orphaned,
    /// It is deleted, for either reason.
    Forgotten,
}
