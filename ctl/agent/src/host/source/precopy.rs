// SPDX-License-Identifier: GPL-2.0
//! The pre-copy rounds: sending memory while the processes run.

use crate::host::source::batches;
use crate::host::source::length;
use crate::host::source::store_error;
use crate::host::source::HostSource;
use crate::host::source::BATCH_BYTES;
use crate::machine::Rounds;
use crate::machine::Source;
use pmig_net::transport::compression::compression_pays;
use pmig_net::transport::compression::Compressor;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_state::memory::digests::skip_unchanged_pages;
use pmig_state::memory::postcopy::request::ProcessMemory;
use pmig_state::memory::precopy::rounds::PrecopyProcess;
use pmig_sys::kernel::PageTotals;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::PACKED_MAGIC;
use pmig_wire::PAGE_SIZE;
use std::collections::HashSet;
use std::time::Duration;
use std::time::Instant;

/// The maximum number of rounds, and the dirty bytes below which the rounds stop.
const MAX_ROUNDS: u32 = 10;
const CONVERGED_BYTES: u64 = 512 * 1024;
/// After this many bytes it is decided whether to compress the rest.
const PROBE_BYTES: u64 = 8 * 1024 * 1024;
/// The maximum throttle level. At level n the processes are frozen for n out of n + 1 batches of [`SLOW_BATCH_BYTES`].
const MAX_THROTTLE: usize = 3;
const SLOW_BATCH_BYTES: u64 = 1024 * 1024;

/// The state carried from round to round.
#[derive(Default)]
struct RoundState {
    totals: PageTotals,
    /// The throttle level: the processes are frozen for this many batches, then run for one.
    slowness: usize,
    /// Whether the compression probe has run.
    is_probed: bool,
    /// How many bytes were sent before compression began.
    packed_from: Option<u64>,
}

/// Page ranges by PID, in the order of [`HostSource::watched`].
type Pages = Vec<(u32, Vec<PageRange>)>;

fn bytes_of(all: &Pages) -> u64 {
    all.iter().flat_map(|(_, own)| own).map(length).sum()
}

impl HostSource {
    /// See [`Source::send_ahead`].
    pub(crate) fn send_rounds(
        &mut self,
        rounds: &Rounds<'_>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        if self.is_trackable {
            match self.freeze(rounds.deadline) {
                Ok(()) => self.watch(),
                Err(error) => {
                    tracing::info!(%error, "cannot freeze to start dirty tracking; skipping pre-copy")
                }
            }
            self.thaw()?;
        }
        let mut course = RoundState::default();
        let mut last = u64::MAX;
        for number in 1..=MAX_ROUNDS {
            if number > 1 && !self.checkpoint(rounds.deadline)? {
                break;
            }
            let all = self.watched.iter_mut().map(|one| (one.pid, one.advance()));
            let mut all: Pages = all.collect();
            let bytes = bytes_of(&all);
            // The rounds do not converge: this one would leave about as much dirty as the last.
            if bytes > last / 4 * 3 && bytes >= CONVERGED_BYTES {
                if !rounds.slows_down || course.slowness == MAX_THROTTLE {
                    let unsent = self.watched.iter_mut().zip(&all);
                    unsent.for_each(|(one, (_, pages))| one.forget(pages));
                    break;
                }
                course.slowness += 1;
                tracing::info!(
                    course.slowness,
                    "throttling: the processes dirty memory faster than it is sent"
                );
            }
            if let Some(connection) = rounds.connection.filter(|_| number == 1) {
                let lost = system_error("the page connection");
                let mut stream = connection.try_clone().map_err(&lost)?;
                let known = skip_unchanged_pages(&mut stream, &mut all).map_err(lost)?;
                course.totals.bytes += known.heard;
                tracing::debug!(
                    bytes = known.memory,
                    "found in the destination's page cache"
                );
            }
            (rounds.begun)(number, bytes_of(&all));
            self.send_round(rounds, all, &mut course, progress)?;
            if bytes < CONVERGED_BYTES {
                break;
            }
            last = bytes;
        }
        if rounds.connection.is_some() {
            self.end_rounds(&mut course)?;
        }
        Ok(course.totals)
    }

    /// Starts dirty tracking for the frozen processes.
    fn watch(&mut self) {
        let frozen = &mut self.frozen;
        // Of processes that share memory (`CLONE_VM`) only the last to start keeps a valid log, and pages are sent for the first.
        for pid in frozen.pids.iter().rev() {
            let start = |tracker| PrecopyProcess::with_tracker(*pid, tracker, &frozen.pids);
            let tracker = frozen.kernel.track(frozen.session, *pid);
            match tracker.map_err(std::io::Error::other).and_then(start) {
                Ok(one) => self.watched.push(one),
                Err(error) => {
                    tracing::info!(%error, pid, "cannot track dirty pages; skipping pre-copy for this process")
                }
            }
        }
        self.watched.reverse();
    }

    /// Freezes the processes briefly to collect the dirty pages for another round. Returns whether that succeeded.
    fn checkpoint(&mut self, deadline: Duration) -> Result<bool, Failure> {
        if self.watched.is_empty() {
            return Ok(false);
        }
        let frozen = self.freeze(deadline);
        match &frozen {
            Ok(()) => {
                let pids: HashSet<u32> = self.frozen.pids.iter().copied().collect();
                // A process that has left the tree is not frozen.
                self.watched.retain(|one| pids.contains(&one.pid));
                self.watched.iter_mut().for_each(PrecopyProcess::checkpoint);
            }
            Err(error) => {
                tracing::info!(%error, "cannot freeze for another round; ending pre-copy")
            }
        }
        self.thaw()?;
        Ok(frozen.is_ok())
    }

    fn send_round(
        &mut self,
        rounds: &Rounds<'_>,
        all: Pages,
        course: &mut RoundState,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        let slowness = course.slowness;
        let most = match slowness {
            0 => (bytes_of(&all) / 16).clamp(PROBE_BYTES, BATCH_BYTES) / PAGE_SIZE * PAGE_SIZE,
            _ => SLOW_BATCH_BYTES,
        };
        let mut count = 0;
        for (place, (pid, pages)) in all.into_iter().enumerate() {
            for batch in batches(&pages, most) {
                rounds.cancel.check()?;
                let still = self.watched.get_mut(place).map(|one| one.unwritten(&batch));
                let Some(batch) = still.filter(|batch| !batch.is_empty()) else {
                    continue;
                };
                match count % (slowness + 1) {
                    _ if slowness == 0 => {}
                    0 => self.thaw()?,
                    1 => self.throttle(rounds.deadline)?,
                    _ => {}
                }
                count += 1;
                let missed = match rounds.connection {
                    Some(_) => self.send_batch(pid, batch, course)?,
                    None => self.store_batch(pid, batch, &mut course.totals)?,
                };
                if let Some(one) = self.watched.get_mut(place) {
                    one.forget(&missed);
                }
                progress(course.totals);
            }
        }
        if slowness > 0 {
            self.thaw()?;
        }
        let published = self
            .page_store
            .as_ref()
            .map(|page_store| page_store.publish());
        published.unwrap_or(Ok(())).map_err(store_error)
    }

    /// Freezes the processes to throttle them, if that is possible now.
    fn throttle(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.freeze(deadline).or_else(|failure| {
            tracing::debug!(%failure, "cannot freeze to throttle the processes");
            self.thaw()
        })
    }

    /// Sends pages of a running process. Returns those that may not have been sent.
    fn send_batch(
        &mut self,
        pid: u32,
        batch: Vec<PageRange>,
        course: &mut RoundState,
    ) -> Result<Vec<PageRange>, Failure> {
        let (whose, pages, begin) = ((self.frozen.session, pid), batch.clone(), Instant::now());
        self.streams.begin(move |stream| {
            stream.tell(&PageHeader::new(pid.into(), 0))?;
            match stream.send(whose, &pages, false) {
                Err(error) if error.is_gone() => Ok(PageTotals::default()),
                sent => Ok(sent?),
            }
        });
        let sent = self.streams.wait()?;
        course.totals.add(sent);
        // A smaller batch does not measure the link: it may still be in the socket buffer.
        if !course.is_probed && sent.bytes >= PROBE_BYTES / 2 {
            course.is_probed = true;
            let rate = (sent.bytes, begin.elapsed());
            let pays = |memory: ProcessMemory| compression_pays(&memory.sample(pid, &batch), rate);
            if ProcessMemory::open(&[pid]).and_then(pays).unwrap_or(false) {
                course.packed_from = Some(course.totals.bytes);
                self.pack();
            }
        }
        let is_whole = sent.pages * PAGE_SIZE == batch.iter().map(length).sum::<u64>();
        Ok(if is_whole { Vec::new() } else { batch })
    }

    /// Like [`Self::send_batch`], but writes to the page store.
    fn store_batch(
        &mut self,
        pid: u32,
        batch: Vec<PageRange>,
        totals: &mut PageTotals,
    ) -> Result<Vec<PageRange>, Failure> {
        let (Some(page_store), Ok(memory)) = (&mut self.page_store, ProcessMemory::open(&[pid]))
        else {
            // The process has exited.
            return Ok(batch);
        };
        let missed = page_store.put(&memory, pid, &batch).map_err(store_error)?;
        let [wanted, left] = [&batch, &missed].map(|all| all.iter().map(length).sum::<u64>());
        totals.bytes += wanted - left;
        totals.pages += (wanted - left) / PAGE_SIZE;
        Ok(missed)
    }

    /// Switches the streams to compression for the remaining rounds.
    fn pack(&mut self) {
        self.streams.begin(|stream| {
            let mut header = PageHeader::new(0, 0);
            header.magic.set(PACKED_MAGIC);
            let told = stream.tell(&header)?;
            let packer = stream.connection.try_clone().and_then(Compressor::new);
            stream.packer = Some(packer.map_err(system_error("the page connection"))?);
            Ok(told)
        });
    }

    fn end_rounds(&mut self, course: &mut RoundState) -> Result<(), Failure> {
        self.streams.begin(|stream| {
            let told = stream.tell(&PageHeader::new(0, 0))?;
            let packed = stream.packer.take().map_or(Ok(0), Compressor::finish);
            let bytes = packed.map_err(system_error("the page connection"))?;
            Ok(PageTotals { bytes, ..told })
        });
        let packed = self.streams.wait()?.bytes;
        if let Some(before) = course.packed_from {
            let plain = course.totals.bytes - before;
            tracing::info!(plain, packed, "memory was compressed for a slow link");
            course.totals.bytes = before + packed;
        }
        Ok(())
    }
}
