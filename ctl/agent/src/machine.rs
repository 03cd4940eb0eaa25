// SPDX-License-Identifier: GPL-2.0
//! The agent's operations on its host, as traits, so that the protocol runs unchanged on a real machine and on a fake
//! one.
//!
//! Each side gets its whole plan when it is created. A phase has one method, or one for each stretch between two messages.
//!
//! Rollback is by drop. Dropping a [`Source`] resumes the process, and dropping a [`Destination`] kills its vessel.
//! [`Source::commit`] and [`Destination::commit`] turn them into a [`Parked`] process, which waits for the decision
//! even if dropped.

use crate::plan::ArrivalPlan;
use crate::plan::Plan;
use crate::survey::Survey;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::writer::Writer;
use pmig_compat::facts::HostFacts;
use pmig_core::obstacle::source::FILE_NOT_COPIED;
use pmig_host::found::Found;
use pmig_host::stored_process::Process;
use pmig_memory::page_store::PageStore;
use pmig_memory::postcopy::receiver::PostcopyTransfer;
use pmig_memory::postcopy::request::ProcessMemory;
use pmig_net::cancel::Cancel;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Precopied;
use pmig_proto::Prepared;
use pmig_proto::Ready;
use pmig_proto::Role;
use pmig_proto::Target;
use pmig_resources::private_copies::transfer::Ask;
use pmig_runtime::container::transfer::Parts;
use pmig_sys::kernel::PageTotals;
use pmig_sys::kernel::SessionInfo;
use pmig_ties::table::TieTable;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// One host.
pub(crate) trait Machine: Send + Sync + fmt::Debug {
    /// Returns this host's encoded facts, for the peer to compare with its own.
    fn facts(&self) -> Result<Vec<u8>, Failure>;
    /// Returns the obstacles that arise from differences between this host, in `role`, and the peer with `facts`. The
    /// clocks are compared too, so the facts must be fresh.
    fn compare(&self, facts: &[u8], role: Role) -> Result<Vec<ObstacleReport>, Failure>;
    /// Returns the obstacles for CPU features that the local processes in `records` use and the peer with `facts`
    /// lacks.
    fn fit(&self, facts: &[u8], records: &[u8]) -> Result<Vec<ObstacleReport>, Failure>;
    /// Returns whether the peer with `facts` has another vDSO than this host.
    fn has_other_vdso(&self, _facts: &[u8]) -> Result<bool, Failure> {
        Ok(false)
    }
    /// Fails if `target` names no process.
    fn require(&self, target: &Target) -> Result<(), Failure>;
    /// Surveys running processes, and the files and addresses that move with them. `archives_root` is for a destination
    /// that has declined a replica of an Incus container's root file system.
    fn survey(&self, plan: &Plan, archives_root: bool) -> Result<Survey, Failure>;
    /// Returns the PIDs of the trees that must move together with `target`, itself among them; none if it is alone. The first
    /// brings what they share.
    fn group(&self, target: &Target) -> Result<Vec<u32>, Failure>;
    /// Returns a plan for each service and container that moves under `plan`; none if its target is alone, or is neither.
    fn members(&self, plan: &Plan) -> Result<Vec<Plan>, Failure>;
    /// Returns how many trees the pod has that `survey` belongs to.
    fn group_size(&self, survey: &Survey) -> usize;
    /// Returns the source's obstacles to the frozen processes in `records`.
    fn admit(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure>;
    /// Returns the destination's obstacles to the processes in `survey`.
    fn receive(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure>;
    /// Begins an outgoing migration or a checkpoint of the processes in `survey`, without touching them yet.
    fn source(
        &self,
        migration: MigrationId,
        plan: &Plan,
        survey: &Survey,
        store: Option<PageStore>,
    ) -> Result<Box<dyn Source>, Failure>;
    /// Returns the facts that a checkpoint keeps of this host.
    fn saved_facts(&self) -> Result<HostFacts, Failure>;

    /// Identifies a process for stored records.
    fn identify(&self, pid: u32) -> io::Result<Process>;

    /// Returns the agent's state directory, if it has one.
    fn state_directory(&self) -> Option<&Path>;
    /// Returns whether the pages that `peer` would pre-copy under `plan` can be sent before [`Self::destination`].
    fn allows_head_start(&self, plan: &ArrivalPlan<'_>, peer: &str) -> Result<bool, Failure>;
    /// Creates the container, the namespaces and the restore helper for the surveyed processes.
    fn destination(
        &self,
        plan: &ArrivalPlan<'_>,
        container: Parts<'_>,
    ) -> Result<Box<dyn Destination>, Failure>;
    /// Returns this host's relays, if it can have any.
    fn ties(&self) -> Option<Arc<TieTable>>;
    /// Takes the notes on what could not be removed when the previous agent's undo logs were replayed.
    fn take_remains(&self) -> Vec<(MigrationId, ObstacleReport)>;
    /// Returns the module's sessions.
    fn sessions(&self) -> Result<Vec<SessionInfo>, Failure>;
    /// Adopts a committed session that has no owner.
    fn adopt(&self, session: &SessionInfo) -> Result<Box<dyn Parked>, Failure>;
    /// Adopts a session that is in post-copy and has no owner.
    fn resume(&self, session: &SessionInfo) -> Result<Box<dyn PostcopyTransfer>, Failure>;
}

/// The real host or a fake one, for other crates.
#[derive(Debug)]
pub struct AnyMachine(pub(crate) Arc<dyn Machine>);

/// The captured state of frozen processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Captured {
    /// Their state, as a record stream.
    pub(crate) records: Vec<u8>,
    /// Bytes of memory that may have to be sent.
    pub(crate) memory_bytes: u64,
    /// Bytes of memory left for post-copy.
    pub(crate) later_bytes: u64,
    /// Whether they have files of which the destination may want a copy.
    pub(crate) offers_files: bool,
    /// The risks that the records do not show.
    pub(crate) risks: Vec<ObstacleReport>,
}

/// The parameters of the pre-copy rounds.
pub(crate) struct Rounds<'a> {
    /// Called at the start of each round with its number, from 1, and the bytes to send.
    pub(crate) begun: &'a dyn Fn(u32, u64),
    /// Stops the rounds when tripped.
    pub(crate) cancel: &'a Cancel,
    /// How long a freeze may take.
    pub(crate) deadline: Duration,
    /// Whether to throttle processes that dirty memory faster than it is sent.
    pub(crate) slows_down: bool,
}

/// Where memory goes.
pub(crate) enum Route<'a> {
    /// To a host, on one or more page streams. Pre-copied and post-copy pages take the page store instead, if there is one.
    Host {
        streams: &'a [Box<dyn Connection>],
        has_store: bool,
    },
    /// Into a checkpoint, with the offered files.
    Checkpoint(&'a mut Writer),
}

/// The processes of an outgoing migration or a checkpoint.
pub(crate) trait Source: Send + fmt::Debug {
    /// Returns the archive from which the destination's engine creates the container; empty if this is no container.
    fn container(&self) -> &[u8];
    /// Returns the next bytes of the container's image or root file system; none at their end.
    fn read_image(&mut self) -> Result<Vec<u8>, Failure>;
    /// Waits for the preparations that have run beside those of the destination.
    fn prepare(&mut self) -> Result<(), Failure>;
    /// Sends the `wanted` blocks of the files in `survey` while the processes run. Returns the number of bytes.
    fn send_files(
        &mut self,
        survey: &Survey,
        wanted: &[u8],
        connection: &dyn Connection,
    ) -> Result<u64, Failure>;
    /// Begins the pre-copy with up to about so many bytes, to a destination that still prepares. Calls `progress` as
    /// [`Self::precopy`] does, whose totals include these.
    fn head_start(
        &mut self,
        streams: &[Box<dyn Connection>],
        limits: (&Rounds<'_>, u64),
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure>;
    /// Opens the `route`, and pre-copies memory if there are `rounds`. Calls `progress` periodically with the totals.
    fn precopy(
        &mut self,
        route: Route<'_>,
        rounds: Option<&Rounds<'_>>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure>;
    /// Forgets the pre-copied pages, which the destination has discarded: all memory is sent again.
    fn forget_precopy(&mut self);
    /// Freezes the processes.
    fn freeze(&mut self, deadline: Duration) -> Result<(), Failure>;

    /// Waits for what a freeze would interrupt, such as a container's health check. That is no downtime.
    fn wait_until_idle(&mut self) -> Result<(), Failure> {
        Ok(())
    }
    /// Captures the frozen processes. Memory is left for post-copy if more than `least` bytes qualify, and never if
    /// `least` is `None`.
    fn capture(&mut self, least: Option<u64>) -> Result<Captured, Failure>;
    /// Thaws the processes. They can be frozen again.
    fn thaw(&mut self) -> Result<(), Failure>;
    /// Sends the `wanted` blocks of the captured files and the remaining pages. `connection` is the first page stream.
    fn transfer(
        &mut self,
        wanted: Option<&[u8]>,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure>;
    /// Writes the captured processes to a checkpoint. Returns its description, without the summary.
    fn save(&mut self, writer: &mut Writer) -> Result<Description, Failure>;
    /// Returns the memory left for post-copy, readable while the frozen processes live; `None` if there is none.
    fn memory(&self) -> Result<Option<ProcessMemory>, Failure>;
    /// Returns notes on what has lengthened the pause.
    fn notes(&self) -> Vec<String>;
    /// Returns the files of copied trees that the capture has left out, each with the reason.
    fn skipped_files(&self) -> &[String] {
        &[]
    }
    /// Adds a note for each of those files to `obstacles`, unless the survey has named it.
    fn note_skipped_files(&self, obstacles: &mut Vec<ObstacleReport>) {
        for file in self.skipped_files() {
            let note = Found::new(&FILE_NOT_COPIED, file).report();
            if !obstacles
                .iter()
                .any(|earlier| earlier.message == note.message)
            {
                obstacles.push(note);
            }
        }
    }
    /// Makes the frozen processes outlive this agent. From here on they wait for the decision.
    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure>;
    /// Resumes the processes unchanged. Dropping does the same, but cannot report an error.
    fn abort(self: Box<Self>) -> Result<(), Failure>;
}

/// What has arrived during the freeze.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) totals: PageTotals,
    /// Whether the processes will need post-copy from the source.
    pub(crate) needs_postcopy: bool,
}

/// The processes of an incoming migration or a checkpoint, while they are restored. A restore has no `prepare` and no
/// `precopy`. Not `Send`: the creating thread may be in their mount namespace.
pub(crate) trait Destination: fmt::Debug {
    /// Returns the PID that the first process will have on this host.
    fn pid(&self) -> u32;
    /// Begins to connect to the home node, opens files ahead, and decides whether there is room for pre-copy.
    fn prepare(
        &mut self,
        plan: &ArrivalPlan<'_>,
        store: Option<PageStore>,
    ) -> Result<Prepared, Failure>;
    /// Receives what the source has sent meanwhile, if the plan has a head start.
    fn receive_head_start(&mut self, streams: &[Box<dyn Connection>]) -> Result<(), Failure>;
    /// Fetches the private copies that the surveyed processes need.
    fn fetch_private_copies(&mut self, ask: Ask<'_>) -> Result<(), Failure>;
    /// Returns the blocks that this host needs of the files offered last: first by the survey, then by the capture.
    fn wanted(&mut self) -> Result<Vec<u8>, Failure>;
    /// Receives the file blocks requested before the freeze. Returns the number of bytes.
    fn receive_files(&mut self, connection: &dyn Connection) -> Result<u64, Failure>;
    /// Opens one or more page `streams`, receives memory if it is `prepared` to, and finishes all that can precede the freeze.
    fn precopy(
        &mut self,
        streams: &[Box<dyn Connection>],
        prepared: Prepared,
    ) -> Result<Precopied, Failure>;
    /// Restores the part of `captured` that needs no pages, and `ask`s for further private copies. Creates new vessels if the
    /// processes have changed since the survey, in which case [`Self::pid`] may change too.
    fn build(&mut self, captured: &Captured, ask: Option<Ask<'_>>) -> Result<(), Failure>;
    /// Receives file data and pages. `connection` is the first page stream, and in a restore the only one.
    fn transfer(&mut self, connection: &dyn Connection) -> Result<Received, Failure>;
    /// Restores the state that depends on the pages, and parks the processes. They request missing pages on `postcopy`.
    fn rebuild(&mut self, postcopy: Vec<Box<dyn Connection>>) -> Result<Ready, Failure>;
    /// Makes the parked processes outlive this agent. From here on they wait for the decision.
    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure>;
}

/// Processes that have just begun to run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Thawed {
    /// In nanoseconds of `CLOCK_REALTIME`.
    pub(crate) at_ns: i64,
    pub(crate) has_missing_pages: bool,
}

/// A parked process that outlives its agent. Dropping it changes nothing.
pub(crate) trait Parked: Send + fmt::Debug {
    /// Returns its PID on this host.
    fn pid(&self) -> u32;
    /// On the source: begins to tell its supervisor that the commit is recorded.
    fn confirm(&mut self) {}
    /// Takes the steps of [`Self::thaw`] that can fail, but for the last. It can still be killed.
    fn prepare_thaw(&mut self) -> Result<(), Failure>;
    /// Thaws it. Returns the time of the thaw, in nanoseconds of `CLOCK_REALTIME`. On failure none of its threads runs.
    /// It calls `runs`, and then settles its data and supervisor.
    fn thaw(&mut self, runs: &dyn Fn(Thawed)) -> Result<i64, Failure>;
    /// Kills it. Returns a note on what could not be removed.
    fn kill(&mut self) -> Result<Option<ObstacleReport>, Failure>;
    /// Returns its post-copy transfer, if it has missing pages after the thaw.
    fn postcopy(self: Box<Self>) -> Option<Box<dyn PostcopyTransfer>>;
    /// Opens the memory of the frozen process.
    fn memory(&self) -> Result<ProcessMemory, Failure>;
}
