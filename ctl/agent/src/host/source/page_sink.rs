// SPDX-License-Identifier: GPL-2.0
//! Where pre-copy sends pages: to the page streams, or to the page store of the flush strategy.

use crate::host::streams::Streams;
use pmig_net::transport::compression::compression_pays;
use pmig_net::transport::compression::Compressor;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_state::memory::page_store::PageStore;
use pmig_state::memory::postcopy::request::ProcessMemory;
use pmig_sys::kernel::PageTotals;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::PACKED_MAGIC;
use pmig_wire::PAGE_SIZE;
use std::io;
use std::time::Instant;

/// After this many bytes it is decided whether to compress the rest.
pub(super) const PROBE_BYTES: u64 = 8 * 1024 * 1024;

/// A destination for the pages of processes that may be running.
pub(super) trait PageSink {
    /// Sends `pages` of process `pid`, a member of `session`. Returns those that may not have been sent.
    fn put(
        &mut self,
        session: u32,
        pid: u32,
        pages: Vec<PageRange>,
        totals: &mut PageTotals,
    ) -> Result<Vec<PageRange>, Failure>;

    /// Makes the pages of this round available to the destination.
    fn end_round(&mut self) -> Result<(), Failure>;

    /// Ends the last round. Corrects `totals` to what has really crossed the link.
    fn finish(&mut self, totals: &mut PageTotals) -> Result<(), Failure>;
}

/// The page streams, which switch to compression if the link is slow.
pub(super) struct StreamSink<'a> {
    streams: &'a mut Streams,
    /// Whether the compression probe has run.
    is_probed: bool,
    /// How many bytes were sent before compression began.
    compressed_from: Option<u64>,
}

impl<'a> StreamSink<'a> {
    pub(super) fn new(streams: &'a mut Streams) -> Self {
        Self {
            streams,
            is_probed: false,
            compressed_from: None,
        }
    }

    /// Switches the streams to compression for the remaining rounds.
    fn compress(&mut self) {
        self.streams.begin(|stream| {
            let mut header = PageHeader::new(0, 0);
            header.magic.set(PACKED_MAGIC);
            let told = stream.tell(&header)?;
            let packer = stream.connection.try_clone().and_then(Compressor::new);
            stream.packer = Some(packer.map_err(system_error("the page connection"))?);
            Ok(told)
        });
    }
}

impl PageSink for StreamSink<'_> {
    fn put(
        &mut self,
        session: u32,
        pid: u32,
        pages: Vec<PageRange>,
        totals: &mut PageTotals,
    ) -> Result<Vec<PageRange>, Failure> {
        let (ranges, begin) = (pages.clone(), Instant::now());
        self.streams.begin(move |stream| {
            stream.tell(&PageHeader::new(pid.into(), 0))?;
            match stream.send((session, pid), &ranges, false) {
                Err(error) if error.is_gone() => Ok(PageTotals::default()),
                sent => Ok(sent?),
            }
        });
        let sent = self.streams.wait()?;
        totals.add(sent);
        // A smaller batch does not measure the link: it may still be in the socket buffer.
        if !self.is_probed && sent.bytes >= PROBE_BYTES / 2 {
            self.is_probed = true;
            let rate = (sent.bytes, begin.elapsed());
            let pays = |memory: ProcessMemory| compression_pays(&memory.sample(pid, &pages), rate);
            if ProcessMemory::open(&[pid]).and_then(pays).unwrap_or(false) {
                self.compressed_from = Some(totals.bytes);
                self.compress();
            }
        }
        let is_whole = sent.pages * PAGE_SIZE == pages.iter().map(length).sum::<u64>();
        Ok(if is_whole { Vec::new() } else { pages })
    }

    fn end_round(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn finish(&mut self, totals: &mut PageTotals) -> Result<(), Failure> {
        self.streams.begin(|stream| {
            let told = stream.tell(&PageHeader::new(0, 0))?;
            let packed = stream.packer.take().map_or(Ok(0), Compressor::finish);
            let bytes = packed.map_err(system_error("the page connection"))?;
            Ok(PageTotals { bytes, ..told })
        });
        let packed = self.streams.wait()?.bytes;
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
        pid: u32,
        pages: Vec<PageRange>,
        totals: &mut PageTotals,
    ) -> Result<Vec<PageRange>, Failure> {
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
