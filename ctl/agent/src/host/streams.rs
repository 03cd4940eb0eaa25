// SPDX-License-Identifier: GPL-2.0
//! Parallel page streams, each a connection with its own thread: one CPU cannot fill a fast link, least of all with
//! encryption, and one connection uses only one of several links.
//!
//! Memory is striped across the streams. A page always takes the same stream, so the last version sent is the last to
//! arrive.

use nix::sys::socket;
use nix::sys::socket::MsgFlags;
use pmig_image::ranges;
use pmig_net::transport::compression::Compressor;
use pmig_net::transport::compression::Decompressor;
use pmig_net::transport::Connection;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::FrameError;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::kernel::PageTotals;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::sync::mpsc::channel;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::thread;
use zerocopy::IntoBytes;

/// The stripe size: one huge page, so that two threads never fault in the same one.
const STRIPE: u64 = 2 << 20;

type Outcome = Result<PageTotals, Failure>;
type Job = Arc<dyn Fn(&mut Stream) -> Outcome + Send + Sync>;

/// One stream. Reads and writes pass its compression.
#[derive(Debug)]
pub(crate) struct Stream {
    kernel: Box<dyn Kernel>,
    connection: Box<dyn Connection>,
    /// Compress and decompress pre-copy, if that pays.
    packer: Option<Compressor>,
    unpacker: Option<Decompressor>,
    /// Its index, and the number of streams.
    place: (u64, u64),
}

impl Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &self.unpacker {
            Some(unpacker) => unpacker.socket().read(bytes),
            None => self.connection.read(bytes),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.packer {
            Some(packer) => packer.socket().write(bytes),
            None => self.connection.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.connection.flush()
    }
}

pub(crate) fn lost(error: io::Error) -> Failure {
    system_error("the page connection")(error)
}

fn died<T>(_: T) -> Failure {
    Failure::new(FailureCode::SystemError, "a thread has panicked")
}

impl Stream {
    /// Returns the module, and the socket on which it sends or receives.
    fn module(&mut self) -> (&mut dyn Kernel, BorrowedFd<'_>) {
        let packer = self.packer.as_ref().map(Compressor::socket);
        let local = packer.or(self.unpacker.as_ref().map(Decompressor::socket));
        (
            self.kernel.as_mut(),
            local.map_or(self.connection.socket(), AsFd::as_fd),
        )
    }

    /// Compresses what is written from here on.
    pub(crate) fn compress(&mut self) -> Outcome {
        self.packer = Some(
            self.connection
                .try_clone()
                .and_then(Compressor::new)
                .map_err(lost)?,
        );
        Ok(PageTotals::default())
    }

    /// Decompresses what is read from here on.
    pub(crate) fn decompress(&mut self) -> Outcome {
        if self.unpacker.is_some() {
            return Err(Failure::new(
                FailureCode::ProtocolError,
                "the stream is compressed twice",
            ));
        }
        self.unpacker = Some(
            self.connection
                .try_clone()
                .and_then(Decompressor::new)
                .map_err(lost)?,
        );
        Ok(PageTotals::default())
    }

    /// Ends either. Returns the compressed bytes that were sent.
    pub(crate) fn end_compression(&mut self) -> Outcome {
        self.unpacker
            .take()
            .map_or(Ok(()), Decompressor::finish)
            .map_err(lost)?;
        let bytes = self
            .packer
            .take()
            .map_or(Ok(0), Compressor::finish)
            .map_err(lost)?;
        Ok(PageTotals {
            bytes,
            ..PageTotals::default()
        })
    }

    /// Sends a header without pages.
    pub(crate) fn tell(&mut self, header: &PageHeader) -> Outcome {
        self.write_all(header.as_bytes()).map_err(lost)?;
        Ok(PageTotals::default())
    }

    /// Sends this stream's share of the `pages` of a running process, which may have exited. They are a page
    /// stream of their own.
    pub(crate) fn send_batch(&mut self, whose: (u32, u32), pages: &[PageRange]) -> Outcome {
        self.tell(&PageHeader::new(whose.1.into(), 0))?;
        match self.send(whose, pages, true) {
            Err(error) if error.is_gone() => {
                // Past the connection, which might put a key update where the peer's module reads.
                let (socket, end) = (self.module().1.as_raw_fd(), PageHeader::new(0, 0));
                let sent = socket::send(socket, end.as_bytes(), MsgFlags::MSG_NOSIGNAL);
                sent.map(|_| PageTotals::default())
                    .map_err(|errno| lost(errno.into()))
            }
            sent => Ok(sent?),
        }
    }

    /// Receives such a stream into a staging vessel. A key update can only precede its first header.
    pub(crate) fn receive_batch(&mut self, (session, pid): (u32, u32)) -> Outcome {
        self.read_exact(&mut [0; size_of::<PageHeader>()])
            .map_err(FrameError::from)?;
        let (kernel, socket) = self.module();
        Ok(kernel.receive_pages(session, pid, socket, u64::MAX)?)
    }

    /// Sends this stream's share of `pages`, and the end-of-stream marker if they are the `last`.
    fn send(
        &mut self,
        (session, pid): (u32, u32),
        pages: &[PageRange],
        last: bool,
    ) -> Result<PageTotals, KernelError> {
        let own = share(pid, pages, self.place);
        let (kernel, socket) = self.module();
        kernel.send_pages(session, pid, socket, &own, last)
    }

    /// Like [`Self::send`], for pages that the peer's module receives. The module cannot handle a TLS `KeyUpdate`, so
    /// on a connection that renews its keys each batch is a page stream of its own, followed by a byte from agent to
    /// agent that says whether it was the last. Key updates come before that byte.
    pub(crate) fn send_frozen(
        &mut self,
        whose: (u32, u32),
        pages: &[PageRange],
        last: bool,
    ) -> Outcome {
        let renews = self.connection.renews_keys();
        let totals = self.send(whose, pages, last || renews)?;
        if renews {
            let written = self.connection.write_all(&[last.into()]);
            written.map_err(FrameError::from)?;
        }
        Ok(totals)
    }

    /// Receives all that [`Self::send_frozen`] sends for a process. Fails if the session would exceed `most` pages.
    pub(crate) fn receive(&mut self, (session, pid): (u32, u32), most: u64) -> Outcome {
        let mut totals = PageTotals::default();
        loop {
            let socket = self.connection.socket();
            totals.add(self.kernel.receive_pages(session, pid, socket, most)?);
            let mut last = [1];
            if self.connection.renews_keys() {
                let read = self.connection.read_exact(&mut last);
                read.map_err(FrameError::from)?;
            }
            if last != [0] {
                return Ok(totals);
            }
        }
    }
}

/// Returns the pages that stream `place` of `count` carries. Siblings have their pages at the same addresses, so the
/// PID is mixed in.
fn share(pid: u32, pages: &[PageRange], (place, count): (u64, u64)) -> Vec<PageRange> {
    let parts = pages.iter().map(ranges::range).flat_map(|range| {
        let stripes = range.start / STRIPE..range.end.div_ceil(STRIPE);
        let own = stripes.filter(move |stripe| (stripe + u64::from(pid)) % count == place);
        own.map(move |stripe| {
            range.start.max(stripe * STRIPE)..range.end.min((stripe + 1) * STRIPE)
        })
    });
    parts.map(|part| ranges::wire(&part)).collect()
}

/// All streams. Dropping closes their connections, and shuts them down if jobs are pending.
#[derive(Debug)]
pub(crate) struct Streams {
    workers: Vec<(Sender<Job>, Box<dyn Connection>)>,
    first: Option<Arc<Mutex<Stream>>>,
    outcomes: Receiver<Outcome>,
    /// How many job results are outstanding.
    pending: usize,
}

impl Default for Streams {
    fn default() -> Self {
        Self {
            workers: Vec::new(),
            first: None,
            outcomes: channel().1,
            pending: 0,
        }
    }
}

impl Streams {
    /// Starts a thread for each connection, each with a module handle from `open`.
    pub(crate) fn new(
        connections: &[Box<dyn Connection>],
        open: impl Fn() -> Result<Box<dyn Kernel>, Failure>,
    ) -> Result<Self, Failure> {
        let mut first = None;
        let (done, outcomes) = channel();
        let mut workers = Vec::new();
        for (place, connection) in (0..).zip(connections) {
            let stream = Stream {
                kernel: open()?,
                connection: connection.try_clone().map_err(lost)?,
                packer: None,
                unpacker: None,
                place: (place, connections.len() as u64),
            };
            let ((queue, jobs), done) = (channel::<Job>(), done.clone());
            let stream = Arc::new(Mutex::new(stream));
            first.get_or_insert_with(|| stream.clone());
            let run = move |job: Job| job(&mut *stream.lock().map_err(died)?);
            let work = move || jobs.iter().all(|job| done.send(run(job)).is_ok());
            let thread = thread::Builder::new().name("pmig-stream".into());
            thread.spawn(work).map_err(system_error("a thread"))?;
            workers.push((queue, connection.try_clone().map_err(lost)?));
        }
        Ok(Self {
            workers,
            first,
            outcomes,
            pending: 0,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.workers.is_empty()
    }

    /// Returns the first stream, which also carries the orders of pre-copy. No job may be pending.
    pub(crate) fn first(&self) -> Result<MutexGuard<'_, Stream>, Failure> {
        let first = self
            .first
            .as_ref()
            .ok_or_else(|| lost(io::ErrorKind::NotConnected.into()))?;
        first.lock().map_err(died)
    }

    /// Runs `job` on every stream, and waits for all.
    pub(crate) fn run(
        &mut self,
        job: impl Fn(&mut Stream) -> Outcome + Send + Sync + 'static,
    ) -> Outcome {
        self.begin(job);
        self.wait()
    }

    /// Queues `job` on every stream.
    pub(crate) fn begin(&mut self, job: impl Fn(&mut Stream) -> Outcome + Send + Sync + 'static) {
        let job: Job = Arc::new(job);
        for (queue, _) in &self.workers {
            // Its thread lives as long as the queue does.
            let _ = queue.send(job.clone());
            self.pending += 1;
        }
    }

    /// Waits until all jobs are done or one has failed. Calls `progress` with the totals after each job.
    pub(crate) fn follow(&mut self, mut progress: impl FnMut(PageTotals)) -> Outcome {
        let mut totals = PageTotals::default();
        while self.pending > 0 {
            self.pending -= 1;
            totals.add(self.outcomes.recv().map_err(died)??);
            progress(totals);
        }
        Ok(totals)
    }

    /// Like [`Self::follow`], without progress reports.
    pub(crate) fn wait(&mut self) -> Outcome {
        self.follow(|_| {})
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // Its thread would keep the connection open.
        if self.unpacker.is_some() {
            self.connection.shutdown();
        }
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        if self.pending > 0 {
            self.workers.iter().for_each(|(_, one)| one.shutdown());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::PAGE_SIZE;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn each_page_takes_one_stream_whatever_it_is_sent_with(
            pid in 1u32..99, first in 0u64..2000, pages in 1u64..3000, count in 1u64..6,
        ) {
            let all = [ranges::wire(&(first * PAGE_SIZE..(first + pages) * PAGE_SIZE))];
            let mut seen = Vec::new();
            for place in 0..count {
                for part in share(pid, &all, (place, count)).iter().map(ranges::range) {
                    let last = [ranges::wire(&(part.end - PAGE_SIZE..part.end))];
                    prop_assert_eq!(share(pid, &last, (place, count)), last);
                    seen.extend(part.start / PAGE_SIZE..part.end / PAGE_SIZE);
                }
            }
            seen.sort_unstable();
            prop_assert!(seen.into_iter().eq(first..first + pages));
        }
    }
}
