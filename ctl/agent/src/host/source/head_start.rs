// SPDX-License-Identifier: GPL-2.0
//! The first round of pre-copy, as far as it fits the socket buffers of a destination that still prepares.

use crate::host::source::page_sink::PageSink;
use crate::host::source::page_sink::StreamSink;
use crate::host::source::precopy::bytes_of;
use crate::host::source::precopy::RoundState;
use crate::host::source::HostSource;
use crate::machine::Rounds;
use pmig_proto::Failure;
use pmig_state::memory::precopy::order::Order;
use pmig_sys::kernel::PageTotals;

impl HostSource {
    /// Sends at most `bytes` of private memory.
    pub(super) fn send_head_start(
        &mut self,
        rounds: &Rounds<'_>,
        bytes: u64,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        if self.memory.is_trackable {
            self.start_tracking(rounds.deadline, false)?;
        }
        let all = self.advance();
        (rounds.begun)(1, bytes_of(&all));
        let mut state = RoundState::head_start(bytes);
        let mut streams = std::mem::take(&mut self.memory.streams);
        let mut sink = StreamSink::new(&mut streams, true);
        sink.order(&Order::HeadStart, &[], &mut state.totals)?;
        self.send_round(rounds, &mut sink, all, &mut state, progress)?;
        sink.finish(&mut state.totals)?;
        self.memory.streams = streams;
        Ok(state.totals)
    }
}
