// SPDX-License-Identifier: GPL-2.0
//! Pre-copy on the destination: carries out the source's [`Order`]s.

use crate::host::common::failure;
use crate::host::destination::build_error;
use crate::host::destination::receive_error;
use crate::host::destination::HostDestination;
use crate::host::streams::Stream;
use pmig_host::error::VesselError;
use pmig_host::process::cgroup_directory;
use pmig_image::file::OpenFile;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_memory::page_cache::PageCache;
use pmig_memory::postcopy::receiver::PostcopyReceiver;
use pmig_memory::precopy::failures::ensure_short_pause;
use pmig_memory::precopy::order::Layout;
use pmig_memory::precopy::order::Order;
use pmig_memory::precopy::order::PREPARES;
use pmig_memory::precopy::order::STAGES;
use pmig_memory::precopy::receive::PrecopiedPages;
use pmig_memory::precopy::receive::PrecopyReceiver;
use pmig_memory::precopy::rounds;
use pmig_memory::staged::StagedMemory;
use pmig_memory::staging::vessels::StagingVessels;
use pmig_memory::strategy::BULK_BYTES;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Precopied;
use pmig_proto::Role;
use pmig_sys::kernel::PageTotals;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::PAGE_SIZE;
use std::fmt::Display;
use std::io;
use std::io::Read;
use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

/// Bytes of a shmem file per write.
const CHUNK: u64 = 256 << 10;

fn broken(error: io::Error) -> Failure {
    receive_error(error.raw_os_error(), error)
}

/// The pre-copied memory so far.
#[derive(Debug)]
pub(super) struct Arrived {
    /// Has what is not staged.
    pub(super) receiver: Arc<PrecopyReceiver>,
    pub(super) pages: u64,
}

impl Arrived {
    pub(super) fn new(known: PrecopiedPages, most: u64) -> Self {
        Self {
            receiver: Arc::new(PrecopyReceiver::new(known, most)),
            pages: 0,
        }
    }
}

impl HostDestination {
    /// Returns whether there is room for `bytes` of pre-copied memory.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        self.reservation.request(bytes);
        // Staged pages exist once, stored ones twice.
        let stored = match self.can_stage() {
            true => rounds::file_bytes_bound(&self.tree).min(bytes),
            false => bytes,
        };
        PrecopiedPages::has_room(bytes.midpoint(stored))
    }

    /// Receives pre-copied memory, and prebuilds the processes.
    pub(crate) fn receive_precopy(
        &mut self,
        connection: &dyn Connection,
    ) -> Result<Precopied, Failure> {
        let Some((pages, all)) = self.receive_rounds(connection)? else {
            return Ok(Precopied::Discarded);
        };
        self.ahead = Arc::new(all);
        if self.may_defer {
            self.prepare_postcopy();
        }
        Ok(Precopied::Pages(pages))
    }

    /// Opens the files that need not wait for the freeze, and decides whether anything is prebuilt. Follows [`Self::reach_home`].
    /// Served files take round trips, and so are opened beside the first round if `has_rounds`.
    pub(crate) fn preopen(&mut self, has_rounds: bool) -> Result<(), Failure> {
        let is_served =
            |of: &OpenFile| of.kind() == FileKind::Regular && self.tree.homefs.serves(&of.path);
        let has_served = self.tree.files.iter().any(is_served);
        // A vessel would time out before the client says why it has no link.
        if has_served {
            self.wait_for_home()?;
        }
        // A deputy is recalled only after the freeze, and replaces this restore helper. After an error, the build asks again.
        self.prebuilds =
            self.may_build_ahead() && matches!(self.machine.deputy_of(&self.tree), Ok(None));
        self.is_preopening = self.prebuilds && has_served && has_rounds;
        let restorer = &mut self.vessels.restorer;
        let opened = match (self.prebuilds, self.is_preopening) {
            (_, true) => restorer.begin_preopen(&self.tree),
            (true, _) => restorer.preopen(&self.tree),
            _ => Ok(()),
        };
        opened.map_err(failure(FailureCode::RestoreFailed))
    }

    fn end_preopen(&mut self) -> Result<(), Failure> {
        self.is_preopening = false;
        let opened = self.vessels.restorer.end_preopen();
        opened.map_err(failure(FailureCode::RestoreFailed))
    }

    /// Builds what it can from the survey, if no memory is pre-copied.
    pub(crate) fn prebuild(&mut self) {
        // The freeze repeats what is missing, and fails if that does.
        if let Err(error) = self.prebuild_survey() {
            self.fail_precopy(format!(
                "cannot build the processes before the freeze: {error}"
            ));
        }
    }

    /// Sets up post-copy while the processes still run on the source.
    pub(crate) fn prepare_postcopy(&mut self) {
        // The freeze tries again, and fails if that does.
        self.spare = PostcopyReceiver::new(self.ahead.clone())
            .inspect_err(|error| {
                self.fail_precopy(format!(
                    "cannot set up post-copy before the freeze: {error}"
                ))
            })
            .ok();
    }

    /// Returns whether private memory can be staged. A limit on the peer's memory would count forked pages many times.
    pub(super) fn can_stage(&self) -> bool {
        self.has_precopy && self.may_build_ahead()
    }

    fn may_build_ahead(&self) -> bool {
        self.allowance.memory() == u64::MAX
            && self
                .final_cgroup()
                .is_ok_and(|cgroup| StagingVessels::suit(&self.tree, cgroup.as_deref()))
    }

    fn final_cgroup(&self) -> io::Result<Option<PathBuf>> {
        match self.machine.deputy_of(&self.tree)? {
            Some(deputy) => cgroup_directory(deputy.pid).map(Some),
            None => Ok(self.options.cgroup.clone()),
        }
    }

    /// Receives all rounds. Returns the number of pages and those that are not staged, unless all had to be discarded.
    pub(super) fn receive_rounds(
        &mut self,
        connection: &dyn Connection,
    ) -> Result<Option<(u64, PrecopiedPages)>, Failure> {
        let (head_start, host) = (self.head_start.take(), connection.identity());
        if head_start.is_none() {
            self.begin_staging()?;
        }
        let stages = match self.vessels.restorer.staged().vessels {
            Some(_) if self.is_preopening => STAGES | PREPARES,
            Some(_) => STAGES,
            None => 0,
        };
        let has_cached = self.machine.page_cache.expects(&host);
        self.streams
            .first()?
            .write_all(&[stages, has_cached.into()])
            .map_err(broken)?;
        let (mut known, none) = (PrecopiedPages::default(), PageCache::default());
        // Only the first layout of a process takes cached pages.
        let page_cache = head_start
            .as_ref()
            .map_or(&*self.machine.page_cache, |_| &none);
        page_cache
            .recall(&host, &self.tree, &mut known, &mut *self.streams.first()?)
            .map_err(broken)?;
        let mut arrived =
            head_start.unwrap_or_else(|| Arrived::new(known, self.allowance.memory()));
        self.follow_orders(&mut arrived, connection)?;
        self.end_orders(&arrived)?;
        let Arrived { receiver, pages } = arrived;
        self.check_precopy(&receiver, pages)?;
        Ok(receiver.finish().map(|stored| (pages, stored)))
    }

    /// Reserves the memory, and creates the staging vessels if that is possible.
    pub(super) fn begin_staging(&mut self) -> Result<(), Failure> {
        self.reservation.confirm()?;
        let vessels = match self.can_stage().then(|| self.staging_vessels()).transpose() {
            Ok(vessels) => vessels,
            Err(error) => {
                self.fail_precopy(format!("cannot stage memory: {}", error.message));
                None
            }
        };
        if vessels.is_none() {
            self.end_preopen()?;
        }
        self.vessels.restorer.staged().vessels = vessels;
        Ok(())
    }

    fn staging_vessels(&self) -> Result<StagingVessels, Failure> {
        let mut kernel = self.machine.open_outside()?;
        let session = kernel.session_new(Role::Destination.into(), self.migration)?;
        let cgroup = self
            .final_cgroup()
            .map_err(failure(FailureCode::SystemError))?;
        let vessels = StagingVessels::new(&self.tree, cgroup, kernel, session);
        vessels.map_err(failure(FailureCode::RestoreFailed))
    }

    /// Carries out the orders up to the next [`Order::End`].
    pub(super) fn follow_orders(
        &mut self,
        Arrived { receiver, pages }: &mut Arrived,
        connection: &dyn Connection,
    ) -> Result<(), Failure> {
        let mut buffer = Vec::new();
        loop {
            let order = self.next_order()?;
            if matches!(order, Order::Await | Order::Shmem(..)) {
                self.end_preopen()?;
            }
            match order {
                Order::End => return self.streams.run(Stream::end_compression).map(drop),
                Order::Await => connection
                    .try_clone()
                    .and_then(|mut own| own.write_all(&[0]))
                    .map_err(broken)?,
                Order::Compress => self.streams.run(Stream::decompress).map(drop)?,
                Order::Layout(layout) => self.lay_out(receiver, &layout),
                Order::Shmem(inode, parts) => {
                    *pages += self.receive_shmem(receiver, inode, &parts, &mut buffer)?
                }
                Order::Pages(_) => *pages += self.receive_stored(receiver)?,
                Order::StagedPages(pid) => {
                    let vessels = self.vessels.restorer.staged().vessels.as_ref();
                    *pages += match vessels.and_then(|vessels| vessels.receiver(pid)) {
                        Some(whose) => {
                            self.streams
                                .run(move |stream| stream.receive_batch(whose))?
                                .pages
                        }
                        // All pre-copied memory has been discarded, or is now.
                        None => {
                            self.discard(receiver, "pages without a layout");
                            self.receive_stored(receiver)?
                        }
                    };
                }
            }
            receiver
                .store()
                .take_if(|store| !store.fits(self.allowance.memory()));
            self.check_precopy(receiver, *pages)?;
        }
    }

    pub(super) fn next_order(&self) -> Result<Order, Failure> {
        Order::read(&mut *self.streams.first()?).map_err(broken)
    }

    fn end_orders(&mut self, arrived: &Arrived) -> Result<(), Failure> {
        self.end_preopen()?;
        match self.prebuild_survey() {
            Ok(()) => {}
            // The source starts over.
            Err(error @ VesselError::PidTaken { .. })
                if arrived.pages * PAGE_SIZE >= BULK_BYTES =>
            {
                return Err(build_error(error))
            }
            Err(error) => self.discard(&arrived.receiver, error),
        }
        Ok(())
    }

    /// Fails if an error has left too many of the `pages` so far for the freeze.
    fn check_precopy(&mut self, receiver: &PrecopyReceiver, pages: u64) -> Result<(), Failure> {
        if receiver.store().is_none() {
            self.discard(receiver, "too little memory");
        }
        // Otherwise post-copy takes them.
        let cause = self.precopy_failure.as_ref().filter(|_| !self.may_defer);
        cause.map_or(Ok(()), |cause| ensure_short_pause(cause, pages * PAGE_SIZE))
    }

    /// Records the first error that leaves work for the freeze.
    pub(super) fn fail_precopy(&mut self, cause: String) {
        if self.precopy_failure.is_none() {
            tracing::warn!(cause, "the pause will be longer");
            self.precopy_failure = Some(cause);
        }
    }

    pub(super) fn prebuild_survey(&mut self) -> Result<(), VesselError> {
        self.vessels.restorer.end_staging()?;
        match self.prebuilds {
            true => self.vessels.restorer.prebuild_processes(&self.tree),
            false => Ok(()),
        }
    }

    /// Gives up all pre-copied memory. Unless that fails the migration, the source sends everything again.
    fn discard(&mut self, receiver: &PrecopyReceiver, reason: impl Display) {
        drop(receiver.finish());
        self.fail_precopy(format!("discarding the pre-copied memory: {reason}"));
        *self.vessels.restorer.staged() = StagedMemory::default();
    }

    fn lay_out(&mut self, receiver: &PrecopyReceiver, layout: &Layout) {
        let vessels = self.vessels.restorer.staged().vessels.as_mut();
        let done = vessels
            .zip(receiver.store().as_mut())
            .map(|(vessels, store)| vessels.lay_out(layout, &self.tree, store));
        match done {
            Some(Ok(())) => {}
            Some(Err(error)) => self.discard(receiver, error),
            None => self.discard(receiver, "a layout that was not asked for"),
        }
    }

    pub(super) fn receive_stored(
        &mut self,
        receiver: &Arc<PrecopyReceiver>,
    ) -> Result<u64, Failure> {
        let receiver = receiver.clone();
        let totals = self.streams.run(move |stream| {
            Ok(PageTotals {
                pages: receiver.receive(stream).map_err(broken)?,
                ..PageTotals::default()
            })
        });
        Ok(totals?.pages)
    }

    fn receive_shmem(
        &mut self,
        receiver: &PrecopyReceiver,
        inode: Inode,
        parts: &[Range<u64>],
        buffer: &mut Vec<u8>,
    ) -> Result<u64, Failure> {
        buffer.resize(CHUNK as usize, 0);
        let mut total = 0;
        for piece in ranges::pieces(parts, CHUNK) {
            let bytes = &mut buffer[..(piece.end - piece.start) as usize];
            self.streams.first()?.read_exact(bytes).map_err(broken)?;
            total += bytes.len() as u64;
            if receiver.store().is_none() {
                continue;
            }
            if let Err(error) =
                self.vessels
                    .restorer
                    .stage_shmem(&self.tree, inode, piece.start, bytes)
            {
                self.discard(receiver, error);
            }
        }
        Ok(total.div_ceil(PAGE_SIZE))
    }

    /// Drops the staged memory that the frozen processes do not use. Returns how many bytes remain to be copied into them.
    pub(super) fn settle_staged(&mut self, tree: &Tree) -> u64 {
        let staged = self.vessels.restorer.staged();
        staged.shmem.retain(tree);
        staged
            .vessels
            .iter_mut()
            .for_each(|vessels| vessels.retain(tree));
        let stored = |image: &Image| {
            let pages = ranges::from_wire(&image.sent_ahead);
            let has_file = |mapping: &&Vma| mapping.flags.get() & vma::FILE != 0;
            let files = Vec::from_iter(image.vmas.iter().filter(has_file).map(Image::range));
            match staged.holds(image.host_pid()) {
                true => ranges::bytes(&ranges::intersect(&pages, &files)),
                false => ranges::bytes(&pages),
            }
        };
        tree.processes.iter().map(stored).sum()
    }
}
