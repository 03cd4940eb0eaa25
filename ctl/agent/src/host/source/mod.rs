// SPDX-License-Identifier: GPL-2.0
//! The real [`Source`]: captures and sends the processes of an outgoing migration.

mod checkpoint;
mod page_sink;
pub mod precopy;
pub(crate) mod ties;

use crate::host::common::block_packets;
use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::common::own_tree;
use crate::host::common::reports;
use crate::host::frozen::Frozen;
use crate::host::machine::HostMachine;
use crate::host::obstacles::view_of;
use crate::host::parked::is_gone;
use crate::host::parked::HostParked;
use crate::host::source::page_sink::length;
use crate::host::source::page_sink::store_error;
use crate::host::source::ties::SourceTies;
use crate::host::streams::Stream;
use crate::host::streams::Streams;
use crate::machine::Captured;
use crate::machine::Parked;
use crate::machine::Rounds;
use crate::machine::Source;
use crate::survey::Survey;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::writer::Writer;
use pmig_net::transport::Connection;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateOptions;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_state::authz::user::User;
use pmig_state::capture;
use pmig_state::capture::leftovers::Leftovers;
use pmig_state::checkpoint::file_data::FileSaver;
use pmig_state::filesync::blocks::BlockRequest;
use pmig_state::filesync::deltas::Delta;
use pmig_state::filesync::deltas::Deltas;
use pmig_state::filesync::trees::image::CopiedTrees;
use pmig_state::filesync::trees::image::Root;
use pmig_state::host::addresses;
use pmig_state::host::addresses::InterfaceAddress;
use pmig_state::host::admission;
use pmig_state::host::process_tree;
use pmig_state::host::view::NamespaceView;
use pmig_state::image::capture_mode::CaptureMode;
use pmig_state::image::process::Image;
use pmig_state::image::ranges;
use pmig_state::image::tree::Tree;
use pmig_state::memory::page_cache::DepartingProcesses;
use pmig_state::memory::page_store::PageStore;
use pmig_state::memory::postcopy::request::ProcessMemory;
use pmig_state::memory::postcopy::selection;
use pmig_state::memory::precopy::rounds;
use pmig_state::memory::precopy::rounds::PrecopyProcess;
use pmig_state::memory::shmem::send::PrecopyShmem;
use pmig_state::resources::ghost_files;
use pmig_state::resources::ghost_files::capture::Content;
use pmig_state::resources::homefs::export::Export;
use pmig_state::resources::homefs::image::HomefsImage;
use pmig_state::resources::inet;
use pmig_state::resources::unix::in_flight;
use pmig_state::resources::vdso;
use pmig_state::restorer::restore_plan::RestorePlan;
use pmig_state::restorer::undo_log::network::HostVeth;
use pmig_state::restorer::undo_log::UndoLog;
use pmig_state::runtime::podman::container;
use pmig_state::runtime::podman::container::Container;
use pmig_state::runtime::systemd::image::ServiceImage;
use pmig_state::runtime::systemd::service;
use pmig_state::runtime::systemd::service::ServiceDeparture;
use pmig_sys::kernel::PageTotals;
use pmig_wire::inet::MovedAddress;
use pmig_wire::inet::OUTSIDE;
use pmig_wire::pages::PageRange;
use std::time::Duration;

/// Pages are sent in batches of about this size, so that progress can be shown.
const BATCH_BYTES: u64 = 32 * 1024 * 1024;

/// The processes of an outgoing migration.
#[derive(Debug)]
pub(crate) struct HostSource {
    pub(crate) machine: HostMachine,
    pub(crate) frozen: Frozen,
    pub(crate) options: MigrateOptions,
    pub(crate) contents: Vec<Content>,
    pub(crate) copies: Option<CopyMode>,
    /// The directories whose trees are copied, as the survey has selected them.
    pub(crate) copied_roots: Vec<Root>,
    pub(crate) deltas: Deltas,
    /// The blocks of copied files that remain to be sent.
    pub(crate) rest: Vec<Delta>,
    /// The captured processes, if files are copied.
    pub(crate) tree: Tree,
    /// The page ranges to send, by PID and in sending order.
    pub(crate) ranges: Vec<(u32, Vec<PageRange>)>,
    /// What is removed once they run elsewhere.
    pub(crate) leftovers: Leftovers,
    /// The IP addresses that move with them; `None` if they had no inet sockets.
    pub(crate) addresses: Option<Vec<MovedAddress>>,
    /// Whether they have their own network namespace, to which most of those addresses then belong.
    pub(crate) has_network: bool,
    /// Whether dirty tracking sees all writes to their memory.
    pub(crate) is_trackable: bool,
    /// Whether any memory is left for post-copy.
    pub(crate) leaves: bool,
    /// The page store, which takes the pages that would be left for post-copy.
    pub(crate) page_store: Option<PageStore>,
    /// The dirty trackers of the pre-copied processes and shmem files.
    pub(crate) watched: Vec<PrecopyProcess>,
    pub(crate) shmem: Vec<PrecopyShmem>,
    /// The surveyed processes.
    pub(crate) survey: Tree,
    /// Whether pre-copy is directed by orders.
    pub(crate) is_ordered: bool,
    /// The page streams.
    pub(crate) streams: Streams,
    /// The undo log of what leaves this host.
    pub(crate) undo_log: UndoLog,
    /// Their namespaces, if they differ from the host's.
    pub(crate) view: Option<NamespaceView>,
    /// Their systemd services.
    pub(crate) services: Vec<ServiceImage>,
    /// The pending departure of their service from systemd.
    pub(crate) departure: Option<ServiceDeparture>,
    /// Their podman container.
    pub(crate) container: Option<Container>,
    /// podman's export of that container.
    pub(crate) archive: Vec<u8>,
    /// Moves their memory to the page cache, in case they return.
    pub(crate) parting: DepartingProcesses,
    /// What they leave on this host.
    pub(crate) ties: Option<SourceTies>,
    /// The directories that they see of their home node, and the server if that is this host.
    pub(crate) homefs: Option<HomefsImage>,
    pub(crate) export: Option<Export>,
    /// Reads their files, if they go into a checkpoint.
    pub(crate) saver: Option<FileSaver>,
    /// The unprivileged user who gets to see that.
    pub(crate) reader: Option<User>,
}

impl Source for HostSource {
    fn container(&self) -> &[u8] {
        &self.archive
    }

    fn use_options(&mut self, options: &MigrateOptions) {
        self.options = options.clone();
        if let Some(ties) = &mut self.ties {
            ties.mode = options.home;
        }
    }

    fn use_orders(&mut self) {
        self.is_ordered = true;
    }

    fn finish_preparing(&mut self) -> Result<(), Failure> {
        let known = self
            .departure
            .iter_mut()
            .try_for_each(ServiceDeparture::wait);
        known.map_err(failure(FailureCode::SystemError))
    }

    fn use_shelf(&mut self, page_store: PageStore) {
        self.page_store = Some(page_store);
    }

    fn use_streams(&mut self, connections: &[Box<dyn Connection>]) -> Result<(), Failure> {
        self.streams = Streams::new(connections, || self.machine.open())?;
        Ok(())
    }

    fn send_ahead(
        &mut self,
        rounds: &Rounds<'_>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        self.send_rounds(rounds, progress)
    }

    fn forget_ahead(&mut self) {
        self.watched.clear();
        self.shmem.iter_mut().for_each(PrecopyShmem::forget);
    }

    fn freeze(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.frozen.freeze(deadline)?;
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

    fn save_ahead(
        &mut self,
        rounds: &Rounds<'_>,
        writer: &mut Writer,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        self.save_rounds(rounds, writer, progress)
    }

    fn save(&mut self, writer: &mut Writer) -> Result<Description, Failure> {
        self.save_frozen(writer)
    }

    fn capture(&mut self, least: Option<u64>) -> Result<Captured, Failure> {
        let failed = failure(FailureCode::CaptureFailed);
        if let Some(addresses) = &self.addresses {
            // Block packets in their network namespace, so that connection state does not change from here on.
            let _view = enter(self.view.as_ref())?;
            let frozen = &mut self.frozen;
            block_packets(frozen.kernel.as_mut(), frozen.session, addresses)?;
        }
        let frozen = &mut self.frozen;
        if let Some(ties) = &mut self.ties {
            let addresses = self.addresses.as_deref().unwrap_or_default();
            ties.begin(&self.machine, frozen, addresses)?;
        }
        let records = frozen.kernel.capture(frozen.session, &frozen.pids)?;
        let mut tree = own_tree(&records)?;
        let mut known = rounds::clean_pages(&self.watched, &tree);
        tree.addresses = self.addresses.clone().unwrap_or_default();
        tree.services = self.services.clone();
        tree.services
            .retain(|one| tree.processes.iter().any(|image| image.pid() == one.main));
        let kernel = self.frozen.kernel.as_mut();
        in_flight::borrow_in_flight(&mut tree, kernel, CaptureMode::Frozen).map_err(&failed)?;
        tree.copied.is_unprivileged = self.options.is_unprivileged;
        capture::describe_mounts(&mut tree, self.container.as_ref());
        if let Some(ties) = &mut self.ties {
            ties.lift(&mut tree)?;
        }
        self.view = view_of(&tree)?;
        let _view = enter(self.view.as_ref())?;
        capture::settle_files(&mut tree).map_err(&failed)?;
        capture::pipe_contents(&mut tree).map_err(&failed)?;
        tree.copied.roots = self.copied_roots.clone();
        tree.copied.is_checkpoint = self.saver.is_some();
        tree.homefs.image = self.homefs.clone();
        tree.installed.is_enabled = self.options.offers_private_copies();
        vdso::capture::describe(
            &mut tree,
            self.options.redirects_vdso || self.saver.is_some(),
        )
        .map_err(&failed)?;
        capture::describe(&mut tree, CaptureMode::Frozen, self.copies).map_err(&failed)?;
        if !self.options.without_view {
            inet::capture::restart_connects(&mut tree);
        }
        if let Some(export) = &mut self.export {
            export.find_locks(&tree).map_err(ties::failed)?;
        }
        tree.require_complete().map_err(|error| {
            // A missing record may be caused by an obstacle, possibly a transient one.
            let odd = refusals(&tree.to_records());
            match odd.is_empty() {
                true => Failure::new(FailureCode::CaptureFailed, error.to_string()),
                false => Failure::not_movable(odd),
            }
        })?;
        if rounds::has_untracked_writes(&tree) {
            known.clear();
        }
        let mut ranges = capture::scan_precopied(&mut tree, &known).map_err(&failed)?;
        for (image, ranges) in tree.processes.iter_mut().zip(&mut ranges) {
            if let Some(known) = known.get(&image.host_pid()) {
                rounds::exclude_precopied(image, ranges, &known.pages);
            }
        }
        if let Some(least) = least {
            selection::defer_to_postcopy(&mut tree, &mut ranges, least);
        }
        self.write_to_store(&mut tree)?;
        let images = tree.processes.iter();
        let later = images.flat_map(|image| &image.left_behind);
        let later_bytes = later.map(length).sum();
        self.leaves = later_bytes != 0;
        self.contents = capture::contents(&tree).map_err(&failed)?;
        for shmem in &self.shmem {
            shmem.exclude(&tree, &mut self.contents);
        }
        let pages = tree.processes.iter().zip(&ranges);
        let pages = pages.map(|(image, ranges)| capture::ordinary_bytes(image, ranges));
        let contents = self.contents.iter().map(Content::memory);
        let memory_bytes = pages.chain(contents).fold(0, u64::saturating_add);
        let outline = RestorePlan::of(&tree).map_err(failure(FailureCode::CaptureFailed))?;
        let of = |place: usize| {
            let pid = tree.processes.get(place).map_or(0, Image::host_pid);
            let own = ranges.get_mut(place).map(std::mem::take);
            (pid, own.unwrap_or_default())
        };
        self.ranges = outline.order().map(of).collect();
        self.leftovers = Leftovers::of(&tree);
        self.parting.of(&tree);
        self.undo_log.unplugged = match self.container {
            // podman removes the veth devices that it created.
            Some(_) => Vec::new(),
            None => HostVeth::of(&tree),
        };
        let records = tree.to_records();
        if self.copies.is_some() {
            self.tree = tree;
        }
        Ok(Captured {
            records,
            memory_bytes,
            later_bytes,
        })
    }

    fn memory(&self) -> Result<Option<ProcessMemory>, Failure> {
        let memory = self.leaves.then(|| ProcessMemory::open(&self.frozen.pids));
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
        self.contents.clear();
        self.tree.socket_states.borrowed.clear();
        self.tree.copied = CopiedTrees::default();
        Ok(())
    }

    fn send_copies(
        &mut self,
        survey: &Survey,
        wanted: &[u8],
        connection: &dyn Connection,
    ) -> Result<u64, Failure> {
        let lost = pmig_proto::system_error("the page connection");
        let _view = enter(self.view.as_ref())?;
        let tree = own_tree(&survey.records)?;
        let mut stream = connection.try_clone().map_err(&lost)?;
        let sent = self.deltas.send_tracked(
            &tree,
            wants(wanted)?,
            &mut stream,
            Some(self.frozen.kernel.as_mut()),
        );
        let sent = sent.map_err(&lost)?;
        ghost_files::capture::send_end(&mut stream).map_err(&lost)?;
        Ok(sent)
    }

    fn want(&mut self, wanted: &[u8]) -> Result<(), Failure> {
        let _view = enter(self.view.as_ref())?;
        let rest = self.deltas.rest(&self.tree, wants(wanted)?);
        self.rest = rest.map_err(failure(FailureCode::CaptureFailed))?;
        Ok(())
    }

    fn send_pages(
        &mut self,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        let lost = pmig_proto::system_error("the page connection");
        self.parting.to(connection.identity());
        self.export
            .iter()
            .try_for_each(Export::lend_locks)
            .map_err(ties::failed)?;
        let mut totals = PageTotals::default();
        let mut stream = connection.try_clone().map_err(&lost)?;
        for content in &self.contents {
            let bytes = content.send(&mut stream).map_err(&lost)?;
            totals.bytes = totals.bytes.saturating_add(bytes);
            progress(totals);
        }
        for delta in &self.rest {
            let (bytes, _) = delta.send(&mut stream).map_err(&lost)?;
            totals.bytes = totals.bytes.saturating_add(bytes);
            progress(totals);
        }
        ghost_files::capture::send_end(&mut stream).map_err(&lost)?;
        let session = self.frozen.session;
        for (pid, ranges) in &self.ranges {
            let all = batches(ranges, BATCH_BYTES);
            let (whose, count) = ((session, *pid), all.len());
            for (number, batch) in (1..).zip(all) {
                let send =
                    move |stream: &mut Stream| stream.send_frozen(whose, &batch, number == count);
                self.streams.begin(send);
            }
        }
        let mut told = 0;
        totals.add(self.streams.follow(|mut sent| {
            if sent.bytes >= told + BATCH_BYTES / 8 {
                told = sent.bytes;
                sent.add(totals);
                progress(sent);
            }
        })?);
        Ok(totals)
    }

    fn commit(mut self: Box<Self>) -> Result<Box<dyn Parked>, Failure> {
        self.finish_preparing()?;
        if let Some(departure) = &self.departure {
            let hidden = departure.commit();
            hidden.map_err(failure(FailureCode::SystemError))?;
        }
        let mut addresses = self.addresses.unwrap_or_default();
        addresses.retain(|one| !self.has_network || one.flags.get() & OUTSIDE != 0);
        let departs = self.departure.take().map(ServiceDeparture::release);
        self.undo_log.departs.clone_from(&departs);
        if !addresses.is_empty() {
            let here = addresses::all().map_err(pmig_proto::system_error("addresses"))?;
            let leaves = |one: &InterfaceAddress| {
                let (family, bytes) = inet::image::to_wire(one.address);
                let is_it =
                    |moved: &MovedAddress| (moved.family.get(), moved.address) == (family, bytes);
                addresses.iter().any(is_it)
            };
            self.undo_log.leaving = here.into_iter().filter(leaves).collect();
        }
        let container = self.container.map(|own| (own.image.id, own.monitor));
        self.undo_log.left_container.clone_from(&container);
        let stays = self.undo_log.leaving.is_empty()
            && self.undo_log.unplugged.is_empty()
            && self.undo_log.left_container.is_none();
        let noted = match stays && departs.is_none() {
            true => Ok(()),
            false => self.undo_log.write(),
        };
        let noted = noted.map_err(failure(FailureCode::SystemError));
        let ties = self.machine.transition(self.frozen.migration, Role::Source);
        let own_ties = self.ties.take();
        let noted = noted.and_then(|()| own_ties.map_or(Ok(()), |own| own.commit(&ties)));
        let export = self.export.take();
        let keep = |own: Export| {
            own.keep()
                .map_err(pmig_proto::system_error("the file server"))
        };
        let noted = noted.and_then(|()| export.map_or(Ok(()), keep));
        if let Some((id, monitor)) = &container {
            container::hold(id, *monitor);
        }
        let Frozen {
            mut kernel,
            session,
            pids,
            ..
        } = self.frozen;
        if let Err(failure) = noted.and_then(|()| Ok(kernel.commit(session)?)) {
            self.undo_log.discard();
            ties.after_thaw();
            if let Some((name, main)) = departs {
                service::stay(&name, main);
            }
            return Err(failure);
        }
        Ok(Box::new(HostParked {
            kernel,
            session,
            pid: pids.first().copied().unwrap_or(0),
            pids,
            arrives: false,
            departs,
            container: self.undo_log.container_id(),
            copies: self.undo_log,
            leftovers: self.leftovers,
            view: None,
            postcopy_receiver: None,
            parting: Some(self.parting),
            ties,
            watched: self.watched,
            spent: Some(Box::new((
                self.streams,
                self.shmem,
                self.deltas,
                self.survey,
            ))),
        }))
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

impl HostSource {
    /// Writes the pages that would be left for post-copy to the page store.
    fn write_to_store(&mut self, tree: &mut Tree) -> Result<(), Failure> {
        let Some(page_store) = &mut self.page_store else {
            return Ok(());
        };
        let memory = ProcessMemory::open(&self.frozen.pids);
        let memory = memory.map_err(failure(FailureCode::CaptureFailed))?;
        for image in &mut tree.processes {
            let rest = std::mem::take(&mut image.left_behind);
            let missed = page_store.put(&memory, image.host_pid(), &rest);
            if !missed.map_err(store_error)?.is_empty() {
                let text = "memory of the frozen process cannot be read";
                return Err(Failure::new(FailureCode::CaptureFailed, text));
            }
            let all = image.sent_ahead.iter().chain(&rest).map(ranges::range);
            let all = ranges::join(all.collect());
            image.sent_ahead = all.iter().map(ranges::wire).collect();
        }
        page_store.publish().map_err(store_error)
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

/// Returns the refusals for the frozen processes in `records`.
fn refusals(records: &[u8]) -> Vec<ObstacleReport> {
    let members = admission::Members::of(records);
    let found = admission::of_records(records, &members, true);
    reports(found.iter().filter(|one| one.refuses()))
}

/// Parses the list of file blocks that the destination needs.
fn wants(records: &[u8]) -> Result<Vec<BlockRequest>, Failure> {
    BlockRequest::from_records(records).map_err(failure(FailureCode::ProtocolError))
}

#[cfg(test)]
mod tests {
    use super::*;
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
