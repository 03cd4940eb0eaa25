// SPDX-License-Identifier: GPL-2.0
//! Where pre-copy sends pages: to the page streams, or to the page store of the flush strategy.

use crate::host::streams::lost;
use crate::host::streams::Stream;
use crate::host::streams::Streams;
use pmig_image::ranges;
use pmig_memory::page_store::PageStore;
use pmig_memory::postcopy::request::ProcessMemory;
use pmig_memory::precopy::order::Order;
use pmig_memory::precopy::rounds::PrecopyProcess;
use pmig_net::transport::compression::compression_pays;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::kernel::PageTotals;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::io;
use std::io::Write;
use std::time::Duration;
use std::time::Instant;

/// The size of a batch that measures the link for a compression probe.
pub(super) const PROBE_BYTES: u64 = 8 * 1024 * 1024;

/// 100 Mbit/s, in bytes. Below that a probe takes no time to speak of, compared with its batch.
const SLOW_RATE: f64 = 12.5e6;

/// Decides after which batches to probe for compression: the first, and each on a slow link. One probe can be wrong, because
/// its thread is preempted or its sample is untypical.
#[derive(Default)]
struct Probes {
    bytes: u64,
    time: Duration,
    /// Whether later batches may wait for the peer instead of the link.
    is_single: bool,
}

impl Probes {
    /// Counts a batch. Returns the bytes and time of all so far if a probe is due.
    fn after(&mut self, bytes: u64, time: Duration) -> Option<(u64, Duration)> {
        // A smaller batch does not measure the link: it may still be in the socket buffer.
        if bytes < PROBE_BYTES / 2 {
            return None;
        }
        let is_first = self.bytes == 0;
        self.bytes += bytes;
        self.time += time;
        let is_slow = (self.bytes as f64) < SLOW_RATE * self.time.as_secs_f64();
        (is_first || is_slow && !self.is_single).then_some((self.bytes, self.time))
    }
}

/// A destination for the pages of processes that may be running.
pub(super) trait PageSink {
    /// Sends `pages` of `process`, a member of `session`. Returns those that may not have been sent.
    fn put(
        &mut self,
        session: u32,
        process: &PrecopyProcess,
        pages: Vec<PageRange>,
        totals: &mut PageTotals,
    ) -> Result<Vec<PageRange>, Failure>;

    /// Sends an order and the `data` that follows it.
    fn order(
        &mut self,
        _order: &Order,
        _data: &[u8],
        _totals: &mut PageTotals,
    ) -> Result<(), Failure> {
        Err(lost(io::ErrorKind::Unsupported.into()))
    }

    /// Compresses all that follows the `totals` so far.
    fn compress(&mut self, _totals: &PageTotals) -> Result<(), Failure> {
        Err(lost(io::ErrorKind::Unsupported.into()))
    }

    /// Makes the pages of this round available to the destination.
    fn end_round(&mut self) -> Result<(), Failure>;

    /// Ends the last round. Corrects `totals` to what has really crossed the link.
    fn finish(&mut self, totals: &mut PageTotals) -> Result<(), Failure>;
}

/// The page streams, which switch to compression if the link is slow.
pub(super) struct StreamSink<'a> {
    streams: &'a mut Streams,
    probes: Probes,
    /// How many bytes were sent before compression began.
    compressed_from: Option<u64>,
}

impl<'a> StreamSink<'a> {
    pub(super) fn new(streams: &'a mut Streams) -> Self {
        Self {
            streams,
            probes: Probes::default(),
            compressed_from: None,
        }
    }

    /// Like [`Self::new`], for a destination that does not read yet.
    pub(super) fn for_head_start(streams: &'a mut Streams) -> Self {
        let mut sink = Self::new(streams);
        sink.probes.is_single = true;
        sink
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.compressed_from.is_some()
    }

    fn announce(&mut self, order: &Order) -> Result<(), Failure> {
        self.order(order, &[], &mut PageTotals::default())
    }
}

impl PageSink for StreamSink<'_> {
    fn order(
        &mut self,
        order: &Order,
        data: &[u8],
        totals: &mut PageTotals,
    ) -> Result<(), Failure> {
        let mut stream = self.streams.first()?;
        totals.bytes += order.write(&mut *stream).map_err(lost)? + data.len() as u64;
        totals.pages += (data.len() as u64).div_ceil(PAGE_SIZE);
        stream.write_all(data).map_err(lost)
    }

    fn put(
        &mut self,
        session: u32,
        process: &PrecopyProcess,
        pages: Vec<PageRange>,
        totals: &mut PageTotals,
    ) -> Result<Vec<PageRange>, Failure> {
        let pid = process.pid;
        let (mut sent, begin) = (PageTotals::default(), Instant::now());
        let stored = ranges::subtract(&pages, &process.staged_addresses());
        let staged = ranges::subtract(&pages, &stored);
        for (order, part) in [
            (Order::StagedPages(pid), staged),
            (Order::Pages(pid), stored),
        ] {
            if !part.is_empty() {
                self.order(&order, &[], totals)?;
                let part = ranges::to_wire(&part);
                let send = move |stream: &mut Stream| stream.send_batch((session, pid), &part);
                sent.add(self.streams.run(send)?);
            }
        }
        totals.add(sent);
        let rate = self.probes.after(sent.bytes, begin.elapsed());
        if let Some(rate) = rate.filter(|_| self.compressed_from.is_none()) {
            let pays = |memory: ProcessMemory| compression_pays(&memory.sample(pid, &pages), rate);
            if ProcessMemory::open(&[pid]).and_then(pays).unwrap_or(false) {
                self.compress(totals)?;
            }
        }
        let is_whole = sent.pages * PAGE_SIZE == pages.iter().map(length).sum::<u64>();
        Ok(if is_whole { Vec::new() } else { pages })
    }

    fn compress(&mut self, totals: &PageTotals) -> Result<(), Failure> {
        self.compressed_from = Some(totals.bytes);
        self.announce(&Order::Compress)?;
        self.streams.run(Stream::compress).map(drop)
    }

    fn end_round(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn finish(&mut self, totals: &mut PageTotals) -> Result<(), Failure> {
        self.announce(&Order::End)?;
        let packed = self.streams.run(Stream::end_compression)?.bytes;
        if let Some(before) = self.compressed_from {
            let plain = totals.bytes - before;
            tracing::info!(plain, packed, "memory was compressed for a slow link");
            totals.bytes = before + packed;
        }
        Ok(())
    }
}

impl PageSink for PageStore {
    fn put(
        &mut self,
        _session: u32,
        process: &PrecopyProcess,
        pages: Vec<PageRange>,
        totals: &mut PageTotals,
    ) -> Result<Vec<PageRange>, Failure> {
        let pid = process.pid;
        let Ok(memory) = ProcessMemory::open(&[pid]) else {
            // The process has exited.
            return Ok(pages);
        };
        let missed = PageStore::put(self, &memory, pid, &pages).map_err(store_error)?;
        let [wanted, left] = [&pages, &missed].map(|all| all.iter().map(length).sum::<u64>());
        totals.bytes += wanted - left;
        totals.pages += (wanted - left) / PAGE_SIZE;
        Ok(missed)
    }

    fn end_round(&mut self) -> Result<(), Failure> {
        self.publish().map_err(store_error)
    }

    fn finish(&mut self, _totals: &mut PageTotals) -> Result<(), Failure> {
        Ok(())
    }
}

pub(super) fn store_error(error: io::Error) -> Failure {
    Failure::new(FailureCode::StoreUnavailable, format!("the store: {error}"))
}

pub(super) fn length(range: &PageRange) -> u64 {
    range.end.get().saturating_sub(range.start.get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_link_is_probed_again() {
        for (millis, is_slow) in [(10, false), (3000, true)] {
            let (mut probes, time) = (Probes::default(), Duration::from_millis(millis));
            assert_eq!(probes.after(PAGE_SIZE, time), None);
            assert_eq!(probes.after(PROBE_BYTES, time), Some((PROBE_BYTES, time)));
            assert_eq!(
                probes.after(PROBE_BYTES, time),
                is_slow.then_some((2 * PROBE_BYTES, 2 * time))
            );
        }
    }
}
