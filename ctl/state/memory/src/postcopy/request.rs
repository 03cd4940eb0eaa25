// SPDX-License-Identifier: GPL-2.0
//! The post-copy page protocol. The client sends a [`PageRequest`]; the reply is a page stream as in
//! [`pmig_wire::pages`], without zero pages. Requests may be pipelined, and are answered in order.

use pmig_host::process_tree::first_alive;
use pmig_image::ranges;
use pmig_net::transport::Connection;
use pmig_sys::kernel::Device;
use pmig_sys::memory::ReclaimableMemory;
use pmig_sys::process;
use pmig_sys::process::Scheduling;
use pmig_sys::procfs;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::PageRequest;
use pmig_wire::pages::MAX_PAGES;
use pmig_wire::pages::PAGE_MAGIC;
use pmig_wire::pages::REQUEST_MAGIC;
use pmig_wire::pages::URGENT_MAGIC;
use pmig_wire::PAGE_SIZE;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::io::BufReader;
use std::io::BufWriter;
use std::io::Read;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use zerocopy::FromZeros;
use zerocopy::IntoBytes;

/// Maximum size of one request in bytes.
pub(crate) const MAX_REQUEST: u64 = MAX_PAGES as u64 * PAGE_SIZE;
/// Buffer size: a reply up to this size takes one system call to write and one to read.
const BUFFER_SIZE: usize = 8 << 10;
/// From this many bytes on, copying costs more than a request to the module.
const SPLICE_BYTES: u64 = 128 << 10;
/// Number of chunks in a sample, and the size of each in bytes.
const SAMPLES: usize = 16;
const SAMPLE: usize = 64 << 10;

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// The client side of a post-copy connection.
#[derive(Debug)]
pub(crate) struct PageClient {
    connection: BufReader<Box<dyn Connection>>,
    /// Whether it carries requests for page faults.
    is_urgent: bool,
    /// Buffer for the last reply.
    bytes: Vec<u8>,
}

impl PageClient {
    pub(crate) fn new(connection: Box<dyn Connection>, is_urgent: bool) -> Self {
        Self {
            connection: BufReader::with_capacity(BUFFER_SIZE, connection),
            is_urgent,
            bytes: Vec::new(),
        }
    }

    /// Requests memory ranges by source PID, each of at most [`MAX_REQUEST`] bytes.
    pub(crate) fn send_requests(&mut self, parts: &[(u32, Range<u64>)]) -> io::Result<()> {
        let magic = if self.is_urgent {
            URGENT_MAGIC
        } else {
            REQUEST_MAGIC
        };
        let request = |(pid, range): &(u32, Range<u64>)| PageRequest {
            magic: magic.into(),
            pid: (*pid).into(),
            start: range.start.into(),
            end: range.end.into(),
        };
        let all: Vec<PageRequest> = parts.iter().map(request).collect();
        self.connection.get_mut().write_all(all.as_bytes())
    }

    /// Reads the next reply, which must be for `range`.
    pub(crate) fn read_reply(&mut self, range: &Range<u64>) -> io::Result<&[u8]> {
        let all = scratch(&mut self.bytes, range);
        let (mut rest, mut next) = (&mut *all, range.start);
        loop {
            let mut header = PageHeader::new_zeroed();
            self.connection.read_exact(header.as_mut_bytes())?;
            if header.magic.get() != PAGE_MAGIC {
                return Err(invalid("invalid page header in a post-copy reply"));
            }
            let (start, length) = (
                header.address.get(),
                u64::from(header.pages.get()) * PAGE_SIZE,
            );
            if length == 0 {
                rest.fill(0);
                return Ok(all);
            }
            if start < next || start.saturating_add(length) > range.end {
                return Err(invalid("received pages that were not requested"));
            }
            let (zeros, tail) = rest.split_at_mut((start - next) as usize);
            let (pages, tail) = tail.split_at_mut(length as usize);
            zeros.fill(0);
            self.connection.read_exact(pages)?;
            (rest, next) = (tail, start + length);
        }
    }
}

impl Drop for PageClient {
    fn drop(&mut self) {
        self.connection.get_ref().shutdown();
    }
}

/// Returns a slice of `buffer` the size of `pages`, without clearing it: allocating a new buffer costs more than
/// filling it.
fn scratch<'a>(buffer: &'a mut Vec<u8>, pages: &Range<u64>) -> &'a mut [u8] {
    let length = pages.end.saturating_sub(pages.start) as usize;
    buffer.resize(length.max(buffer.len()), 0);
    buffer.split_at_mut(length).0
}

/// Reads the memory of processes by host PID. Uses `/proc/PID/mem`, because `process_vm_readv(2)` pins pages, which
/// breaks copy-on-write sharing (`gup_must_unshare()`, mm/internal.h).
#[derive(Debug, Default)]
pub struct ProcessMemory {
    files: HashMap<u32, File>,
    /// The module and the session in which they are frozen.
    module: Option<(Arc<dyn Device>, u32)>,
}

impl ProcessMemory {
    /// Opens the memory of `pids`. It stays readable until they are killed.
    pub fn open(pids: &[u32]) -> io::Result<Self> {
        let path = |pid: u32| procfs::path::mem(first_alive(pid));
        let open = |pid: &u32| Ok((*pid, File::open(path(*pid))?));
        let files = pids.iter().map(open).collect::<io::Result<_>>()?;
        Ok(Self {
            files,
            module: None,
        })
    }

    /// Has the module answer large requests, without a copy. The processes must be frozen in `session`.
    pub fn spliced_by(self, device: Arc<dyn Device>, session: u32) -> Self {
        Self {
            module: Some((device, session)),
            ..self
        }
    }

    /// Fills `bytes` from the memory of the process `pid` at `address`.
    pub(crate) fn read(&self, pid: u32, bytes: &mut [u8], address: u64) -> io::Result<()> {
        let file = self.files.get(&pid);
        file.ok_or_else(|| invalid("unknown PID"))?
            .read_exact_at(bytes, address)
    }

    /// Copies the range `part` of the process `pid` into `to` at `offset`.
    pub(crate) fn save(
        &self,
        pid: u32,
        part: &Range<u64>,
        to: &ReclaimableMemory,
        offset: usize,
    ) -> io::Result<()> {
        let file = self.files.get(&pid).ok_or_else(|| invalid("unknown PID"))?;
        to.fill(offset, (part.end - part.start) as usize, file, part.start)
    }

    /// Returns a sample spread evenly over `pages`. Chunks that a running process has unmapped meanwhile are skipped.
    pub fn sample(&self, pid: u32, pages: &[PageRange]) -> Vec<u8> {
        let length = |one: &PageRange| (one.end.get() - one.start.get()) as usize;
        let all: usize = pages.iter().map(length).sum();
        let mut sample = Vec::new();
        let (mut passed, mut next) = (0, 0);
        for one in pages {
            while next < passed + length(one) {
                let (start, within) = (sample.len(), next - passed);
                let count = (length(one) - within).min(SAMPLE);
                sample.resize(start + count, 0);
                let bytes = sample.get_mut(start..).unwrap_or_default();
                let read = self.read(pid, bytes, one.start.get() + within as u64);
                if read.is_err() {
                    sample.truncate(start);
                }
                next += (all / SAMPLES).max(SAMPLE);
            }
            passed += length(one);
        }
        sample
    }

    /// Serves requests until the connection closes, and adds the bytes sent to `sent`.
    pub(crate) fn serve(
        &self,
        connection: &mut dyn Connection,
        sent: &AtomicU64,
    ) -> io::Result<()> {
        let mut connection = BufWriter::with_capacity(BUFFER_SIZE, connection);
        let open =
            |(device, session): &(Arc<dyn Device>, u32)| Some((device.open().ok()?, *session));
        let mut module = None;
        let (mut buffer, mut is_realtime) = (Vec::new(), false);
        loop {
            let mut request = PageRequest::new_zeroed();
            match connection.get_mut().read_exact(request.as_mut_bytes()) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                other => other?,
            }
            let range = request.start.get()..request.end.get();
            let length = range.end.saturating_sub(range.start);
            let is_good = [REQUEST_MAGIC, URGENT_MAGIC].contains(&request.magic.get())
                && (1..=MAX_REQUEST).contains(&length)
                && range.start % PAGE_SIZE == 0
                && length % PAGE_SIZE == 0;
            if !is_good {
                return Err(invalid("invalid page request"));
            }
            if request.magic.get() == URGENT_MAGIC && !is_realtime {
                is_realtime = true;
                set_realtime();
            }
            let pid = request.pid.get();
            let module = (length >= SPLICE_BYTES)
                .then(|| module.get_or_insert_with(|| self.module.as_ref().and_then(open)));
            let count = if let Some(Some((kernel, session))) = module {
                let socket = connection.get_ref().socket();
                let sent = kernel.send_pages(*session, pid, socket, &[ranges::wire(&range)], false);
                // The agent writes the end, and with it a TLS key update if one is due.
                sent.map_err(io::Error::other)?.bytes + send_reply(&mut connection, 0, &[])?
            } else {
                let bytes = scratch(&mut buffer, &range);
                self.read(pid, bytes, range.start)?;
                send_reply(&mut connection, range.start, bytes)?
            };
            connection.flush()?;
            sent.fetch_add(count, Ordering::Relaxed);
        }
    }
}

/// Sends the non-zero pages and the end marker. Returns the number of bytes sent.
fn send_reply(to: &mut dyn Write, start: u64, bytes: &[u8]) -> io::Result<u64> {
    let mut count = size_of::<PageHeader>() as u64;
    let page = PAGE_SIZE as usize;
    let has_content = |page: &[u8]| page.iter().any(|byte| *byte != 0);
    let mut address = start;
    let is_zero = |one: &[u8], other: &[u8]| has_content(one) == has_content(other);
    let pages: Vec<&[u8]> = bytes.chunks(page).collect();
    for run in pages.chunk_by(|one, other| is_zero(one, other)) {
        let length = run.len() as u64 * PAGE_SIZE;
        if run.first().is_some_and(|first| has_content(first)) {
            let from = address.saturating_sub(start) as usize;
            let own = bytes.get(from..from.saturating_add(length as usize));
            to.write_all(PageHeader::new(address, run.len() as u32).as_bytes())?;
            to.write_all(own.unwrap_or_default())?;
            count = count.saturating_add(length + size_of::<PageHeader>() as u64);
        }
        address = address.saturating_add(length);
    }
    to.write_all(PageHeader::new(0, 0).as_bytes())?;
    Ok(count)
}

/// Moves the calling thread to `SCHED_FIFO`, so that it preempts normal threads even in the kernel. It only runs while
/// a thread is blocked on a page fault, and would otherwise queue behind the background copy.
pub(crate) fn set_realtime() {
    let first = Scheduling {
        policy: libc::SCHED_FIFO as u32,
        reset_on_fork: true,
        nice: 0,
        priority: 1,
        deadline: None,
    };
    if let Err(error) = process::set_scheduling(0, first) {
        tracing::debug!(%error, "cannot set SCHED_FIFO; page faults will take longer");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_net::transport::address::PeerAddress;
    use pmig_net::transport::memory::Network;
    use pmig_net::transport::Listener;
    use pmig_net::transport::Transport;
    use std::time::Duration;

    /// Runs a client against a server for this process's memory. Returns the server's result and the bytes sent.
    fn with_server(send_requests: impl FnOnce(&mut PageClient)) -> (io::Result<()>, u64) {
        let network = Network::default();
        let listener = network.listen("source");
        let source = PeerAddress::parse("source", 1).expect("a name");
        let transport = network.transport("destination");
        let client = transport
            .connect(&source, Duration::ZERO)
            .expect("connected");
        let server = listener.accept(Duration::from_secs(5)).expect("accepted");
        let mut server = server.expect("a connection");
        let memory = ProcessMemory::open(&[std::process::id()]).expect("memory");
        let sent = AtomicU64::new(0);
        std::thread::scope(|scope| {
            let served = scope.spawn(|| {
                let served = memory.serve(server.as_mut(), &sent);
                server.shutdown();
                served
            });
            send_requests(&mut PageClient::new(client, false));
            (served.join().expect("an end"), sent.load(Ordering::Relaxed))
        })
    }

    #[test]
    fn pages_arrive_unchanged() {
        const PAGE: usize = PAGE_SIZE as usize;
        let mut bytes = vec![0; 6 * PAGE];
        let first = bytes.as_ptr().align_offset(PAGE);
        // With a zero page in between.
        for (place, byte) in [(0, 1), (1, 2), (3, 3)] {
            bytes[first + place * PAGE..][..PAGE].fill(byte);
        }
        let start = bytes.as_ptr() as u64 + first as u64;
        let pid = std::process::id();
        let parts = [
            start..start + 5 * PAGE_SIZE,
            // Its zero page lands where the first reply left non-zero bytes.
            start + 2 * PAGE_SIZE..start + 4 * PAGE_SIZE,
        ];
        let (served, sent) = with_server(|client| {
            // Pipelined.
            client
                .send_requests(&parts.clone().map(|part| (pid, part)))
                .expect("asked");
            for part in &parts {
                let place = first + (part.start - start) as usize;
                let length = (part.end - part.start) as usize;
                let reply = client.read_reply(part).expect("an answer");
                assert!(*reply == bytes[place..place + length]);
            }
        });
        served.expect("served");
        assert_eq!(sent, 4 * PAGE_SIZE + 5 * size_of::<PageHeader>() as u64);
    }

    #[test]
    fn a_sample_lacks_what_was_unmapped_meanwhile() {
        let pid = std::process::id();
        let bytes = [7; 2 * SAMPLE];
        let start = bytes.as_ptr() as u64;
        let range = |start: u64, length: usize| PageRange {
            start: start.into(),
            end: (start + length as u64).into(),
        };
        let memory = ProcessMemory::open(&[pid]).expect("memory");
        let pages = [range(0, SAMPLE), range(start, bytes.len())];
        assert!(memory.sample(pid, &pages) == bytes);
    }

    #[test]
    fn invalid_requests_are_refused() {
        let pid = std::process::id();
        let invalid = [
            (pid + 1, 0..PAGE_SIZE),
            (pid, 1..1 + PAGE_SIZE),
            (pid, PAGE_SIZE..PAGE_SIZE),
            (pid, 0..MAX_REQUEST + PAGE_SIZE),
            // Nothing is mapped there.
            (pid, 0..PAGE_SIZE),
        ];
        for (pid, range) in invalid {
            let (served, sent) = with_server(|client| {
                client
                    .send_requests(&[(pid, range.clone())])
                    .expect("asked");
                assert!(client.read_reply(&(0..PAGE_SIZE)).is_err());
            });
            assert!(served.is_err() && sent == 0, "{pid} {range:x?}");
        }
    }
}
