// SPDX-License-Identifier: GPL-2.0
//! Reads the memory and the files of processes into a checkpoint.

use crate::host::common::enter;
use crate::host::source::batches;
use crate::host::source::page_sink::PageSink;
use crate::host::source::HostSource;
use crate::host::source::BATCH_BYTES;
use crate::machine::Rounds;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SndBufForce;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::format::WINDOW;
use pmig_checkpoint::writer::Writer;
use pmig_image::ranges;
use pmig_memory::fragmentation;
use pmig_memory::postcopy::selection;
use pmig_memory::precopy::order::Order;
use pmig_memory::precopy::rounds::PrecopyProcess;
use pmig_memory::shmem::send::PrecopyShmem;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_resources::codec::tree::TreeCodec;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::kernel::PageTotals;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::PAGE_SIZE;
use std::io;
use std::io::Read;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Less memory is restored faster at once than lazily.
const LAZY_BYTES: u64 = 8 << 20;

fn failed(error: io::Error) -> Failure {
    Failure::new(FailureCode::CaptureFailed, error.to_string())
}

/// Has the module queue a batch of pages, by reference, in a socket with room for all of them.
fn fetch(
    kernel: &mut dyn Kernel,
    session: u32,
    pid: u32,
    pages: &[PageRange],
) -> Result<UnixStream, KernelError> {
    let (to, from) = UnixStream::pair()?;
    setsockopt(&to, SndBufForce, &(8 * BATCH_BYTES as usize)).map_err(io::Error::from)?;
    kernel
        .send_pages(session, pid, to.as_fd(), pages, true)
        .map(|_| from)
}

/// Stores what [`fetch`] has queued. Returns where the pages are.
fn store(mut from: UnixStream, pid: u32, writer: &mut Writer) -> io::Result<Vec<Range<u64>>> {
    let (mut found, mut buffer, object) = (Vec::new(), Vec::new(), Object::memory(pid));
    loop {
        let mut header = PageHeader::new_zeroed();
        from.read_exact(header.as_mut_bytes())?;
        let run =
            header.address.get()..header.address.get() + u64::from(header.pages.get()) * PAGE_SIZE;
        if run.is_empty() {
            return Ok(found);
        }
        for piece in ranges::pieces(std::slice::from_ref(&run), WINDOW) {
            buffer.resize((piece.end - piece.start) as usize, 0);
            from.read_exact(&mut buffer)?;
            writer.put(object, piece.start, &buffer)?;
        }
        found.push(run);
    }
}

struct CheckpointSink<'a> {
    kernel: Box<dyn Kernel>,
    writer: &'a mut Writer,
}

impl PageSink for CheckpointSink<'_> {
    fn put(
        &mut self,
        session: u32,
        process: &PrecopyProcess,
        pages: Vec<PageRange>,
        totals: &mut PageTotals,
    ) -> Result<Vec<PageRange>, Failure> {
        let from = match fetch(self.kernel.as_mut(), session, process.pid, &pages) {
            Err(error) if error.is_gone() => return Ok(pages),
            from => from?,
        };
        // It may have executed a set-user-ID program, whose memory its user must not see.
        if !process.is_tracked() {
            return Ok(pages);
        }
        let bytes = ranges::bytes(&store(from, process.pid, self.writer).map_err(failed)?);
        totals.bytes += bytes;
        Ok(if bytes == ranges::bytes(&ranges::from_wire(&pages)) {
            Vec::new()
        } else {
            pages
        })
    }

    fn order(
        &mut self,
        order: &Order,
        mut data: &[u8],
        totals: &mut PageTotals,
    ) -> Result<(), Failure> {
        let Order::Shmem(inode, parts) = order else {
            return Err(failed(io::ErrorKind::Unsupported.into()));
        };
        totals.bytes += data.len() as u64;
        for part in parts {
            let (own, rest) = data.split_at((part.end - part.start) as usize);
            self.writer
                .put((*inode).into(), part.start, own)
                .map_err(failed)?;
            data = rest;
        }
        Ok(())
    }

    fn end_round(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn finish(&mut self, _totals: &mut PageTotals) -> Result<(), Failure> {
        Ok(())
    }
}

impl HostSource {
    /// Pre-copies into a checkpoint, with the offered files.
    pub(super) fn save_rounds(
        &mut self,
        rounds: &Rounds<'_>,
        writer: &mut Writer,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure> {
        let view = enter(self.view.as_ref())?;
        self.saver
            .iter_mut()
            .try_for_each(|own| own.save_first(&self.survey, writer))
            .map_err(failed)?;
        drop(view);
        self.memory.shmem = PrecopyShmem::all(&self.survey, self.frozen.kernel.as_mut());
        let mut sink = CheckpointSink {
            kernel: self.machine.open()?,
            writer,
        };
        self.run_rounds(None, rounds, &mut sink, progress)
    }

    /// See [`crate::machine::Source::save`].
    pub(super) fn save_frozen(&mut self, writer: &mut Writer) -> Result<Description, Failure> {
        let view = enter(self.view.as_ref())?;
        let saved = self
            .saver
            .as_ref()
            .map(|own| own.save_rest(&self.tree, &self.files.contents, writer));
        let mut extents = saved.transpose().map_err(failed)?.unwrap_or_default();
        drop(view);
        let mut all = Vec::new();
        for image in &mut self.tree.processes {
            let (pid, mut own) = (
                image.host_pid(),
                ranges::from_wire(&std::mem::take(&mut image.sent_ahead)),
            );
            let rest = self.memory.ranges.iter().filter(|(other, _)| *other == pid);
            for batch in rest.flat_map(|(_, pages)| batches(pages, BATCH_BYTES)) {
                let from = fetch(
                    self.frozen.kernel.as_mut(),
                    self.frozen.session,
                    pid,
                    &batch,
                )?;
                own.extend(store(from, pid, writer).map_err(failed)?);
            }
            let own = ranges::join(own);
            all.push(ranges::to_wire(&own));
            extents.insert(Object::memory(pid), own);
        }
        selection::defer_to_postcopy(&mut self.tree, &mut all, LAZY_BYTES);
        fragmentation::fit(&mut self.tree, &mut all, |image| &mut image.left_behind);
        for image in &mut self.tree.processes {
            image.sent_ahead = std::mem::take(&mut image.left_behind);
        }
        // They leave no deputy, and their proxy reports their end.
        self.ties = None;
        Ok(Description {
            summary: Vec::new(),
            records: self.tree.to_records(),
            container: std::mem::take(&mut self.departure.archive),
            extents,
        })
    }
}
