// SPDX-License-Identifier: GPL-2.0
//! Sends the file data and the pages of frozen processes.

use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::source::batches;
use crate::host::source::page_sink::store_error;
use crate::host::source::ties;
use crate::host::source::wants;
use crate::host::source::HostSource;
use crate::host::source::BATCH_BYTES;
use crate::host::streams::Stream;
use crate::host::streams::Streams;
use pmig_files::stream;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_memory::postcopy::request::ProcessMemory;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::kernel::PageTotals;

impl HostSource {
    /// Starts a thread for each page stream.
    pub(crate) fn open_streams(
        &mut self,
        connections: &[Box<dyn Connection>],
    ) -> Result<(), Failure> {
        self.memory.streams = Streams::new(connections, || self.machine.open())?;
        Ok(())
    }

    /// Finds the blocks of copied files that remain to be sent.
    pub(crate) fn select_blocks(&mut self, wanted: &[u8]) -> Result<(), Failure> {
        let _view = enter(self.view.as_ref())?;
        let rest = self.files.deltas.rest(&self.tree, wants(wanted)?);
        self.files.rest = rest.map_err(failure(FailureCode::CaptureFailed))?;
        Ok(())
    }

    /// See [`crate::machine::Source::transfer`].
    pub(super) fn send_frozen(
        &mut self,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        let lost = pmig_proto::system_error("the page connection");
        self.memory.departing.to(connection.identity());
        if let Some(export) = &mut self.export {
            export
                .lend_locks(self.frozen.kernel.as_mut(), self.frozen.session)
                .map_err(ties::failed)?;
        }
        let mut totals = PageTotals::default();
        let mut stream = connection.try_clone().map_err(&lost)?;
        for content in &self.files.contents {
            let bytes = content.send(&mut stream).map_err(&lost)?;
            totals.bytes = totals.bytes.saturating_add(bytes);
            progress(totals);
        }
        for delta in &self.files.rest {
            let (bytes, _) = delta.send(&mut stream).map_err(&lost)?;
            totals.bytes = totals.bytes.saturating_add(bytes);
            progress(totals);
        }
        stream::send_end(&mut stream).map_err(&lost)?;
        let session = self.frozen.session;
        for (pid, ranges) in &self.memory.ranges {
            let all = batches(ranges, BATCH_BYTES);
            let (whose, count) = ((session, *pid), all.len());
            for (number, batch) in (1..).zip(all) {
                let send =
                    move |stream: &mut Stream| stream.send_frozen(whose, &batch, number == count);
                self.memory.streams.begin(send);
            }
        }
        let mut told = 0;
        totals.add(self.memory.streams.follow(|mut sent| {
            if sent.bytes >= told + BATCH_BYTES / 8 {
                told = sent.bytes;
                sent.add(totals);
                progress(sent);
            }
        })?);
        Ok(totals)
    }

    /// Writes the pages that would be left for post-copy to the page store.
    pub(super) fn write_to_store(&mut self, tree: &mut Tree) -> Result<(), Failure> {
        let Some(page_store) = &mut self.memory.page_store else {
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
