// SPDX-License-Identifier: GPL-2.0
//! The agent's side of the control memory, which it shares with all vessels: submits syscall lists to vessel threads
//! and collects the results.

use crate::abi;
use crate::abi::Header;
use crate::abi::Slot;
use crate::abi::PAGE;
use crate::confinement::Confinement;
use crate::patience::Patience;
use crate::syscall_list::args;
use crate::syscall_list::CallResults;
use crate::syscall_list::List;
use crate::syscall_list::ENTRY_SIZE;
use pmig_host::error::VesselError;
use pmig_image::parallel;
use pmig_sys::memory;
use pmig_sys::memory::SharedMemory;
use pmig_sys::process;
use std::mem::offset_of;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;
use std::sync::OnceLock;
use std::sync::RwLock;
use std::time::Duration;

/// Bytes of code that are copied into the stub.
pub const CODE_SIZE: u64 = parse(env!("PMIG_VESSEL_CODE_SIZE"));
/// Size of the area that holds the syscall lists of one worker. Longer work is split into several lists.
pub(crate) const ARENA_SIZE: u64 = 4 << 20;
/// The distance between the areas of two workers. They overlap, because the stub counts for the program's `VmPeak`.
const STRIDE: usize = 64 << 10;
/// Interval at which the agent checks that the vessel is alive.
const TICK: Duration = Duration::from_millis(50);

const fn parse(text: &str) -> u64 {
    let bytes = text.as_bytes();
    let mut sum = 0;
    let mut index = 0;
    while index < bytes.len() {
        sum = sum * 10 + (bytes[index] - b'0') as u64;
        index += 1;
    }
    sum
}

/// Parameters for the spawner.
#[derive(Debug, Clone)]
pub(crate) struct SpawnParams {
    pub(crate) stub_start: u64,
    pub(crate) flags: u32,
    pub(crate) pid: u32,
    /// See [`Header::ignored`].
    pub(crate) ignored: u64,
    /// See [`Header::outer_child`].
    pub(crate) outer_child: u32,
    pub(crate) clock_offsets: String,
}

/// The memory that all vessels of a tree share.
#[derive(Debug)]
pub struct Control {
    memory: SharedMemory,
    stub_start: u64,
    slots: usize,
    /// The first unused slot. Slots are never reused, because each keeps the state of its last list.
    next_slot: AtomicUsize,
    /// Held while lists run, and for writing if they reach into the next worker's area.
    overlap: RwLock<()>,
    /// Set for a rootless container.
    pub(super) confinement: OnceLock<Confinement>,
}

/// Returns the size in bytes of a stub with `slots` thread slots.
pub fn stub_size(slots: usize) -> u64 {
    CODE_SIZE
        + PAGE
        + PAGE * slots as u64
        + ARENA_SIZE
        + (STRIDE * (parallel::MAX_WORKERS - 1)) as u64
}

impl Control {
    /// Creates the shared memory and writes its header.
    pub(crate) fn new(slots: usize, orders: &SpawnParams) -> Result<Self, VesselError> {
        let size = stub_size(slots) - CODE_SIZE;
        let memory = SharedMemory::new(c"pmig-control", size as usize)
            .map_err(VesselError::agent("create the vessel's control memory"))?;
        let control = Self {
            memory,
            stub_start: orders.stub_start,
            slots,
            // Slot 0 belongs to the restore helper.
            next_slot: AtomicUsize::new(1),
            overlap: RwLock::default(),
            confinement: OnceLock::new(),
        };
        let number = |offset: usize, bytes: &[u8]| {
            // The header is one page, and the memory is longer than that.
            let written = control.memory.write(offset, bytes);
            debug_assert!(written);
        };
        let mut text = orders.clock_offsets.clone().into_bytes();
        text.truncate(128);
        number(offset_of!(Header, magic), &abi::MAGIC.to_le_bytes());
        number(offset_of!(Header, flags), &orders.flags.to_le_bytes());
        number(
            offset_of!(Header, stub_start),
            &orders.stub_start.to_le_bytes(),
        );
        number(offset_of!(Header, code_size), &CODE_SIZE.to_le_bytes());
        number(offset_of!(Header, control_size), &size.to_le_bytes());
        number(offset_of!(Header, ignored), &orders.ignored.to_le_bytes());
        let agent = std::process::id();
        number(offset_of!(Header, agent), &agent.to_le_bytes());
        number(offset_of!(Header, pid), &orders.pid.to_le_bytes());
        number(
            offset_of!(Header, outer_child),
            &orders.outer_child.to_le_bytes(),
        );
        let length = text.len() as u32;
        number(
            offset_of!(Header, clock_offsets_length),
            &length.to_le_bytes(),
        );
        number(offset_of!(Header, clock_offsets), &text);
        Ok(control)
    }

    pub fn file(&self) -> BorrowedFd<'_> {
        self.memory.file()
    }

    /// Returns the number of unused slots.
    pub fn free_slots(&self) -> usize {
        let taken = self.next_slot.load(Ordering::Relaxed);
        self.slots.saturating_sub(taken)
    }

    /// Allocates `count` consecutive slots and returns the first.
    pub(crate) fn take_slots(&self, count: usize) -> Result<usize, VesselError> {
        if count > self.free_slots() {
            let reason = "its thread count has grown too much".to_owned();
            return Err(VesselError::Outgrown { reason });
        }
        Ok(self.next_slot.fetch_add(count, Ordering::Relaxed))
    }

    /// Records the parent PID of the process that starts in `slot`.
    pub(crate) fn set_parent(&self, slot: usize, pid: u32) {
        let offset = Self::slot_offset(slot) + offset_of!(Slot, parent);
        self.word(offset).store(pid, Ordering::Release);
    }

    /// Returns the address range of the stub in the vessel.
    pub fn stub(&self) -> Range<u64> {
        self.stub_start..self.stub_start + stub_size(self.slots)
    }

    fn word(&self, offset: usize) -> &AtomicU32 {
        static NOWHERE: AtomicU32 = AtomicU32::new(0);
        // All words lie in the header or in a slot, and the memory is sized for those.
        self.memory.word(offset).unwrap_or(&NOWHERE)
    }

    pub(crate) fn state(&self) -> &AtomicU32 {
        self.word(offset_of!(Header, state))
    }

    pub(crate) fn failure(&self) -> (u32, i32) {
        let step = self
            .word(offset_of!(Header, failed_step))
            .load(Ordering::Relaxed);
        let errno = self.word(offset_of!(Header, errno)).load(Ordering::Relaxed);
        (step, errno as i32)
    }

    pub(crate) fn child(&self) -> u32 {
        self.word(offset_of!(Header, child)).load(Ordering::Acquire)
    }

    /// Tells the spawner to exit: [`crate::abi::RELEASE`] or [`crate::abi::DISCARD`].
    pub fn release(&self, how: u32) {
        let word = self.word(offset_of!(Header, release));
        word.store(how, Ordering::Release);
        memory::wake(word);
    }

    fn slot_offset(slot: usize) -> usize {
        PAGE as usize * (slot + 1)
    }

    fn in_vessel(&self, offset: usize) -> u64 {
        self.stub_start + CODE_SIZE + offset as u64
    }

    /// Returns the address of a slot in the vessel.
    pub(crate) fn slot_address(&self, slot: usize) -> u64 {
        self.in_vessel(Self::slot_offset(slot))
    }

    fn arena(&self) -> Range<usize> {
        let start = Self::slot_offset(self.slots) + parallel::worker() * STRIDE;
        start..start + ARENA_SIZE as usize
    }

    /// Keeps other workers out of the first `size` bytes of the caller's area until the result is dropped.
    fn reserve(&self, size: usize) -> impl Sized + '_ {
        match size <= STRIDE {
            true => (Some(self.overlap.read()), None),
            false => (None, Some(self.overlap.write())),
        }
    }

    /// Returns the vessel address of a list that is submitted alone.
    pub(crate) fn list_address(&self) -> u64 {
        self.in_vessel(self.arena().start)
    }

    /// Submits `list` to the thread of `slot` without waiting.
    fn submit(&self, slot: usize, list: &List, offset: usize) -> Result<(), VesselError> {
        let size = list.size();
        let bytes = list.encode(self.in_vessel(offset), self.confinement.get());
        let place = Self::slot_offset(slot);
        let address = self.in_vessel(offset).to_le_bytes();
        let written = offset + size <= self.arena().end
            && slot < self.slots
            && self.memory.write(offset, &bytes)
            && self.memory.write(place + offset_of!(Slot, list), &address);
        if !written {
            return Err(VesselError::TooLarge { size });
        }
        let length = u32::try_from(list.len()).map_err(|_| VesselError::TooLarge { size })?;
        self.word(place + offset_of!(Slot, length))
            .store(length, Ordering::Relaxed);
        let sequence = self.word(place + offset_of!(Slot, sequence));
        sequence.fetch_add(1, Ordering::Release);
        memory::wake(sequence);
        Ok(())
    }

    /// Submits a list that makes the thread exit. No other list may be running.
    pub(crate) fn submit_last(&self, slot: usize, list: &List) -> Result<(), VesselError> {
        self.submit(slot, list, self.arena().start)
    }

    /// Submits a list of at most a page that nobody waits for. It is kept in the unused slot `room`, where other lists do
    /// not overwrite it.
    pub(crate) fn submit_aside(
        &self,
        slot: usize,
        list: &List,
        room: usize,
    ) -> Result<(), VesselError> {
        match list.size() {
            size if size > PAGE as usize => Err(VesselError::TooLarge { size }),
            _ => self.submit(slot, list, Self::slot_offset(room)),
        }
    }

    /// Makes the thread of `slot` exit and waits for it. It must not be the last thread of its process.
    pub(crate) fn end(
        &self,
        slot: usize,
        vessel: BorrowedFd<'_>,
        timeout: Duration,
    ) -> Result<(), VesselError> {
        let place = Self::slot_offset(slot) + offset_of!(Slot, runs);
        let runs = self.word(place);
        runs.store(1, Ordering::Release);
        let mut list = List::new();
        let what = "set clear_child_tid";
        list.call(
            what,
            libc::SYS_set_tid_address,
            args![self.in_vessel(place)],
        );
        list.call("exit a thread", libc::SYS_exit, args![0]);
        self.submit_last(slot, &list)?;
        let mut patience = Patience::new(timeout);
        while runs.load(Ordering::Acquire) != 0 {
            memory::wait(runs, 1, TICK);
            if process::pidfd_wait(vessel, Duration::ZERO) {
                return Err(VesselError::Died);
            }
            if patience.is_over(vessel) {
                let what = list.what(1);
                return Err(VesselError::Timeout { what });
            }
        }
        Ok(())
    }

    /// Waits for the thread of `slot` and reads its results.
    fn collect(
        &self,
        slot: usize,
        list: &List,
        offset: usize,
        vessel: BorrowedFd<'_>,
        patience: &mut Patience,
    ) -> Result<CallResults, VesselError> {
        let place = Self::slot_offset(slot);
        let wanted = self
            .word(place + offset_of!(Slot, sequence))
            .load(Ordering::Relaxed);
        let done = self.word(place + offset_of!(Slot, done));
        loop {
            let now = done.load(Ordering::Acquire);
            if now == wanted {
                break;
            }
            memory::wait(done, now, TICK);
            if done.load(Ordering::Acquire) == wanted {
                break;
            }
            if process::pidfd_wait(vessel, Duration::ZERO) {
                return Err(VesselError::Died);
            }
            if patience.is_over(vessel) {
                let what = list.what(0);
                return Err(VesselError::Timeout { what });
            }
        }
        let completed = self
            .word(place + offset_of!(Slot, completed))
            .load(Ordering::Relaxed);
        let bytes = self.memory.read(offset, list.size()).unwrap_or_default();
        let (entries, data) = bytes
            .split_at_checked(list.len() * ENTRY_SIZE)
            .unwrap_or_default();
        let results = entries
            .as_chunks::<ENTRY_SIZE>()
            .0
            .iter()
            .filter_map(|entry| entry.last_chunk::<8>())
            .map(|result| i64::from_le_bytes(*result))
            .collect();
        Ok(CallResults {
            results,
            data: data.to_vec(),
            completed: completed as usize,
        })
    }

    /// Executes a list in one thread. A failed entry stops the list but is not an error.
    pub(crate) fn run_some(
        &self,
        slot: usize,
        list: &List,
        vessel: BorrowedFd<'_>,
        timeout: Duration,
    ) -> Result<CallResults, VesselError> {
        let _reserved = self.reserve(list.size());
        let offset = self.arena().start;
        self.submit(slot, list, offset)?;
        self.collect(slot, list, offset, vessel, &mut Patience::new(timeout))
    }

    /// Executes a list in one thread. Fails unless all entries complete.
    pub(crate) fn run(
        &self,
        slot: usize,
        list: &List,
        vessel: BorrowedFd<'_>,
        timeout: Duration,
    ) -> Result<CallResults, VesselError> {
        let answers = self.run_some(slot, list, vessel, timeout)?;
        finished(list, &answers)?;
        Ok(answers)
    }

    /// Executes lists in several threads, as many at once as fit into the arena. Fails unless all entries complete.
    pub fn run_all(
        &self,
        lists: &[(usize, List)],
        vessel: BorrowedFd<'_>,
        timeout: Duration,
    ) -> Result<(), VesselError> {
        let _reserved = self.reserve(
            lists
                .iter()
                .map(|(_, list)| list.size().next_multiple_of(8))
                .sum(),
        );
        let arena = self.arena();
        let mut rest = lists;
        while !rest.is_empty() {
            let mut offset = arena.start;
            let mut batch = Vec::new();
            for (slot, list) in rest {
                if !batch.is_empty() && offset + list.size() > arena.end {
                    break;
                }
                self.submit(*slot, list, offset)?;
                batch.push((*slot, list, offset));
                offset += list.size().next_multiple_of(8);
            }
            let mut patience = Patience::new(timeout);
            for (slot, list, offset) in &batch {
                let answers = self.collect(*slot, list, *offset, vessel, &mut patience)?;
                finished(list, &answers)?;
            }
            rest = rest.get(batch.len()..).unwrap_or_default();
        }
        Ok(())
    }
}

fn finished(list: &List, answers: &CallResults) -> Result<(), VesselError> {
    if answers.completed < list.len() {
        let result = answers.results.get(answers.completed).copied().unwrap_or(0);
        return Err(VesselError::call(list.what(answers.completed), result));
    }
    Ok(())
}
