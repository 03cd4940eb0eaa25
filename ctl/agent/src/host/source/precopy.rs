// SPDX-License-Identifier: GPL-2.0
//! The pre-copy rounds: sending memory while the processes run.

use crate::host::source::batches;
use crate::host::source::page_sink::length;
use crate::host::source::page_sink::PageSink;
use crate::host::source::page_sink::StreamSink;
use crate::host::source::page_sink::PROBE_BYTES;
use crate::host::source::HostSource;
use crate::host::source::BATCH_BYTES;
use crate::machine::Rounds;
use crate::machine::Source;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_state::memory::digests::skip_unchanged_pages;
use pmig_state::memory::precopy::rounds::PrecopyProcess;
use pmig_sys::kernel::PageTotals;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::collections::HashSet;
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
            (Some(_), _) => self.run_rounds(rounds, &mut StreamSink::new(&mut streams), progress),
            (None, Some(store)) => self.run_rounds(rounds, store, progress),
            (None, None) => Ok(PageTotals::default()),
        };
        (self.streams, self.page_store) = (streams, store);
        sent
    }

    fn run_rounds(
        &mut self,
        rounds: &Rounds<'_>,
        sink: &mut dyn PageSink,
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
            self.send_round(rounds, sink, all, &mut course, progress)?;
            if bytes < CONVERGED_BYTES {
                break;
            }
            last = bytes;
        }
        sink.finish(&mut course.totals)?;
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
        sink: &mut dyn PageSink,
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
                let missed = sink.put(self.frozen.session, pid, batch, &mut course.totals)?;
                if let Some(one) = self.watched.get_mut(place) {
                    one.forget(&missed);
                }
                progress(course.totals);
            }
        }
        if slowness > 0 {
            self.thaw()?;
        }
        sink.end_round()
    }

    /// Freezes the processes to throttle them, if that is possible now.
    fn throttle(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.freeze(deadline).or_else(|failure| {
            tracing::debug!(%failure, "cannot freeze to throttle the processes");
            self.thaw()
        })
    }
}
