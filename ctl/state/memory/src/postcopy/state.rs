// SPDX-License-Identifier: GPL-2.0
//! The state of post-copy on the destination: each address space's userfaultfd and missing pages, and the connections
//! to the source.

use crate::postcopy::log;
use crate::postcopy::log::Note;
use crate::postcopy::page_map::MissingRange;
use crate::postcopy::page_map::MissingRanges;
use crate::postcopy::readahead::Readahead;
use crate::postcopy::request::MAX_REQUEST;
use crate::precopy::receive::PrecopiedPages;
use pmig_net::transport::Connection;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::userfaultfd;
use pmig_sys::userfaultfd::Event;
use pmig_wire::PAGE_SIZE;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number and total size of requests in flight. Pages dirtied during pre-copy are scattered in many small
/// ranges.
pub(crate) const DEPTH: usize = 64;
pub(crate) const DEPTH_BYTES: u64 = 4 << 20;
/// Delay before retrying while a mapping is being changed.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(1);

/// The address space of one process.
#[derive(Debug)]
pub(crate) struct AddressSpace {
    supply: Arc<File>,
    /// Source PID of the process that the pages come from.
    source_pid: u32,
    pieces: MissingRanges,
    /// Whether the module keeps its userfaultfd.
    is_kept: bool,
}

/// Pages that are fetched in one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    /// Index of their address space.
    memory: usize,
    /// See [`AddressSpace::source_pid`].
    pub(crate) source_pid: u32,
    start: u64,
    pub(crate) piece: MissingRange,
}

impl Chunk {
    /// Returns their address range on the source.
    pub(crate) fn source(&self) -> Range<u64> {
        let length = self.piece.end.saturating_sub(self.start);
        self.piece.from..self.piece.from.saturating_add(length)
    }

    /// Splits the chunk into parts of at most `size` bytes.
    pub(crate) fn slices(self, size: u64) -> impl Iterator<Item = Self> {
        let starts = (self.start..self.piece.end).step_by(size as usize);
        starts.map(move |start| Self {
            start,
            piece: MissingRange {
                end: self.piece.end.min(start + size),
                from: self.piece.from + (start - self.start),
                ..self.piece
            },
            ..self
        })
    }

    /// Returns whether it contains the page at `address` of this address space.
    pub(crate) fn has(&self, memory: usize, address: u64) -> bool {
        self.memory == memory && (self.start..self.piece.end).contains(&address)
    }
}

/// Why pages could not be installed.
enum InstallError {
    /// A mapping is being changed, or memory is short: a retry may succeed.
    Busy,
    /// The address space is gone.
    Gone,
}

impl AddressSpace {
    pub(crate) fn new(supply: File, source_pid: u32, pieces: MissingRanges, is_kept: bool) -> Self {
        Self {
            supply: Arc::new(supply),
            source_pid,
            pieces,
            is_kept,
        }
    }

    /// Returns whether the process has exited or called `execve`.
    fn is_gone(&self) -> bool {
        userfaultfd::is_orphan(self.supply.as_fd())
    }

    /// Installs whole pages where none are mapped yet. If they are lost, as many are poisoned instead.
    fn put(&mut self, start: u64, bytes: &[u8], are_lost: bool) -> Result<(), InstallError> {
        let page = PAGE_SIZE as usize;
        let (mut rest, mut address, mut most) = (bytes, start, bytes.len());
        while !rest.is_empty() {
            let part = rest.get(..most.min(rest.len())).unwrap_or(rest);
            let copied = match are_lost {
                true => userfaultfd::poison(
                    self.supply.as_fd(),
                    &(address..address + part.len() as u64),
                ),
                false => userfaultfd::copy(self.supply.as_fd(), address, part),
            };
            let done = match copied.map_err(|error| error.raw_os_error()) {
                Ok(0) => return Err(InstallError::Busy),
                Ok(done) => done as usize,
                // The range spans several mappings now, or none: continue page by page.
                Err(Some(libc::ENOENT)) if part.len() > page => {
                    most = page;
                    continue;
                }
                // The page is unmapped, or the process has populated it itself. Wake any waiters, so that they retry
                // the fault.
                Err(Some(libc::ENOENT | libc::EEXIST)) => {
                    let _ = userfaultfd::wake(self.supply.as_fd(), &(address..address + PAGE_SIZE));
                    page
                }
                Err(Some(libc::ESRCH)) => return Err(InstallError::Gone),
                Err(_) => return Err(InstallError::Busy),
            };
            let end = address.saturating_add(done as u64);
            self.pieces.take(&(address..end));
            (rest, address) = (rest.get(done..).unwrap_or_default(), end);
        }
        Ok(())
    }
}

/// The session that keeps the files, and the connection that owns it.
#[derive(Debug)]
struct Owner {
    kernel: Box<dyn Kernel>,
    session: u32,
}

/// See [`crate::postcopy::receiver::Shared`].
#[derive(Debug, Default)]
pub(crate) struct State {
    memories: Vec<AddressSpace>,
    readahead: Readahead,
    /// Connections to the source that no thread has taken yet.
    connections: Vec<Box<dyn Connection>>,
    /// Clones of all connections, for shutting them down.
    handles: Vec<Box<dyn Connection>>,
    owner: Option<Owner>,
    /// The log from which the next agent can resume.
    notes: Option<File>,
    /// Whether all restored processes have been added.
    is_whole: bool,
    /// Whether the processes have been thawed.
    is_running: bool,
    /// Whether a process has moved a mapping.
    has_moved: bool,
    is_over: bool,
}

impl State {
    /// Creates the state replayed from a previous agent's log.
    pub(crate) fn resumed(notes: File, memories: Vec<AddressSpace>) -> Self {
        Self {
            memories,
            notes: Some(notes),
            is_whole: true,
            ..Self::default()
        }
    }

    /// Returns whether post-copy has finished or was stopped.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Returns whether all processes have all their pages.
    pub(crate) fn is_complete(&self) -> bool {
        self.is_whole && self.memories.iter().all(|one| one.pieces.is_empty())
    }

    /// Returns the number of missing bytes.
    pub(crate) fn missing(&self) -> u64 {
        let all = self.memories.iter().map(|one| one.pieces.bytes());
        all.fold(0, u64::saturating_add)
    }

    pub(crate) fn add(&mut self, supply: File, source_pid: u32, pieces: MissingRanges) {
        self.memories
            .push(AddressSpace::new(supply, source_pid, pieces, false));
    }

    pub(crate) fn add_connection(
        &mut self,
        connection: Box<dyn Connection>,
        handle: Box<dyn Connection>,
    ) {
        if self.is_over {
            connection.shutdown();
            return;
        }
        self.connections.push(connection);
        self.handles.push(handle);
    }

    pub(crate) fn take_connection(&mut self) -> Option<Box<dyn Connection>> {
        self.connections.pop()
    }

    /// Returns the userfaultfds to poll, or `None` once post-copy is over.
    pub(crate) fn userfaultfds(&self) -> Option<Vec<Arc<File>>> {
        let all = self.memories.iter().map(|one| one.supply.clone());
        (!self.is_over).then(|| all.collect())
    }

    /// Reads and applies all pending userfaultfd events. Page faults are added to `waiting`.
    ///
    /// No pages may be installed between reading and applying an event: discarded pages would reappear.
    pub(crate) fn read_events(&mut self, waiting: &mut BTreeSet<(usize, u64)>) {
        let mut index = 0;
        // Fork events add address spaces during the loop.
        while let Some(supply) = self.memories.get(index).map(|one| one.supply.clone()) {
            match userfaultfd::events(&supply) {
                Ok(events) if events.is_empty() => index += 1,
                Ok(events) => {
                    for event in events {
                        if let Event::Fault(address) = event {
                            waiting.insert((index, address & !(PAGE_SIZE - 1)));
                        } else if let Err(error) = self.change(index, event) {
                            tracing::error!(%error, "cannot update the post-copy log that a restarted agent needs");
                        }
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "cannot read userfaultfd events");
                    // Otherwise this `SCHED_FIFO` thread would spin on the error.
                    std::thread::sleep(RETRY_DELAY);
                    index += 1;
                }
            }
        }
    }

    fn change(&mut self, index: usize, event: Event) -> io::Result<()> {
        let Some(memory) = self.memories.get_mut(index) else {
            return Ok(());
        };
        let number = index as u32;
        let note = match event {
            Event::Fault(_) => return Ok(()),
            Event::Fork(supply) => {
                let (source_pid, pieces) = (memory.source_pid, memory.pieces.clone());
                self.add(File::from(supply), source_pid, pieces);
                return self.keep_rest().map_err(io::Error::other);
            }
            Event::Move { from, to, length } => {
                self.has_moved = true;
                memory.pieces.shift(from, to, length);
                Note::Move {
                    memory: number,
                    from,
                    to,
                    length,
                }
            }
            Event::Drop(range) => {
                memory.pieces.take(&range);
                Note::Drop {
                    memory: number,
                    start: range.start,
                    end: range.end,
                }
            }
        };
        match &self.notes {
            Some(notes) if memory.is_kept => log::write(notes, &note),
            _ => Ok(()),
        }
    }

    /// Returns the missing pages to fetch for a fault at `address`.
    pub(crate) fn fault_around(&mut self, memory: usize, address: u64) -> Option<Chunk> {
        let own = self.memories.get(memory)?;
        let window = self.readahead.window(memory, address);
        let all = own.pieces.within(&window).into_iter();
        let mut all = all.map(|(start, piece)| Chunk {
            memory,
            source_pid: own.source_pid,
            start,
            piece,
        });
        all.find(|one| one.has(memory, address))
    }

    /// Resolves a fault on a never-written page with the zero page. Returns false if it must be retried.
    pub(crate) fn fill_with_zeros(&self, memory: usize, address: u64) -> bool {
        let Some(memory) = self.memories.get(memory) else {
            return true;
        };
        let page = address..address.saturating_add(PAGE_SIZE);
        let filled = userfaultfd::zero(memory.supply.as_fd(), &page);
        match filled.map_err(|error| error.raw_os_error()) {
            Ok(done) if done > 0 => true,
            Ok(_) | Err(Some(libc::EAGAIN | libc::ENOMEM)) => false,
            // The page has been installed meanwhile, or the mapping has changed: wake the thread to retry the fault.
            Err(_) => {
                // This fails if the process is gone, and then nothing waits.
                let _ = userfaultfd::wake(memory.supply.as_fd(), &page);
                true
            }
        }
    }

    /// Returns the next chunks for the background copy: pages on the source first, if it is connected (`is_there`),
    /// then pre-copied pages.
    pub(crate) fn next(&mut self, is_there: bool) -> Vec<Chunk> {
        // While the processes are frozen, the restore needs the CPU more.
        if !self.is_running {
            return Vec::new();
        }
        // A program may keep forking short-lived children. Fetching pages for dead ones would starve the live
        // processes.
        let lacking = self.memories.iter_mut();
        let lacking = lacking.filter(|one| !one.pieces.is_empty());
        for one in lacking.filter(|one| one.is_gone()) {
            one.pieces = MissingRanges::default();
        }
        let of = |is_here: bool| {
            let (mut found, mut bytes) = (Vec::new(), 0);
            for (memory, own) in self.memories.iter().enumerate() {
                let mut address = 0;
                let next = |address| {
                    let is_wanted = |piece: &MissingRange| piece.is_here == is_here;
                    own.pieces.next(address, MAX_REQUEST, is_wanted)
                };
                let has_room = |found: &Vec<_>, bytes| found.len() < DEPTH && bytes < DEPTH_BYTES;
                while let Some((start, piece)) = next(address).filter(|_| has_room(&found, bytes)) {
                    address = piece.end;
                    bytes += piece.end.saturating_sub(start);
                    found.push(Chunk {
                        memory,
                        source_pid: own.source_pid,
                        start,
                        piece,
                    });
                }
            }
            found
        };
        let found = if is_there { of(false) } else { Vec::new() };
        match found.is_empty() {
            true => of(true),
            false => found,
        }
    }

    /// Installs the parts of `chunk` that are still missing, from `bytes`. Returns false if it must be retried.
    pub(crate) fn deliver(&mut self, chunk: &Chunk, bytes: &[u8], are_lost: bool) -> bool {
        let Some(memory) = self.memories.get_mut(chunk.memory) else {
            return true;
        };
        for (start, piece) in memory.pieces.within(&(chunk.start..chunk.piece.end)) {
            let offset = start.saturating_sub(chunk.start);
            // Another range may have been moved here since the request.
            if piece.from != chunk.piece.from.saturating_add(offset) {
                continue;
            }
            let end = piece.end.saturating_sub(chunk.start);
            let part = bytes.get(offset as usize..end as usize).unwrap_or_default();
            match memory.put(start, part, are_lost) {
                Ok(()) => {}
                Err(InstallError::Busy) => return false,
                Err(InstallError::Gone) => {
                    memory.pieces = MissingRanges::default();
                    return true;
                }
            }
        }
        true
    }

    /// Returns whether the pre-copied pages of an installed `chunk` can be freed. After a fork or `mremap` they may
    /// still be needed.
    pub(crate) fn can_free(&self, chunk: &Chunk) -> bool {
        let others = self
            .memories
            .iter()
            .filter(|one| one.source_pid == chunk.source_pid);
        others.count() == 1 && !self.has_moved
    }

    /// See [`crate::postcopy::receiver::PostcopyReceiver::keep`].
    pub(crate) fn keep(
        &mut self,
        kernel: &mut dyn Kernel,
        session: u32,
        store: &PrecopiedPages,
    ) -> Result<(), KernelError> {
        self.is_whole = true;
        if self.is_complete() {
            self.finish();
            return Ok(());
        }
        let file = log::make()?;
        kernel.keep(session, file.as_fd())?;
        for (region, own) in store.files() {
            let number = kernel.keep(session, own.as_fd())?;
            let note = Note::Store {
                region,
                file: number,
            };
            log::write(&file, &note)?;
        }
        for own in store.checkpoint.iter().flat_map(|own| own.files()) {
            let number = kernel.keep(session, own.as_fd())?;
            log::write(&file, &Note::Checkpoint { file: number })?;
        }
        self.notes = Some(file);
        self.keep_memories(kernel, session)
    }

    /// Has the module keep the userfaultfds that it does not keep yet, and logs them.
    fn keep_memories(&mut self, kernel: &mut dyn Kernel, session: u32) -> Result<(), KernelError> {
        let Some(notes) = &self.notes else {
            return Ok(());
        };
        for (index, memory) in self.memories.iter_mut().enumerate() {
            if memory.is_kept {
                continue;
            }
            let file = kernel.keep(session, memory.supply.as_fd())?;
            let note = Note::Memory {
                memory: index as u32,
                file,
                pid: memory.source_pid,
                pieces: memory.pieces.clone(),
            };
            log::write(notes, &note)?;
            memory.is_kept = true;
        }
        Ok(())
    }

    fn keep_rest(&mut self) -> Result<(), KernelError> {
        let Some(mut owner) = self.owner.take() else {
            return Ok(());
        };
        let kept = self.keep_memories(owner.kernel.as_mut(), owner.session);
        self.owner = Some(owner);
        kept
    }

    /// See [`crate::postcopy::receiver::PostcopyReceiver::own`].
    pub(crate) fn own(&mut self, kernel: Box<dyn Kernel>, session: u32) {
        self.owner = Some(Owner { kernel, session });
        self.is_running = true;
        if self.is_over {
            self.finish();
        } else if let Err(error) = self.keep_rest() {
            tracing::error!(%error, "cannot log a forked process; a restarted agent will not serve its pages");
        }
    }

    /// Completes post-copy and ends the session. From here on the kernel handles page faults as for any process.
    pub(crate) fn finish(&mut self) {
        self.stop();
        if let Some(Owner {
            mut kernel,
            session,
        }) = self.owner.take()
            && let Err(error) = kernel.session_end(session)
        {
            // The session is about to lose its owner, and will be adopted like that of a previous agent.
            let noted = self
                .notes
                .as_ref()
                .map(|own| log::write(own, &Note::Complete));
            tracing::warn!(%error, session, ?noted, "cannot end the post-copy session; it will be ended later");
        }
    }

    /// Stops post-copy, and closes the userfaultfds and connections.
    pub(crate) fn stop(&mut self) {
        self.is_over = true;
        self.memories.clear();
        self.connections.clear();
        self.handles.drain(..).for_each(|one| one.shutdown());
    }
}
