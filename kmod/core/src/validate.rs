// SPDX-License-Identifier: GPL-2.0
//! Validation of the records that the module receives from a peer.
//!
//! Whatever passes can be written into a task without harm to the kernel or to other processes. At worst the process
//! itself is corrupted, which its owner could do as well. Nothing here checks whether values are *sensible*.

mod usage;

pub use usage::cpu_interval_timer;
pub use usage::cpu_timer;
pub use usage::process_usage;
pub use usage::thread_usage;
pub use usage::LONGEST_TIME;

use core::fmt;
use core::ops::RangeInclusive;
use pmig_wire::mm::Memory;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::MAX_PAGES;
use pmig_wire::pages::PAGE_MAGIC;
use pmig_wire::process::stop;
use pmig_wire::process::Process;
use pmig_wire::process::Zombie;
use pmig_wire::signal::Pending;
use pmig_wire::signal::SIGNAL_COUNT;
use pmig_wire::sysv::Ipc;
use pmig_wire::thread;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::Ended;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::RestartKind;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::Thread;
use pmig_wire::timer::is_cpu_clock;
use pmig_wire::unix::UnixPeer;
use pmig_wire::unix::OF_IN_FLIGHT;
use pmig_wire::unix::OF_PENDING;
use pmig_wire::PAGE_SIZE;

/// End of the user address space on x86-64 with 4-level page tables (`TASK_SIZE_MAX`).
pub const TASK_SIZE: u64 = 0x7fff_ffff_f000;

/// Highest PID plus one that a kernel can be configured for (`PID_MAX_LIMIT`).
pub const PID_MAX_LIMIT: u32 = 4 * 1024 * 1024;

/// Size of `struct user_regs_struct`, the register set [`thread::NOTE_PRSTATUS`].
pub const PRSTATUS_SIZE: usize = 27 * 8;

/// Size of the smallest XSAVE area in the standard format: legacy region and header.
pub const XSTATE_MINIMUM: usize = 512 + 64;

/// Size of the first version of `struct rseq`.
pub const RSEQ_MINIMUM: u32 = 32;

/// `SIGKILL`
pub const SIGKILL: u32 = 9;
/// `SIGSTOP`
pub const SIGSTOP: u32 = 19;

const ALTSTACK_MINIMUM: u64 = 2048;
const SS_ONSTACK: u32 = 1;
const SS_DISABLE: u32 = 2;
const SS_AUTODISARM: u32 = 1 << 31;

const USER_CS: u64 = 0x33;
const USER_DS: u64 = 0x2b;

/// Why a record is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// No thread of the vessel has the TID.
    UnknownThread,
    /// A TID is 0 or above what any kernel allows.
    Tid,
    /// An unknown flag is set.
    Flags,
    /// An address, or the end of a range, is outside user space.
    Address,
    /// An address is misaligned.
    Alignment,
    /// A range is empty or ends before it begins.
    Range,
    /// A range overlaps the stub.
    Stub,
    /// The scheduling policy, priority or nice value is invalid.
    Scheduling,
    /// The mask blocks `SIGKILL` or `SIGSTOP`.
    Mask,
    /// The alternate signal stack is invalid.
    AlternateStack,
    /// The rseq registration is invalid.
    Rseq,
    /// The name is not terminated.
    Name,
    /// The signal number is invalid, or the signal cannot be pending.
    Signal,
    /// The register set is unknown or has the wrong size.
    Registers,
    /// Segment selectors or bases are not those of a 64-bit program.
    Segments,
    /// An LDT or TLS segment is invalid.
    Segment,
    /// The kind of restart block is unknown.
    RestartKind,
    /// The arguments of a restart block do not fit its system call.
    RestartArguments,
    /// A usage time or counter is out of range.
    Usage,
    /// A CPU-time timer has an invalid clock or expiry.
    CpuTimer,
    /// A System V object has an invalid identifier or owner.
    SystemV,
    /// The header of a page frame is invalid.
    PageHeader,
    /// The wait status is invalid.
    Status,
    /// There is no such value of `PR_GET_DUMPABLE`.
    Dumpable,
    /// The group stop state is invalid.
    Stop,
    /// A seccomp filter is invalid or out of sequence, or there are too many.
    Filter,
    /// An AppArmor label is unnamed, out of sequence or missing, or there are too many.
    Label,
    /// The ptrace state is invalid, or the tracer differs from the stream's.
    Trace,
    /// An io_uring record is invalid.
    Ring,
    /// A TCP connection is invalid.
    Connection,
    /// A datagram is invalid.
    Datagram,
    /// An AIO record is invalid.
    Aio,
}

impl Reason {
    /// A line for the extack.
    pub const fn message(self) -> &'static str {
        match self {
            Reason::UnknownThread => "record for a thread that the vessel does not have",
            Reason::Tid => "TID out of range",
            Reason::Flags => "unknown flag",
            Reason::Address => "address outside the program's address space",
            Reason::Alignment => "address not aligned",
            Reason::Range => "empty or reversed range",
            Reason::Stub => "range overlaps the stub",
            Reason::Scheduling => "bad scheduling policy, priority or nice value",
            Reason::Mask => "mask blocks SIGKILL or SIGSTOP",
            Reason::AlternateStack => "bad alternate signal stack",
            Reason::Rseq => "bad rseq registration",
            Reason::Name => "thread name not terminated",
            Reason::Signal => "bad signal number",
            Reason::Registers => "unknown register set or wrong size",
            Reason::Segments => "segment registers are not those of a 64-bit program",
            Reason::Segment => "bad segment",
            Reason::RestartKind => "unknown kind of restart block",
            Reason::RestartArguments => "bad restart block arguments",
            Reason::Usage => "resource usage out of range",
            Reason::CpuTimer => "bad CPU-time timer",
            Reason::SystemV => "bad System V identifier or owner",
            Reason::PageHeader => "bad page header",
            Reason::Status => "bad exit status",
            Reason::Dumpable => "dumpable must be 0, 1 or 2",
            Reason::Stop => "bad group stop state",
            Reason::Filter => "bad seccomp filter",
            Reason::Label => "bad AppArmor label",
            Reason::Trace => "bad ptrace state",
            Reason::Ring => "bad io_uring",
            Reason::Connection => "bad TCP connection",
            Reason::Datagram => "bad datagram",
            Reason::Aio => "bad AIO context",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.message())
    }
}

impl core::error::Error for Reason {}

fn ensure(condition: bool, reason: Reason) -> Result<(), Reason> {
    if condition {
        Ok(())
    } else {
        Err(reason)
    }
}

/// A half-open address range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Span {
    /// First address.
    pub start: u64,
    /// End address, exclusive.
    pub end: u64,
}

impl Span {
    /// A range of whole pages inside the program's address space.
    pub fn pages(start: u64, end: u64) -> Result<Self, Reason> {
        ensure(
            start % PAGE_SIZE == 0 && end % PAGE_SIZE == 0,
            Reason::Alignment,
        )?;
        ensure(start < end, Reason::Range)?;
        ensure(end <= TASK_SIZE, Reason::Address)?;
        Ok(Self { start, end })
    }

    /// `length` bytes from `start`, inside the program's address space. The range may be empty.
    fn bytes(start: u64, length: u64) -> Result<Self, Reason> {
        let end = start.checked_add(length).ok_or(Reason::Address)?;
        ensure(end <= TASK_SIZE, Reason::Address)?;
        Ok(Self { start, end })
    }

    /// Returns whether the two ranges overlap.
    pub const fn touches(self, other: Span) -> bool {
        self.start < other.end && other.start < self.end
    }
}

/// Checks a TID and that the vessel has such a thread.
pub fn tid(tid: u32, known: impl Fn(u32) -> bool) -> Result<(), Reason> {
    ensure(tid != 0 && tid < PID_MAX_LIMIT, Reason::Tid)?;
    ensure(known(tid), Reason::UnknownThread)
}

/// Checks the addresses of a stub.
pub fn stub(start: u64, end: u64) -> Result<Span, Reason> {
    Span::pages(start, end)
}

/// Checks a range of pages to send.
pub fn page_range(range: &PageRange) -> Result<Span, Reason> {
    Span::pages(range.start.get(), range.end.get())
}

/// Checks and returns `mmap_base`.
pub fn map_base(memory: &Memory) -> Result<usize, Reason> {
    let base = memory.map_base.get();
    ensure(base % PAGE_SIZE == 0, Reason::Alignment)?;
    ensure(base <= TASK_SIZE, Reason::Address)?;
    usize::try_from(base).map_err(|_| Reason::Address)
}

/// Checks and returns the wait status of a zombie.
pub fn end_status(zombie: &Zombie) -> Result<u32, Reason> {
    status(zombie.status.get())
}

/// Checks and returns the wait status of an exited thread-group leader.
pub fn ended(record: &Ended, known: impl Fn(u32) -> bool) -> Result<u32, Reason> {
    tid(record.tid.get(), known)?;
    status(record.status.get())
}

/// Checks a wait status: an exit code, or a signal and the core dump flag.
fn status(status: u32) -> Result<u32, Reason> {
    let (code, signal) = (status >> 8, status & 0x7f);
    let is_exit = code <= 0xff && status & 0xff == 0;
    let is_signal = code == 0 && (1..=SIGNAL_COUNT).contains(&signal);
    ensure(is_exit || is_signal, Reason::Status)?;
    Ok(status)
}

/// Checks and returns the `PR_GET_DUMPABLE` value.
pub fn dumpable(process: &Process) -> Result<u32, Reason> {
    ensure(process.dumpable <= 2, Reason::Dumpable)?;
    Ok(process.dumpable.into())
}

/// Checks and returns the group stop state.
pub fn job_stop(process: &Process) -> Result<u32, Reason> {
    // SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU.
    const SIGNALS: RangeInclusive<u32> = 19..=22;
    let how = process.stop.get();
    let is_valid = match how & !stop::SIGNAL {
        0 => how == 0 || SIGNALS.contains(&how),
        stop::SEEN | stop::COMING => SIGNALS.contains(&(how & stop::SIGNAL)),
        stop::CONTINUED => how == stop::CONTINUED,
        _ => false,
    };
    ensure(is_valid, Reason::Stop)?;
    Ok(how)
}

/// Checks the header of a page frame from a peer. `None` is the end of the stream.
pub fn page_header(header: &PageHeader, stub: Span) -> Result<Option<Span>, Reason> {
    let pages = header.pages.get();
    ensure(
        header.magic.get() == PAGE_MAGIC && pages <= MAX_PAGES,
        Reason::PageHeader,
    )?;
    if pages == 0 {
        return Ok(None);
    }
    let start = header.address.get();
    let length = u64::from(pages).saturating_mul(PAGE_SIZE);
    let end = start.checked_add(length).ok_or(Reason::Address)?;
    let span = Span::pages(start, end)?;
    ensure(!span.touches(stub), Reason::Stub)?;
    Ok(Some(span))
}

const SCHED_NORMAL: u32 = 0;
const SCHED_FIFO: u32 = 1;
const SCHED_RR: u32 = 2;
const SCHED_BATCH: u32 = 3;
const SCHED_IDLE: u32 = 5;
/// The policy of threads that have a [`Deadline`].
pub const SCHED_DEADLINE: u32 = 6;

/// Returns whether this scheduling policy can be restored.
pub const fn policy_is_known(policy: u32) -> bool {
    matches!(
        policy,
        SCHED_NORMAL | SCHED_FIFO | SCHED_RR | SCHED_BATCH | SCHED_IDLE | SCHED_DEADLINE
    )
}

/// Checks the record of a thread.
pub fn thread(record: &Thread, known: impl Fn(u32) -> bool) -> Result<(), Reason> {
    tid(record.tid.get(), known)?;
    let flags = thread::RESTORE_MASK
        | thread::RESET_ON_FORK
        | thread::NO_NEW_PRIVS
        | thread::PINNED
        | thread::THREAD_KEYRING
        | thread::PROCESS_KEYRING
        | thread::NO_TSC
        | thread::NO_CPUID
        | thread::speculation::ALL;
    ensure(record.flags.get() & !flags == 0, Reason::Flags)?;
    scheduling(record)?;
    mask(record.blocked.get())?;
    mask(record.saved_mask.get())?;
    alternate_stack(record)?;
    ensure(
        record.parent_death_signal.get() <= SIGNAL_COUNT,
        Reason::Signal,
    )?;
    // The kernel accesses these only with checks, but never stores an address outside user space.
    Span::bytes(record.robust_list.get(), 24)?;
    Span::bytes(record.clear_child_tid.get(), 4)?;
    rseq(record)?;
    ensure(record.comm.last() == Some(&0), Reason::Name)
}

fn scheduling(record: &Thread) -> Result<(), Reason> {
    let policy = record.policy.get();
    ensure(policy_is_known(policy), Reason::Scheduling)?;
    ensure((-20..=19).contains(&record.nice.get()), Reason::Scheduling)?;
    let priorities = match policy {
        SCHED_FIFO | SCHED_RR => 1..=99,
        _ => 0..=0,
    };
    ensure(
        priorities.contains(&record.priority.get()),
        Reason::Scheduling,
    )
}

/// Checks syscall user dispatch. The kernel reads the selector without validating its address again.
pub fn dispatch(record: &SyscallDispatch, known: impl Fn(u32) -> bool) -> Result<(), Reason> {
    tid(record.tid.get(), known)?;
    Span::bytes(record.selector.get(), 1).map(|_| ())
}

/// Checks `SCHED_DEADLINE` parameters (`__checkparam_dl()`, kernel/sched/deadline.c).
pub fn deadline(record: &Deadline) -> Result<(), Reason> {
    const MIN_RUNTIME: u64 = 1 << 10;
    let (runtime, deadline) = (record.runtime.get(), record.deadline.get());
    let period = match record.period.get() {
        0 => deadline,
        period => period,
    };
    let known = thread::DEADLINE_RECLAIM | thread::DEADLINE_OVERRUN;
    ensure(record.flags.get() & !known == 0, Reason::Flags)?;
    ensure(
        MIN_RUNTIME <= runtime
            && runtime <= deadline
            && deadline <= period
            && period <= LONGEST_TIME,
        Reason::Scheduling,
    )
}

fn mask(mask: u64) -> Result<(), Reason> {
    let unblockable = (1 << (SIGKILL - 1)) | (1 << (SIGSTOP - 1));
    ensure(mask & unblockable == 0, Reason::Mask)
}

fn alternate_stack(record: &Thread) -> Result<(), Reason> {
    let flags = record.altstack_flags.get();
    let mode = flags & !SS_AUTODISARM;
    let size = record.altstack_size.get();
    ensure(
        matches!(mode, 0 | SS_ONSTACK | SS_DISABLE),
        Reason::AlternateStack,
    )?;
    ensure(
        size == 0 || (mode != SS_DISABLE && size >= ALTSTACK_MINIMUM),
        Reason::AlternateStack,
    )?;
    Span::bytes(record.altstack_start.get(), size)
        .map(|_| ())
        .map_err(|_| Reason::AlternateStack)
}

fn rseq(record: &Thread) -> Result<(), Reason> {
    let start = record.rseq_start.get();
    let length = record.rseq_length.get();
    let version = record.rseq_version.get();
    if start == 0 {
        return ensure(length == 0 && version == 0, Reason::Rseq);
    }
    ensure(
        (RSEQ_MINIMUM..=PAGE_SIZE as u32).contains(&length),
        Reason::Rseq,
    )?;
    // `rseq_event::has_rseq` is one byte; 0 is no registration.
    ensure((1..=0xff).contains(&version), Reason::Rseq)?;
    ensure(start & u64::from(RSEQ_MINIMUM - 1) == 0, Reason::Rseq)?;
    Span::bytes(start, length.into())
        .map(|_| ())
        .map_err(|_| Reason::Rseq)
}

/// Checks a register set; `tail` is its bytes.
///
/// Flags and bases are filtered again by the kernel's own regset code.
pub fn registers(
    record: &Registers,
    tail: &[u8],
    known: impl Fn(u32) -> bool,
) -> Result<(), Reason> {
    tid(record.tid.get(), known)?;
    match record.note.get() {
        thread::NOTE_PRSTATUS => {
            ensure(tail.len() == PRSTATUS_SIZE, Reason::Registers)?;
            general_registers(tail)
        }
        thread::NOTE_XSTATE => ensure(
            tail.len() >= XSTATE_MINIMUM && tail.len() % 8 == 0,
            Reason::Registers,
        ),
        _ => Err(Reason::Registers),
    }
}

/// Positions in `struct user_regs_struct` (arch/x86/include/asm/user_64.h), in words of 8 bytes.
mod position {
    pub(super) const RIP: usize = 16;
    pub(super) const CS: usize = 17;
    pub(super) const RSP: usize = 19;
    pub(super) const SS: usize = 20;
    pub(super) const FS_BASE: usize = 21;
    pub(super) const GS_BASE: usize = 22;
}

fn general_registers(bytes: &[u8]) -> Result<(), Reason> {
    let word = |position: usize| {
        let start = position.saturating_mul(8);
        bytes
            .get(start..start.saturating_add(8))
            .and_then(|bytes| bytes.try_into().ok())
            .map(u64::from_le_bytes)
            .ok_or(Reason::Registers)
    };
    ensure(
        word(position::CS)? == USER_CS && word(position::SS)? == USER_DS,
        Reason::Segments,
    )?;
    for base in [position::FS_BASE, position::GS_BASE] {
        ensure(word(base)? < TASK_SIZE, Reason::Segments)?;
    }
    // The stack pointer may hold anything, because it is only used in user mode. The instruction pointer must be
    // canonical: returning to a non-canonical address takes a slow, special path on x86.
    let _ = word(position::RSP)?;
    ensure(word(position::RIP)? <= TASK_SIZE, Reason::Address)
}

const CLOCKS: [u32; 4] = [0, 1, 7, 11];
const TIMESPEC_NONE: u32 = 0;
const TIMESPEC_NATIVE: u32 = 1;

const FUTEX_SIZE_MASK: u32 = 0x0003;
const FUTEX_SIZE_32: u32 = 0x0002;
const FUTEX_SHARED: u32 = 0x0010;
const FUTEX_CLOCK_REALTIME: u32 = 0x0020;
const FUTEX_HAS_TIMEOUT: u32 = 0x0040;

/// Checks a restart block. `entries` is the limit on `poll(2)` entries (`RLIMIT_NOFILE`).
pub fn restart(
    record: &Restart,
    entries: u32,
    known: impl Fn(u32) -> bool,
) -> Result<RestartKind, Reason> {
    tid(record.tid.get(), known)?;
    let kind = RestartKind::from_wire(record.kind.get()).ok_or(Reason::RestartKind)?;
    let selector = record.selector.get();
    let argument = record.argument.get();
    let address = record.address.get();
    let good = match kind {
        RestartKind::None => true,
        RestartKind::Nanosleep => {
            CLOCKS.contains(&selector)
                && match argument {
                    TIMESPEC_NONE => true,
                    TIMESPEC_NATIVE => Span::bytes(address, 16).is_ok(),
                    _ => false,
                }
        }
        RestartKind::CpuSleep => {
            is_cpu_clock(selector)
                && record.expires.get() >= 0
                && match argument {
                    TIMESPEC_NONE => true,
                    TIMESPEC_NATIVE => Span::bytes(address, 16).is_ok(),
                    _ => false,
                }
        }
        RestartKind::Futex => {
            let optional = FUTEX_SHARED | FUTEX_CLOCK_REALTIME | FUTEX_HAS_TIMEOUT;
            selector & FUTEX_SIZE_MASK == FUTEX_SIZE_32
                && selector & !(FUTEX_SIZE_MASK | optional) == 0
                && record.bitset.get() != 0
                && address % 4 == 0
                && Span::bytes(address, 4).is_ok()
                && Span::bytes(record.address2.get(), 4).is_ok()
        }
        RestartKind::Poll => {
            selector <= 1
                && argument <= entries
                && Span::bytes(address, u64::from(argument).saturating_mul(8)).is_ok()
        }
    };
    ensure(good, Reason::RestartArguments)?;
    Ok(kind)
}

/// Checks an `SO_PEERCRED` record.
pub fn unix_peer(record: &UnixPeer) -> Result<(), Reason> {
    let other = record.other.get();
    let is_index = (other & OF_PENDING != 0) != (other & OF_IN_FLIGHT != 0);
    ensure(other <= 1 || is_index, Reason::Flags)?;
    ensure(record.pid.get() < PID_MAX_LIMIT, Reason::Tid)
}

/// Checks the common fields of a System V object. Returns its identifier.
pub fn ipc(record: &Ipc) -> Result<i32, Reason> {
    let owners = [
        record.uid,
        record.gid,
        record.creator_uid,
        record.creator_gid,
    ];
    let is_owned = owners.iter().all(|owner| owner.get() != u32::MAX);
    ensure(is_owned, Reason::SystemV)?;
    i32::try_from(record.id.get()).map_err(|_| Reason::SystemV)
}

/// Checks a pending signal and returns its number. Any `si_code` is accepted, because a program may send itself any
/// (`do_rt_sigqueueinfo()`, kernel/signal.c).
pub fn pending(record: &Pending, known: impl Fn(u32) -> bool) -> Result<u32, Reason> {
    if record.tid.get() != 0 {
        tid(record.tid.get(), known)?;
    }
    let signal = field(&record.siginfo, 0)?;
    let signal = u32::try_from(signal).map_err(|_| Reason::Signal)?;
    ensure((1..=SIGNAL_COUNT).contains(&signal), Reason::Signal)?;
    ensure(signal != SIGKILL, Reason::Signal)?;
    Ok(signal)
}

fn field(siginfo: &[u8], offset: usize) -> Result<i32, Reason> {
    siginfo
        .get(offset..offset.saturating_add(4))
        .and_then(|bytes| bytes.try_into().ok())
        .map(i32::from_le_bytes)
        .ok_or(Reason::Signal)
}
