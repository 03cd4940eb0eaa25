// SPDX-License-Identifier: GPL-2.0
//! The pre-copy rounds: sending memory while the processes run.

use crate::host::source::batches;
use crate::host::source::page_sink::length;
use crate::host::source::page_sink::PageSink;
use crate::host::source::page_sink::StreamSink;
use crate::host::source::page_sink::PROBE_BYTES;
use crate::host::source::HostSource;
use crate::host::source::BATCH_BYTES;
use crate::host::streams::lost;
use crate::machine::Rounds;
use crate::machine::Source;
use pmig_proto::Failure;
use pmig_state::memory::digests::skip_unchanged_pages;
use pmig_state::memory::precopy::order::Order;
use pmig_state::memory::precopy::rounds::PrecopyProcess;
use pmig_state::memory::shmem::send::PrecopyShmem;
use pmig_sys::kernel::PageTotals;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::collections::HashSet;
use std::io::Read;
use std::time::Duration;

/// The maximum number of rounds, and the dirty bytes below which the rounds stop.
const MAX_ROUNDS: u32 = 10;
const CONVERGED_BYTES: u64 = 512 * 1024;
/// The maximum throttle level. At level n the processes are frozen for n out of n + 1 batches of [`SLOW_BATCH_BYTES`].
const MAX_THROTTLE: usize = 3;
const SLOW_BATCH_BYTES: u64 = 1024 * 1024;

/// The state carried from round to round.
#[derive(Default)]
struct RoundState {
    totals: PageTotals,
    /// The throttle level: the processes are frozen for this many batches, then run for one.
    slowness: usize,
    /// The batches of this round so far.
    batches: usize,
    /// Whether the destination stages private memory.
    stages: bool,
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
        // The rounds borrow `self` to freeze and thaw, so the sink is taken out meanwhile.
        let mut streams = std::mem::take(&mut self.streams);
        let mut store = self.page_store.take();
        let sent = match (rounds.connection, &mut store) {
            (Some(_), _) => self.run_rounds(
                rounds,
                &mut StreamSink::new(&mut streams, self.is_ordered),
                progress,
            ),
            (None, Some(store)) => self.run_rounds(rounds, store, progress),
            (None, None) => Ok(PageTotals::default()),
        };
        (self.streams, self.page_store) = (streams, store);
        sent
    }

    pub(super) fn run_rounds(
        &mut self,
        rounds: &Rounds<'_>,
        sink: &mut dyn PageSink,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        let mut course = RoundState::default();
        let mut replies = rounds
            .connection
            .map(|connection| connection.try_clone())
            .transpose()
            .map_err(lost)?;
        let mut splits_all = self.saver.is_none();
        if let Some(replies) = replies.as_mut().filter(|_| self.is_ordered) {
            let mut flags = [0; 2];
            replies.read_exact(&mut flags).map_err(lost)?;
            // With cached pages, one write to a whole huge page would waste 511 of them.
            [course.stages, splits_all] = flags.map(|flag| flag != 0);
            self.shmem = PrecopyShmem::all(&self.survey, self.frozen.kernel.as_mut());
        }
        if self.is_trackable {
            match self.freeze(rounds.deadline) {
                Ok(()) => self.watch(splits_all),
                Err(error) => {
                    tracing::info!(%error, "cannot freeze to start dirty tracking; skipping pre-copy")
                }
            }
            self.thaw()?;
        }
        let mut last = u64::MAX;
        for number in 1..=MAX_ROUNDS {
            if number > 1 && !self.checkpoint(rounds.deadline)? {
                break;
            }
            let all = self.watched.iter_mut().map(|one| (one.pid, one.advance()));
            let mut all: Pages = all.collect();
            let (windows, shared): (Vec<_>, Vec<u64>) =
                self.shmem.iter_mut().map(PrecopyShmem::advance).unzip();
            let shared: u64 = shared.into_iter().sum();
            let bytes = bytes_of(&all) + shared;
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
            if let Some(mut stream) = replies.take() {
                let known = skip_unchanged_pages(&mut stream, &mut all).map_err(lost)?;
                course.totals.bytes += known.heard;
                tracing::debug!(
                    bytes = known.memory,
                    "found in the destination's page cache"
                );
            }
            (rounds.begun)(number, bytes_of(&all) + shared);
            course.batches = 0;
            self.send_shmem(rounds, sink, windows, &mut course, progress)?;
            let is_whole = self.send_round(rounds, sink, all, &mut course, progress)?;
            if course.slowness > 0 {
                self.thaw()?;
            }
            sink.end_round()?;
            if bytes < CONVERGED_BYTES && is_whole {
                break;
            }
            last = if is_whole { bytes } else { u64::MAX };
        }
        self.shmem.iter_mut().for_each(PrecopyShmem::close);
        sink.finish(&mut course.totals)?;
        Ok(course.totals)
    }

    /// Starts dirty tracking for the frozen processes.
    fn watch(&mut self, splits_all: bool) {
        let frozen = &mut self.frozen;
        // Of processes that share memory (`CLONE_VM`) only the last to start keeps a valid log, and pages are sent for the first.
        for pid in frozen.pids.iter().rev() {
            let start = |tracker| PrecopyProcess::start(*pid, tracker, &frozen.pids, splits_all);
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

    fn send_shmem(
        &mut self,
        rounds: &Rounds<'_>,
        sink: &mut dyn PageSink,
        windows: Vec<Vec<u64>>,
        course: &mut RoundState,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        let (mut data, mut next_batch) = (Vec::new(), 0);
        for (place, windows) in windows.into_iter().enumerate() {
            for window in windows {
                rounds.cancel.check()?;
                if course.totals.bytes >= next_batch {
                    next_batch = course.totals.bytes + SLOW_BATCH_BYTES;
                    self.pace(rounds, course)?;
                    progress(course.totals);
                }
                if let Some(order) = self.shmem[place].take(window, &mut data) {
                    sink.order(&order, &data, &mut course.totals)?;
                }
            }
        }
        Ok(())
    }

    /// Sends the private pages of one round. Returns false if it has ended early, so that huge pages are split.
    fn send_round(
        &mut self,
        rounds: &Rounds<'_>,
        sink: &mut dyn PageSink,
        all: Pages,
        course: &mut RoundState,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<bool, Failure> {
        let most = match course.slowness {
            0 => (bytes_of(&all) / 16).clamp(PROBE_BYTES, BATCH_BYTES) / PAGE_SIZE * PAGE_SIZE,
            _ => SLOW_BATCH_BYTES,
        };
        let mut is_whole = true;
        for (place, (_, mut pages)) in all.into_iter().enumerate() {
            let (earlier, rest) = self.watched.split_at_mut(place);
            if let Some(layout) = course
                .stages
                .then(|| rest[0].lay_out(&mut pages, earlier))
                .flatten()
            {
                sink.order(&Order::Layout(layout), &[], &mut course.totals)?;
            }
            let batches = batches(&pages, most);
            for (number, batch) in batches.iter().enumerate() {
                rounds.cancel.check()?;
                if self.watched[place].is_too_coarse() {
                    self.watched[place].forget(&batches[number..].concat());
                    is_whole = false;
                    break;
                }
                let batch = self.watched[place].unwritten(batch);
                if !batch.is_empty() {
                    self.pace(rounds, course)?;
                    let missed = sink.put(
                        self.frozen.session,
                        &self.watched[place],
                        batch,
                        &mut course.totals,
                    )?;
                    self.watched[place].forget(&missed);
                    progress(course.totals);
                }
            }
        }
        Ok(is_whole)
    }

    /// Freezes or thaws throttled processes for the next batch.
    fn pace(&mut self, rounds: &Rounds<'_>, course: &mut RoundState) -> Result<(), Failure> {
        let step = course.batches % (course.slowness + 1);
        course.batches += 1;
        match step {
            _ if course.slowness == 0 => Ok(()),
            0 => self.thaw(),
            1 => self.throttle(rounds.deadline),
            _ => Ok(()),
        }
    }

    /// Freezes the processes to throttle them, if that is possible now.
    fn throttle(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.freeze(deadline).or_else(|failure| {
            tracing::debug!(%failure, "cannot freeze to throttle the processes");
            self.thaw()
        })
    }
}
