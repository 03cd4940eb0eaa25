// SPDX-License-Identifier: GPL-2.0
//! The first round of pre-copy, as far as it fits the socket buffers of a destination that still prepares.

use crate::host::source::page_sink::PageSink;
use crate::host::source::page_sink::StreamSink;
use crate::host::source::precopy::bytes_of;
use crate::host::source::precopy::RoundState;
use crate::host::source::HostSource;
use crate::machine::Rounds;
use pmig_host::process_tree;
use pmig_proto::Failure;
use pmig_sys::kernel::PageTotals;
use pmig_sys::process::shares_memory;
use std::collections::HashSet;
use std::time::Duration;

/// What was sent while the destination prepared.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HeadStart {
    pub(super) totals: PageTotals,
    pub(super) is_compressed: bool,
}

impl HostSource {
    /// Sends up to about `bytes` of private memory.
    pub(super) fn send_head_start(
        &mut self,
        rounds: &Rounds<'_>,
        bytes: u64,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<HeadStart, Failure> {
        if self.memory.is_trackable {
            self.start_tracking(rounds.deadline, false)?;
        }
        let all = self.advance();
        (rounds.begun)(1, bytes_of(&all));
        let mut state = RoundState::head_start(bytes);
        let mut streams = std::mem::take(&mut self.memory.streams);
        let mut sink = StreamSink::for_head_start(&mut streams);
        self.send_round(rounds, &mut sink, all, &mut state, progress)?;
        sink.finish(&mut state.totals)?;
        let (totals, is_compressed) = (state.totals, sink.is_compressed());
        self.memory.streams = streams;
        Ok(HeadStart {
            totals,
            is_compressed,
        })
    }

    /// Begins the next round, also for the processes that were forked while the destination prepared.
    pub(super) fn catch_up(&mut self, deadline: Duration) -> Result<(), Failure> {
        let known: HashSet<u32> = self.memory.tracked.iter().map(|one| one.pid).collect();
        self.freeze_briefly(deadline, |source| {
            source.renew_trackers();
            let mut new = source.frozen.pids.clone();
            new.retain(|pid| !known.contains(pid));
            // A second tracker of an address space would end the first.
            new.retain(|pid| {
                let parent = process_tree::parent(*pid);
                let is_clone = parent.map_or(Ok(false), |parent| shares_memory(parent, *pid));
                let failures = &mut source.memory.failures;
                matches!(
                    is_clone.inspect_err(|error| failures.add(*pid, error)),
                    Ok(false)
                )
            });
            source.watch(&new, false);
        })
    }
}
