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
use pmig_image::process::Image;
use pmig_memory::digests::skip_unchanged_pages;
use pmig_memory::precopy::failures::limitation;
use pmig_memory::precopy::order::Order;
use pmig_memory::precopy::order::PREPARES;
use pmig_memory::precopy::order::STAGES;
use pmig_memory::precopy::rounds::collapsed_bytes;
use pmig_memory::precopy::rounds::PrecopyProcess;
use pmig_memory::shmem::send::PrecopyShmem;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_sys::kernel::PageTotals;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::collections::HashSet;
use std::io::Read;
use std::time::Duration;
use std::time::Instant;

/// The maximum number of rounds, and the dirty bytes below which the rounds stop.
const MAX_ROUNDS: u32 = 10;
const CONVERGED_BYTES: u64 = 512 * 1024;
/// The maximum throttle level. At level n the processes are frozen for n out of n + 1 batches of [`SLOW_BATCH_BYTES`].
const MAX_THROTTLE: usize = 3;
const SLOW_BATCH_BYTES: u64 = 1024 * 1024;

/// The state carried from round to round.
#[derive(Default)]
pub(super) struct RoundState {
    pub(super) totals: PageTotals,
    /// The throttle level: the processes are frozen for this many batches, then run for one.
    throttle_level: usize,
    /// The batches of this round so far.
    batches: usize,
    /// Whether the destination stages private memory.
    stages: bool,
    /// How many bytes the destination takes.
    limit: Option<u64>,
}

impl RoundState {
    pub(super) fn head_start(bytes: u64) -> Self {
        Self {
            stages: true,
            limit: Some(bytes),
            ..Self::default()
        }
    }

    /// Returns whether a batch of `bytes` brings the total nearer to the limit. The usual socket buffers take the rest.
    fn has_room(&self, bytes: u64) -> bool {
        self.limit
            .is_none_or(|limit| self.totals.bytes + bytes / 2 <= limit)
    }
}

/// Page ranges by PID, in the order of the dirty trackers.
type Pages = Vec<(u32, Vec<PageRange>)>;

pub(super) fn bytes_of(all: &Pages) -> u64 {
    all.iter().flat_map(|(_, own)| own).map(length).sum()
}

/// Waits until the destination is prepared, and has received all pages so far.
fn await_destination(
    sink: &mut dyn PageSink,
    replies: Option<&dyn Connection>,
    totals: &mut PageTotals,
) -> Result<(), Failure> {
    let Some(replies) = replies else {
        return Ok(());
    };
    sink.order(&Order::Await, &[], totals)?;
    let answer = replies
        .try_clone()
        .and_then(|mut own| own.read_exact(&mut [0]));
    answer.map_err(lost)
}

impl HostSource {
    /// Pre-copies on the page streams, of which `connection` is the first, or else to the page store.
    pub(crate) fn send_rounds(
        &mut self,
        connection: Option<&dyn Connection>,
        rounds: &Rounds<'_>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        // The rounds borrow `self` to freeze and thaw, so the sink is taken out meanwhile.
        let mut streams = std::mem::take(&mut self.memory.streams);
        let mut store = self.memory.page_store.take();
        let sent = match (connection, &mut store) {
            (Some(_), _) => self.run_rounds(
                connection,
                rounds,
                &mut StreamSink::new(&mut streams),
                progress,
            ),
            (None, Some(store)) => self.run_rounds(connection, rounds, store, progress),
            (None, None) => Ok(PageTotals::default()),
        };
        (self.memory.streams, self.memory.page_store) = (streams, store);
        sent
    }

    pub(super) fn run_rounds(
        &mut self,
        connection: Option<&dyn Connection>,
        rounds: &Rounds<'_>,
        sink: &mut dyn PageSink,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        let has_head_start = self.memory.head_start.is_some();
        let head_start = self.memory.head_start.unwrap_or_default();
        let mut state = RoundState {
            totals: head_start.totals,
            ..RoundState::default()
        };
        let mut replies = connection
            .map(|connection| connection.try_clone())
            .transpose()
            .map_err(lost)?;
        let (mut splits_all, mut is_preparing) = (self.saver.is_none(), false);
        if let Some(replies) = &mut replies {
            let mut flags = [0; 2];
            replies.read_exact(&mut flags).map_err(lost)?;
            (state.stages, is_preparing) = (flags[0] & STAGES != 0, flags[0] & PREPARES != 0);
            // With cached pages, one write to a whole huge page would waste 511 of them.
            splits_all = flags[1] != 0;
            self.memory.shmem = PrecopyShmem::all(&self.survey, self.frozen.kernel.as_mut());
        }
        if head_start.is_compressed {
            sink.compress(&state.totals)?;
        }
        if has_head_start && !state.stages {
            state.totals.pages = 0;
            let all = self.memory.tracked.iter_mut();
            all.for_each(PrecopyProcess::start_over);
        }
        if !self.memory.is_trackable {
            self.memory.failures.add_untracked_writes(&self.survey);
        } else if has_head_start {
            self.catch_up(rounds.deadline)?;
        } else {
            self.start_tracking(rounds.deadline, splits_all)?;
        }
        let (mut last, mut collapsed) = (u64::MAX, 0);
        let first = 1 + u32::from(has_head_start);
        for number in first..=MAX_ROUNDS {
            if number > first && !self.checkpoint(rounds.deadline)? {
                break;
            }
            let mut all = self.advance();
            let (windows, shared): (Vec<_>, Vec<u64>) = self
                .memory
                .shmem
                .iter_mut()
                .map(PrecopyShmem::advance)
                .unzip();
            let shared: u64 = shared.into_iter().sum();
            let bytes = bytes_of(&all) + shared;
            // khugepaged works in bursts, so it counts only if it has come in two rounds in a row.
            let written =
                match std::mem::replace(&mut collapsed, collapsed_bytes(&self.memory.tracked)) {
                    0 => bytes.saturating_sub(collapsed),
                    _ => bytes,
                };
            // The rounds do not converge: this one would leave about as much dirty as the last.
            if written > last / 4 * 3 && bytes >= CONVERGED_BYTES {
                if !rounds.slows_down || state.throttle_level == MAX_THROTTLE {
                    let unsent = self.memory.tracked.iter_mut().zip(&all);
                    unsent.for_each(|(one, (_, pages))| one.forget(pages));
                    break;
                }
                state.throttle_level += 1;
                tracing::info!(
                    state.throttle_level,
                    "throttling: the processes dirty memory faster than it is sent"
                );
            }
            if let Some(mut stream) = replies.take() {
                let known = skip_unchanged_pages(&mut stream, &mut all).map_err(lost)?;
                state.totals.bytes += known.heard;
                tracing::debug!(
                    bytes = known.memory,
                    "found in the destination's page cache"
                );
            }
            // Shared memory comes first, and needs the restore helper.
            if !self.memory.shmem.is_empty() && std::mem::take(&mut is_preparing) {
                await_destination(sink, connection, &mut state.totals)?;
            }
            let round_began = Instant::now();
            (rounds.begun)(number, bytes_of(&all) + shared);
            state.batches = 0;
            self.send_shmem(rounds, sink, windows, &mut state, progress)?;
            let mut is_whole = self.send_round(rounds, sink, all, &mut state, progress)?;
            if state.throttle_level > 0 {
                self.thaw()?;
            }
            sink.end_round()?;
            if std::mem::take(&mut is_preparing) {
                let begin = Instant::now();
                await_destination(sink, connection, &mut state.totals)?;
                // What was dirtied during a long wait says nothing of convergence, and needs another round.
                is_whole &= begin.elapsed() < round_began.elapsed() / 2;
            }
            if bytes < CONVERGED_BYTES && is_whole {
                break;
            }
            if has_head_start {
                await_destination(sink, connection, &mut state.totals)?;
            }
            last = if is_whole { bytes } else { u64::MAX };
        }
        self.memory.shmem.iter_mut().for_each(PrecopyShmem::close);
        sink.finish(&mut state.totals)?;
        Ok(state.totals)
    }

    /// Returns the private pages of the next round.
    pub(super) fn advance(&mut self) -> Pages {
        let all = self.memory.tracked.iter_mut();
        all.map(|one| (one.pid, one.advance())).collect()
    }

    /// Freezes the processes briefly to start dirty tracking.
    pub(super) fn start_tracking(
        &mut self,
        deadline: Duration,
        splits_all: bool,
    ) -> Result<(), Failure> {
        self.freeze_briefly(deadline, |source| {
            source.watch(&source.frozen.pids.clone(), splits_all)
        })
    }

    pub(super) fn freeze_briefly(
        &mut self,
        deadline: Duration,
        work: impl Fn(&mut Self),
    ) -> Result<(), Failure> {
        let mut attempt = || {
            let frozen = self.freeze(deadline).map(|()| work(self));
            self.thaw().map(|()| frozen)
        };
        // A thread may be in uninterruptible sleep just then.
        attempt()?.or_else(|_| attempt()?)
    }

    /// Starts dirty tracking for these of the frozen processes.
    pub(super) fn watch(&mut self, pids: &[u32], splits_all: bool) {
        let (frozen, first) = (&mut self.frozen, self.memory.tracked.len());
        // Of processes that share memory (`CLONE_VM`) only the last to start keeps a valid log, and pages are sent for the first.
        for pid in pids.iter().rev() {
            let start = |tracker| PrecopyProcess::start(*pid, tracker, &frozen.pids, splits_all);
            let tracker = frozen.kernel.track(frozen.session, *pid);
            let tracker = tracker.map_err(|error| match error.errno() {
                Some(libc::EAGAIN) => limitation("it is stopped"),
                Some(libc::ESRCH) => limitation("its main thread has exited"),
                _ => std::io::Error::other(error),
            });
            match tracker.and_then(start) {
                Ok(one) => self.memory.tracked.push(one),
                Err(error) => self.memory.failures.add(*pid, &error),
            }
        }
        self.memory.tracked[first..].reverse();
    }

    /// Collects the dirty pages of the frozen processes for another round.
    pub(super) fn renew_trackers(&mut self) {
        let pids: HashSet<u32> = self.frozen.pids.iter().copied().collect();
        // A process that has left the tree is not frozen.
        self.memory.tracked.retain(|one| pids.contains(&one.pid));
        let all = self.memory.tracked.iter_mut();
        all.for_each(PrecopyProcess::checkpoint);
    }

    /// Freezes the processes briefly to collect the dirty pages for another round. Returns whether that succeeded.
    fn checkpoint(&mut self, deadline: Duration) -> Result<bool, Failure> {
        if self.memory.tracked.is_empty() {
            return Ok(false);
        }
        let frozen = self.freeze(deadline);
        match &frozen {
            Ok(()) => self.renew_trackers(),
            Err(error) => {
                let error =
                    std::io::Error::other(format!("cannot freeze for another round: {error}"));
                self.fail_precopy(&error);
            }
        }
        self.thaw()?;
        Ok(frozen.is_ok())
    }

    /// Records a failure that affects all processes.
    pub(super) fn fail_precopy(&mut self, error: &std::io::Error) {
        let surveyed = self.survey.processes.iter().map(Image::host_pid);
        for pid in surveyed.chain(self.memory.tracked.iter().map(|process| process.pid)) {
            self.memory.failures.add(pid, error);
        }
    }

    fn send_shmem(
        &mut self,
        rounds: &Rounds<'_>,
        sink: &mut dyn PageSink,
        windows: Vec<Vec<u64>>,
        state: &mut RoundState,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        let (mut data, mut next_batch) = (Vec::new(), 0);
        for (index, windows) in windows.into_iter().enumerate() {
            for window in windows {
                rounds.cancel.check()?;
                if state.totals.bytes >= next_batch {
                    next_batch = state.totals.bytes + SLOW_BATCH_BYTES;
                    self.pace(rounds, state)?;
                    progress(state.totals);
                }
                if let Some(order) = self.memory.shmem[index].take(window, &mut data) {
                    sink.order(&order, &data, &mut state.totals)?;
                }
            }
        }
        Ok(())
    }

    /// Sends the private pages of one round. Returns false if it has ended early: at its limit, or so that huge pages are split.
    pub(super) fn send_round(
        &mut self,
        rounds: &Rounds<'_>,
        sink: &mut dyn PageSink,
        all: Pages,
        state: &mut RoundState,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<bool, Failure> {
        let most = match state.throttle_level {
            0 => (bytes_of(&all) / 16).clamp(PROBE_BYTES, BATCH_BYTES),
            _ => SLOW_BATCH_BYTES,
        };
        let part = |limit: u64| (limit / 8).max(PROBE_BYTES).min(most);
        let most = state.limit.map_or(most, part) / PAGE_SIZE * PAGE_SIZE;
        let mut is_whole = true;
        for (index, (_, mut pages)) in all.into_iter().enumerate() {
            // A child is not laid out before it can inherit all pages of its parent.
            if !state.has_room(most) {
                self.memory.tracked[index].forget(&pages);
                is_whole = false;
                continue;
            }
            let (earlier, rest) = self.memory.tracked.split_at_mut(index);
            let (own, later) = rest.split_at_mut(1);
            if let Some(layout) = state
                .stages
                .then(|| own[0].lay_out(&mut pages, [earlier, later]))
                .flatten()
            {
                sink.order(&Order::Layout(layout), &[], &mut state.totals)?;
            }
            let batches = batches(&pages, most);
            for (number, batch) in batches.iter().enumerate() {
                rounds.cancel.check()?;
                if !state.has_room(most) || self.memory.tracked[index].is_too_coarse() {
                    self.memory.tracked[index].forget(&batches[number..].concat());
                    is_whole = false;
                    break;
                }
                let batch = self.memory.tracked[index].unwritten(batch);
                if !batch.is_empty() {
                    self.pace(rounds, state)?;
                    let missed = sink.put(
                        self.frozen.session,
                        &self.memory.tracked[index],
                        batch,
                        &mut state.totals,
                    )?;
                    self.memory.tracked[index].forget(&missed);
                    progress(state.totals);
                }
            }
        }
        Ok(is_whole)
    }

    /// Freezes or thaws throttled processes for the next batch.
    fn pace(&mut self, rounds: &Rounds<'_>, state: &mut RoundState) -> Result<(), Failure> {
        let step = state.batches % (state.throttle_level + 1);
        state.batches += 1;
        match step {
            _ if state.throttle_level == 0 => Ok(()),
            0 => self.thaw(),
            1 => self.throttle(rounds.deadline),
            _ => Ok(()),
        }
    }

    /// Freezes the processes to throttle them, if that is possible now.
    fn throttle(&mut self, deadline: Duration) -> Result<(), Failure> {
        self.freeze(deadline).or_else(|failure| {
            tracing::debug!(%failure, "cannot freeze to throttle the processes");
            self.fail_precopy(&limitation(
                "it cannot always be frozen, and so is throttled less",
            ));
            self.thaw()
        })
    }
}
