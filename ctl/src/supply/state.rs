// SPDX-License-Identifier: GPL-2.0
//! What processes lack at a time, and who brings it.

use super::notes;
use super::notes::Note;
use super::pieces::Piece;
use super::request::MOST;
use super::Pieces;
use super::AROUND;
use super::DEPTH;
use super::DEPTH_BYTES;
use crate::kernel::Kernel;
use crate::kernel::KernelError;
use crate::restore::Ahead;
use crate::sys::userfaultfd;
use crate::sys::userfaultfd::Event;
use crate::transport::Connection;
use pmig_wire::PAGE_SIZE;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;

/// So many of the last faults are remembered.
const RECENT: usize = 16;

/// Memory of one process.
#[derive(Debug)]
pub(super) struct Memory {
    supply: Arc<File>,
    /// PID on the source of the process that has had it there.
    whose: u32,
    pieces: Pieces,
    /// The module keeps its userfaultfd.
    is_kept: bool,
}

/// Pages that are brought at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Chunk {
    /// Whose they are, by its place.
    memory: usize,
    /// See [`Memory::whose`].
    pub(super) whose: u32,
    start: u64,
    pub(super) piece: Piece,
}

impl Chunk {
    /// Where they were on the source.
    pub(super) fn source(&self) -> Range<u64> {
        let length = self.piece.end.saturating_sub(self.start);
        self.piece.from..self.piece.from.saturating_add(length)
    }

    /// Its parts of at most `size` bytes.
    pub(super) fn slices(self, size: u64) -> impl Iterator<Item = Self> {
        let starts = (self.start..self.piece.end).step_by(size as usize);
        starts.map(move |start| Self {
            start,
            piece: Piece {
                end: self.piece.end.min(start + size),
                from: self.piece.from + (start - self.start),
                ..self.piece
            },
            ..self
        })
    }

    /// Whether it has the page at `address`.
    pub(super) fn has(&self, memory: usize, address: u64) -> bool {
        self.memory == memory && (self.start..self.piece.end).contains(&address)
    }
}

/// Why pages have not come to their place.
enum Obstacle {
    /// Mappings are just being changed, or there is no memory: it may succeed in a moment.
    Busy,
    /// The process has no such memory any more.
    Gone,
}

impl Memory {
    pub(super) fn new(supply: File, whose: u32, pieces: Pieces, is_kept: bool) -> Self {
        Self {
            supply: Arc::new(supply),
            whose,
            pieces,
            is_kept,
        }
    }

    /// Whether the process has ended, or runs another program.
    fn is_gone(&self) -> bool {
        userfaultfd::is_orphan(self.supply.as_fd())
    }

    /// Puts whole pages where nothing is yet.
    fn put(&mut self, start: u64, bytes: &[u8]) -> Result<(), Obstacle> {
        let page = PAGE_SIZE as usize;
        let (mut rest, mut address, mut most) = (bytes, start, bytes.len());
        while !rest.is_empty() {
            let part = rest.get(..most.min(rest.len())).unwrap_or(rest);
            let copied = userfaultfd::copy(self.supply.as_fd(), address, part);
            let done = match copied.map_err(|error| error.raw_os_error()) {
                Ok(0) => return Err(Obstacle::Busy),
                Ok(done) => done as usize,
                // It lies in several mappings now, or in none.
                Err(Some(libc::ENOENT)) if part.len() > page => {
                    most = page;
                    continue;
                }
                // Or the process has made a page there itself. Whoever waits looks again, if there is still somebody.
                Err(Some(libc::ENOENT | libc::EEXIST)) => {
                    let _ = userfaultfd::wake(self.supply.as_fd(), &(address..address + PAGE_SIZE));
                    page
                }
                Err(Some(libc::ESRCH)) => return Err(Obstacle::Gone),
                Err(_) => return Err(Obstacle::Busy),
            };
            let end = address.saturating_add(done as u64);
            self.pieces.take(&(address..end));
            (rest, address) = (rest.get(done..).unwrap_or_default(), end);
        }
        Ok(())
    }
}

/// Who has the session that keeps the files.
#[derive(Debug)]
struct Owner {
    kernel: Box<dyn Kernel>,
    session: u32,
}

/// See [`super::Shared`].
#[derive(Debug, Default)]
pub(super) struct State {
    memories: Vec<Memory>,
    /// Where threads have waited last: the place of the memory, and the address.
    recent: VecDeque<(usize, u64)>,
    /// Connections to the source that nobody uses.
    lines: Vec<Box<dyn Connection>>,
    /// Other handles of all of them.
    handles: Vec<Box<dyn Connection>>,
    owner: Option<Owner>,
    /// Where it is noted what an agent has to know that goes on from here.
    notes: Option<File>,
    /// Nobody is added any more.
    is_whole: bool,
    /// The processes run.
    is_running: bool,
    /// One of them has moved a mapping.
    has_moved: bool,
    is_over: bool,
}

impl State {
    /// What another agent has left, and noted.
    pub(super) fn resumed(notes: File, memories: Vec<Memory>) -> Self {
        Self {
            memories,
            notes: Some(notes),
            is_whole: true,
            ..Self::default()
        }
    }

    /// Whether nothing is to be done any more.
    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Whether all have what they need.
    pub(super) fn is_complete(&self) -> bool {
        self.is_whole && self.memories.iter().all(|one| one.pieces.is_empty())
    }

    /// Bytes that are missing.
    pub(super) fn missing(&self) -> u64 {
        let all = self.memories.iter().map(|one| one.pieces.bytes());
        all.fold(0, u64::saturating_add)
    }

    pub(super) fn add(&mut self, supply: File, whose: u32, pieces: Pieces) {
        self.memories
            .push(Memory::new(supply, whose, pieces, false));
    }

    pub(super) fn add_line(&mut self, line: Box<dyn Connection>, handle: Box<dyn Connection>) {
        if self.is_over {
            line.shutdown();
            return;
        }
        self.lines.push(line);
        self.handles.push(handle);
    }

    pub(super) fn take_line(&mut self) -> Option<Box<dyn Connection>> {
        self.lines.pop()
    }

    /// By what threads of the processes say that they wait; none at the end.
    pub(super) fn watches(&self) -> Option<Vec<Arc<File>>> {
        let all = self.memories.iter().map(|one| one.supply.clone());
        (!self.is_over).then(|| all.collect())
    }

    /// Takes notice of what has happened. Threads in `waiting` wait for the page at an address.
    ///
    /// Nobody may put pages anywhere in between: what the processes want no more would come back.
    pub(super) fn hear(&mut self, waiting: &mut BTreeSet<(usize, u64)>) {
        let mut place = 0;
        // There may be more of them meanwhile.
        while let Some(supply) = self.memories.get(place).map(|one| one.supply.clone()) {
            match userfaultfd::events(&supply) {
                Ok(events) if events.is_empty() => place += 1,
                Ok(events) => {
                    for event in events {
                        if let Event::Fault(address) = event {
                            waiting.insert((place, address & !(PAGE_SIZE - 1)));
                        } else if let Err(error) = self.change(place, event) {
                            tracing::error!(%error, "the next agent will not know what memory is missing");
                        }
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "what happens in memory cannot be heard");
                    // It is tried again at once, by a thread that goes before all others.
                    std::thread::sleep(super::PAUSE);
                    place += 1;
                }
            }
        }
    }

    fn change(&mut self, place: usize, event: Event) -> io::Result<()> {
        let Some(memory) = self.memories.get_mut(place) else {
            return Ok(());
        };
        let number = place as u32;
        let note = match event {
            Event::Fault(_) => return Ok(()),
            Event::Fork(supply) => {
                let (whose, pieces) = (memory.whose, memory.pieces.clone());
                self.add(File::from(supply), whose, pieces);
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
            Some(notes) if memory.is_kept => notes::write(notes, &note),
            _ => Ok(()),
        }
    }

    /// What lacks at an address, and around it unless the process seems to jump about: then it would wait for more than it needs.
    pub(super) fn around(&mut self, memory: usize, address: u64) -> Option<Chunk> {
        let own = self.memories.get(memory)?;
        let is_near = |(of, at): &(usize, u64)| *of == memory && at.abs_diff(address) <= AROUND;
        let size = if self.recent.iter().any(is_near) {
            AROUND
        } else {
            PAGE_SIZE
        };
        self.recent.truncate(RECENT - 1);
        self.recent.push_front((memory, address));
        let start = address & !(size - 1);
        let window = start..start.saturating_add(size);
        let all = own.pieces.within(&window).into_iter();
        let mut all = all.map(|(start, piece)| Chunk {
            memory,
            whose: own.whose,
            start,
            piece,
        });
        all.find(|one| one.has(memory, address))
    }

    /// Lets who waits for a page that nobody has written to go on. Returns whether that was possible.
    pub(super) fn fill_with_zeros(&self, memory: usize, address: u64) -> bool {
        let Some(memory) = self.memories.get(memory) else {
            return true;
        };
        let page = address..address.saturating_add(PAGE_SIZE);
        let filled = userfaultfd::zero(memory.supply.as_fd(), &page);
        match filled.map_err(|error| error.raw_os_error()) {
            Ok(done) if done > 0 => true,
            Ok(_) | Err(Some(libc::EAGAIN | libc::ENOMEM)) => false,
            // It has come by now, or the process has something else there: whoever waits looks again.
            Err(_) => {
                // Without a process nobody does.
                let _ = userfaultfd::wake(memory.supply.as_fd(), &page);
                true
            }
        }
    }

    /// What can be brought next: from the source, if it `is_there`, before what has come already.
    pub(super) fn next(&mut self, is_there: bool) -> Vec<Chunk> {
        // Until they run, others have more urgent things to do: they stand still.
        if !self.is_running {
            return Vec::new();
        }
        // A program may make children all the time that live for a moment only. To bring them memory would keep it from those who need it.
        let lacking = self.memories.iter_mut();
        let lacking = lacking.filter(|one| !one.pieces.is_empty());
        for one in lacking.filter(|one| one.is_gone()) {
            one.pieces = Pieces::default();
        }
        let of = |is_here: bool| {
            let (mut found, mut bytes) = (Vec::new(), 0);
            for (memory, own) in self.memories.iter().enumerate() {
                let mut address = 0;
                let next = |address| {
                    let is_wanted = |piece: &Piece| piece.is_here == is_here;
                    own.pieces.next(address, MOST, is_wanted)
                };
                let has_room = |found: &Vec<_>, bytes| found.len() < DEPTH && bytes < DEPTH_BYTES;
                while let Some((start, piece)) = next(address).filter(|_| has_room(&found, bytes)) {
                    address = piece.end;
                    bytes += piece.end.saturating_sub(start);
                    found.push(Chunk {
                        memory,
                        whose: own.whose,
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

    /// Puts `bytes` where `chunk` still belongs. Returns whether that was possible.
    pub(super) fn deliver(&mut self, chunk: &Chunk, bytes: &[u8]) -> bool {
        let Some(memory) = self.memories.get_mut(chunk.memory) else {
            return true;
        };
        for (start, piece) in memory.pieces.within(&(chunk.start..chunk.piece.end)) {
            let place = start.saturating_sub(chunk.start);
            // Something else may have been moved there since.
            if piece.from != chunk.piece.from.saturating_add(place) {
                continue;
            }
            let end = piece.end.saturating_sub(chunk.start);
            let part = bytes.get(place as usize..end as usize).unwrap_or_default();
            match memory.put(start, part) {
                Ok(()) => {}
                Err(Obstacle::Busy) => return false,
                Err(Obstacle::Gone) => {
                    memory.pieces = Pieces::default();
                    return true;
                }
            }
        }
        true
    }

    /// Whether these pages are in their place for everybody who is to get them: the process may have made children, or moved some.
    pub(super) fn is_needless(&self, chunk: &Chunk) -> bool {
        let others = self.memories.iter().filter(|one| one.whose == chunk.whose);
        others.count() == 1 && !self.has_moved
    }

    /// See [`super::Supplier::keep`].
    pub(super) fn keep(
        &mut self,
        kernel: &mut dyn Kernel,
        session: u32,
        store: &Ahead,
    ) -> Result<(), KernelError> {
        self.is_whole = true;
        if self.is_complete() {
            self.finish();
            return Ok(());
        }
        let file = notes::make()?;
        kernel.keep(session, file.as_fd())?;
        for (region, own) in store.files() {
            let number = kernel.keep(session, own.as_fd())?;
            let note = Note::Store {
                region,
                file: number,
            };
            notes::write(&file, &note)?;
        }
        self.notes = Some(file);
        self.keep_memories(kernel, session)
    }

    /// Lets the module keep those that it does not keep yet.
    fn keep_memories(&mut self, kernel: &mut dyn Kernel, session: u32) -> Result<(), KernelError> {
        let Some(notes) = &self.notes else {
            return Ok(());
        };
        for (place, memory) in self.memories.iter_mut().enumerate() {
            if memory.is_kept {
                continue;
            }
            let file = kernel.keep(session, memory.supply.as_fd())?;
            let note = Note::Memory {
                memory: place as u32,
                file,
                pid: memory.whose,
                pieces: memory.pieces.clone(),
            };
            notes::write(notes, &note)?;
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

    /// See [`super::Supplier::own`].
    pub(super) fn own(&mut self, kernel: Box<dyn Kernel>, session: u32) {
        self.owner = Some(Owner { kernel, session });
        self.is_running = true;
        if self.is_over {
            self.finish();
        } else if let Err(error) = self.keep_rest() {
            tracing::error!(%error, "a new process will not be supplied by the next agent");
        }
    }

    /// All have all: from here on the kernel fills memory as for any process.
    pub(super) fn finish(&mut self) {
        self.stop();
        if let Some(Owner {
            mut kernel,
            session,
        }) = self.owner.take()
        {
            if let Err(error) = kernel.session_end(session) {
                // It has no owner in a moment, and is taken over as that of an earlier agent is.
                let noted = self
                    .notes
                    .as_ref()
                    .map(|own| notes::write(own, &Note::Complete));
                tracing::warn!(%error, session, ?noted, "a session that nobody needs is ended later");
            }
        }
    }

    /// Nothing is brought any more.
    pub(super) fn stop(&mut self) {
        self.is_over = true;
        self.memories.clear();
        self.lines.clear();
        self.handles.drain(..).for_each(|one| one.shutdown());
    }
}
