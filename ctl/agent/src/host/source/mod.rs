// SPDX-License-Identifier: GPL-2.0
//! The real [`Source`]: captures and sends the processes of an outgoing migration.

mod addresses;
pub(crate) mod admission;
pub(crate) mod admission_retries;
mod capture;
mod checkpoint;
mod checkpoint_data;
mod commit;
mod describe;
mod forwarding;
pub(crate) mod frozen;
mod group;
mod head_start;
mod page_sink;
mod pages;
pub(crate) mod precopy;
mod prepare;
mod selection;
pub(crate) mod survey;
pub(crate) mod ties;
mod vfork;
mod workload;

use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::members;
use crate::host::common::own_tree;
use crate::host::machine::HostMachine;
use crate::host::parked::is_gone;
use crate::host::source::forwarding::SourceForwarding;
use crate::host::source::frozen::Frozen;
use crate::host::source::head_start::HeadStart;
use crate::host::source::ties::SourceTies;
use crate::host::streams::Streams;
use crate::machine::Captured;
use crate::machine::Parked;
use crate::machine::Rounds;
use crate::machine::Route;
use crate::machine::Source;
use crate::plan::Plan;
use crate::survey::Survey;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::writer::Writer;
use pmig_discovery::LateWrites;
use pmig_files::blocks::BlockRequest;
use pmig_files::deltas;
use pmig_files::deltas::Delta;
use pmig_files::deltas::Deltas;
use pmig_files::stream;
use pmig_files::undo_log::UndoLog;
use pmig_host::process_tree;
use pmig_host::view::NamespaceView;
use pmig_image::ranges;
use pmig_image::siblings;
use pmig_image::tree::Tree;
use pmig_image::trees::CopiedTrees;
use pmig_image::user::User;
use pmig_memory::page_cache::DepartingProcesses;
use pmig_memory::page_store::PageStore;
use pmig_memory::postcopy::request::ProcessMemory;
use pmig_memory::precopy::failures::PrecopyFailures;
use pmig_memory::precopy::rounds::PrecopyProcess;
use pmig_memory::shmem::send::PrecopyShmem;
use pmig_net::transport::Connection;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_resources::ghost_files::capture::Content;
use pmig_resources::homefs::export::Export;
use pmig_resources::namespaces::census::Census;
use pmig_resources::siblings::census::FrozenGroup;
use pmig_resources::ties::forwarding::port::Port;
use pmig_runtime::lifecycle::exec;
use pmig_runtime::runtime::Departure;
use pmig_state::capture::leftovers::Leftovers;
use pmig_state::checkpoint::file_data::FileSaver;
use pmig_sys::kernel::PageTotals;
use pmig_wire::inet::MovedAddress;
use pmig_wire::pages::PageRange;
use std::sync::Arc;
use std::time::Duration;

/// Pages are sent in batches of about this size, so that progress can be shown.
const BATCH_BYTES: u64 = 32 * 1024 * 1024;

/// The processes of an outgoing migration.
#[derive(Debug)]
pub(crate) struct HostSource {
    machine: HostMachine,
    /// The file server, if this host becomes their home node. It may hold their locks, so it is dropped before they thaw.
    export: Option<Export>,
    frozen: Frozen,
    /// Their group, once they are frozen.
    group: Option<Arc<FrozenGroup>>,
    /// Who was in their namespaces just before the freeze.
    census: Option<Arc<Census>>,
    pub(crate) plan: Plan,
    /// The surveyed processes.
    survey: Tree,
    /// See [`Survey::late_writes`].
    late_writes: Option<LateWrites>,
    /// See [`Survey::forwarded_ports`]. They are taken when they are recorded.
    forwarded_ports: Option<Vec<Port>>,
    /// The captured processes, if files are copied.
    tree: Tree,
    files: SourceFiles,
    /// What is removed once they run elsewhere.
    leftovers: Leftovers,
    pub(crate) memory: SourceMemory,
    /// The undo log of what leaves this host.
    undo_log: UndoLog,
    /// Their namespaces, if they differ from the host's.
    view: Option<NamespaceView>,
    /// What their supervisor has prepared.
    departure: Departure,
    /// What they leave on this host.
    ties: Option<SourceTies>,
    forwarding: Option<SourceForwarding>,
    /// Reads their files, if they go into a checkpoint.
    saver: Option<FileSaver>,
    /// Whether the processes end on this host.
    is_leaving: bool,
    /// The unprivileged user who gets to see that.
    reader: Option<User>,
}

/// The file data that is sent.
#[derive(Debug, Default)]
struct SourceFiles {
    /// Ghost files and shared memory.
    contents: Vec<Content>,
    copies: Option<CopyMode>,
    deltas: Deltas,
    /// What the copied trees lack.
    skipped: Vec<String>,
    /// The blocks of copied files that remain to be sent.
    rest: Vec<Delta>,
}

/// The pages that are sent.
#[derive(Debug)]
pub(crate) struct SourceMemory {
    /// The page ranges to send, by PID and in sending order.
    ranges: Vec<(u32, Vec<PageRange>)>,
    /// Whether any memory is left for post-copy.
    has_postcopy: bool,
    /// What is sent in the freeze only because its ranges are too many to list.
    scattered_bytes: u64,
    /// The page store, which takes the pages that would be left for post-copy.
    pub(crate) page_store: Option<PageStore>,
    /// The dirty trackers of the pre-copied processes and shmem files.
    tracked: Vec<PrecopyProcess>,
    shmem: Vec<PrecopyShmem>,
    failures: PrecopyFailures,
    /// Whether dirty tracking sees all writes to their memory.
    is_trackable: bool,
    head_start: Option<HeadStart>,
    streams: Streams,
    /// Moves the memory to the page cache, in case the processes return.
    departing: DepartingProcesses,
}

impl Source for HostSource {
    fn container(&self) -> &[u8] {
        &self.departure.archive
    }

    fn notes(&self) -> Vec<String> {
        let scattered = Some(self.memory.scattered_bytes >> 20).filter(|mib| *mib != 0);
        let scattered = scattered.map(|mib| {
            format!("its dirty pages are so scattered that {mib} MiB more were sent in the pause")
        });
        [
            Vec::from_iter(scattered),
            self.memory.failures.notes(),
            deltas::notes(&self.files.deltas),
        ]
        .concat()
    }

    fn skipped_files(&self) -> &[String] {
        &self.files.skipped
    }

    fn read_image(&mut self) -> Result<Vec<u8>, Failure> {
        self.departure
            .read()
            .map_err(pmig_proto::system_error("the files of the container"))
    }

    fn prepare(&mut self) -> Result<(), Failure> {
        let scope = self.export.as_mut().map_or(Ok(()), Export::wait_for_scope);
        scope.map_err(pmig_proto::system_error("the file server"))?;
        let known = self
            .departure
            .guards
            .iter_mut()
            .try_for_each(|guard| guard.wait());
        known.map_err(failure(FailureCode::SystemError))
    }

    fn head_start(
        &mut self,
        streams: &[Box<dyn Connection>],
        (rounds, bytes): (&Rounds<'_>, u64),
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        self.open_streams(streams)?;
        self.memory.head_start = Some(self.send_head_start(rounds, bytes, progress)?);
        Ok(())
    }

    fn precopy(
        &mut self,
        route: Route<'_>,
        rounds: Option<&Rounds<'_>>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        let sent = match route {
            Route::Checkpoint(writer) => {
                rounds.map(|rounds| self.save_rounds(rounds, writer, progress))
            }
            Route::Host { streams, has_store } => {
                let first = (!has_store).then(|| streams[0].as_ref());
                if self.memory.head_start.is_none() {
                    self.open_streams(streams)?;
                }
                rounds.map(|rounds| self.send_rounds(first, rounds, progress))
            }
        };
        Ok(sent.transpose()?.unwrap_or_default())
    }

    fn forget_precopy(&mut self) {
        self.fail_precopy(&std::io::Error::other(
            "the destination has discarded the pages, and has logged why",
        ));
        self.memory.tracked.clear();
        self.memory.shmem.iter_mut().for_each(PrecopyShmem::forget);
    }

    fn wait_until_idle(&mut self) -> Result<(), Failure> {
        if let Some((forwarding, ports)) = self.forwarding.as_mut().zip(self.forwarded_ports.take())
        {
            let pid = self.survey.first().map_or(0, |first| first.host_pid());
            forwarding.intend((self.frozen.migration, pid), &self.plan, ports)?;
        }
        // That leaves little for the pause. What it finds is found again there, unless it has gone.
        if self.late_writes.is_some() {
            self.find_late_writes(&members(&self.plan.request.target)?)?;
        }
        let census = Census::take(&self.survey);
        self.census = Some(census.map_err(pmig_proto::system_error("the namespaces"))?);
        self.departure.idle_at = self
            .survey
            .first()
            .map_or(Ok(None), |first| exec::wait(first.host_pid()))
            .map_err(pmig_proto::system_error("the container"))?;
        let mut guards = self.departure.guards.iter_mut();
        guards
            .try_for_each(|guard| guard.before_freeze())
            .map_err(failure(FailureCode::SystemError))
    }

    fn freeze(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.frozen.freeze(deadline)?;
        self.group = FrozenGroup::join(&self.survey, &self.frozen.pids)
            .map_err(pmig_proto::system_error("the sockets of the group"))?;
        let is_secret = |pid: &&u32| {
            self.reader
                .as_ref()
                .is_some_and(|user| !user.may_dump(process_tree::first_alive(**pid)))
        };
        match self.frozen.pids.iter().find(is_secret) {
            Some(pid) => Err(Failure::new(
                FailureCode::PermissionDenied,
                format!("process {pid} is not dumpable"),
            )),
            None => Ok(()),
        }
    }

    fn save(&mut self, writer: &mut Writer) -> Result<Description, Failure> {
        self.save_frozen(writer)
    }

    fn memory(&self) -> Result<Option<ProcessMemory>, Failure> {
        let memory = self
            .memory
            .has_postcopy
            .then(|| ProcessMemory::open(&self.frozen.pids));
        let memory = memory
            .transpose()
            .map_err(failure(FailureCode::CaptureFailed))?;
        Ok(
            memory
                .map(|memory| memory.spliced_by(self.machine.device.clone(), self.frozen.session)),
        )
    }

    fn thaw(&mut self) -> Result<(), Failure> {
        self.frozen.thaw()?;
        self.ties.iter_mut().for_each(SourceTies::thaw);
        // Close the files opened for sending, or the next capture would count them as another process's references.
        self.files.contents.clear();
        self.tree.socket_states.borrowed.clear();
        self.tree.copied = CopiedTrees::default();
        Ok(())
    }

    fn send_files(
        &mut self,
        survey: &Survey,
        wanted: &[u8],
        connection: &dyn Connection,
    ) -> Result<u64, Failure> {
        let lost = pmig_proto::system_error("the page connection");
        let _view = enter(self.view.as_ref())?;
        let tree = own_tree(&survey.records)?;
        let mut stream = connection.try_clone().map_err(&lost)?;
        let sent = self.files.deltas.send_tracked(
            &tree,
            wants(wanted)?,
            &mut stream,
            Some(self.frozen.kernel.as_mut()),
        );
        let sent = sent.map_err(&lost)?;
        stream::send_end(&mut stream).map_err(&lost)?;
        Ok(sent)
    }

    fn capture(&mut self, least: Option<u64>) -> Result<Captured, Failure> {
        self.capture_frozen(least)
    }

    fn transfer(
        &mut self,
        wanted: Option<&[u8]>,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        if let Some(wanted) = wanted {
            self.select_blocks(wanted)?;
        }
        self.send_frozen(connection, progress)
    }

    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure> {
        Ok(Box::new(self.park()?))
    }

    fn abort(mut self: Box<Self>) -> Result<(), Failure> {
        // First, because it may hold their locks.
        self.export = None;
        let Frozen {
            kernel, session, ..
        } = &mut self.frozen;
        match kernel.session_end(*session) {
            // A session that has ended has nothing left to thaw.
            Err(error) if is_gone(kernel.as_mut(), *session) => {
                tracing::debug!(%error, "the session had already ended");
                Ok(())
            }
            result => Ok(result?),
        }
    }
}

/// Splits `ranges` into batches of `most` bytes. Returns one empty batch if there are none.
fn batches(ranges: &[PageRange], most: u64) -> Vec<Vec<PageRange>> {
    let mut all = vec![Vec::new()];
    let mut room = most;
    for range in ranges.iter().map(ranges::range) {
        let mut start = range.start;
        while start < range.end {
            if room == 0 {
                all.push(Vec::new());
                room = most;
            }
            let end = range.end.min(start.saturating_add(room));
            if let Some(last) = all.last_mut() {
                last.push(ranges::wire(&(start..end)));
            }
            room -= end - start;
            start = end;
        }
    }
    all
}

/// Parses the list of file blocks that the destination needs.
fn wants(records: &[u8]) -> Result<Vec<BlockRequest>, Failure> {
    BlockRequest::from_records(records).map_err(failure(FailureCode::ProtocolError))
}

/// Returns the IP addresses that move with the surveyed processes.
fn moving_addresses(survey: &Tree) -> &[MovedAddress] {
    match siblings::has_addresses(survey) {
        true => &survey.addresses,
        false => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::source::page_sink::length;
    use pmig_wire::PAGE_SIZE;

    fn range(pages: u64) -> PageRange {
        PageRange {
            start: 4096.into(),
            end: (4096 + pages * 4096).into(),
        }
    }

    #[test]
    fn batches_are_full() {
        assert_eq!(batches(&[], BATCH_BYTES), [vec![]]);
        let pages = |all: &[Vec<PageRange>]| -> Vec<u64> {
            let of = |batch: &Vec<PageRange>| batch.iter().map(length).sum::<u64>() / PAGE_SIZE;
            all.iter().map(of).collect()
        };
        let cut = batches(&[range(3), range(4), range(9)], 8 * PAGE_SIZE);
        assert_eq!(pages(&cut), [8, 8]);
        assert_eq!(cut[0].len(), 3);
        assert_eq!(pages(&batches(&[range(9)], 8 * PAGE_SIZE)), [8, 1]);
    }
}
