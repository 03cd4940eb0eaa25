// SPDX-License-Identifier: GPL-2.0
//! Which records from a peer the module accepts, and which it rejects.

use pmig_core::validate;
use pmig_core::validate::Reason;
use pmig_core::validate::Span;
use pmig_core::validate::TASK_SIZE;
use pmig_wire::mm::Memory;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::PageRange;
use pmig_wire::pages::PAGE_MAGIC;
use pmig_wire::process::stop;
use pmig_wire::process::Process;
use pmig_wire::process::Zombie;
use pmig_wire::signal::Pending;
use pmig_wire::thread;
use pmig_wire::thread::Deadline;
use pmig_wire::thread::Ended;
use pmig_wire::thread::Registers;
use pmig_wire::thread::Restart;
use pmig_wire::thread::RestartKind;
use pmig_wire::thread::SyscallDispatch;
use pmig_wire::thread::Thread;
use pmig_wire::timer::IntervalTimer;
use pmig_wire::timer::PosixTimer;
use pmig_wire::usage::ProcessUsage;
use pmig_wire::usage::ThreadUsage;
use proptest::prelude::*;
use zerocopy::FromBytes;
use zerocopy::FromZeros;

const TID: u32 = 100;

fn known(tid: u32) -> bool {
    tid == TID
}

fn good_thread() -> Thread {
    let mut thread = Thread::new_zeroed();
    thread.tid.set(TID);
    thread.altstack_flags.set(2);
    thread.rseq_start.set(0x7fff_0000_0020);
    thread.rseq_length.set(32);
    thread.rseq_version.set(1);
    thread.comm = *b"python3\0\0\0\0\0\0\0\0\0";
    thread
}

fn with(change: impl FnOnce(&mut Thread)) -> Result<(), Reason> {
    let mut thread = good_thread();
    change(&mut thread);
    validate::thread(&thread, known)
}

#[test]
fn sched_deadline_parameters_are_feasible() {
    let check = |runtime: u64, deadline: u64, period: u64, flags: u32| {
        let mut one = Deadline::new_zeroed();
        one.runtime.set(runtime);
        one.deadline.set(deadline);
        one.period.set(period);
        one.flags.set(flags);
        validate::deadline(&one)
    };
    for (deadline, period) in [(5000, 5000), (5000, 0), (7000, 9000)] {
        assert_eq!(check(5000, deadline, period, 3), Ok(()));
    }
    for (runtime, deadline, period) in [
        (0, 0, 0),
        (1000, 5000, 5000),
        (5001, 5000, 9000),
        (5000, 9000, 7000),
        (5000, 9000, u64::MAX),
    ] {
        let found = check(runtime, deadline, period, 0);
        assert_eq!(found, Err(Reason::Scheduling));
    }
    assert_eq!(check(5000, 5000, 0, 4), Err(Reason::Flags));
}

#[test]
fn a_thread_exits_by_a_code_or_a_signal() {
    let check = |tid: u32, status: u32| {
        let (tid, status) = (tid.into(), status.into());
        validate::ended(&Ended { tid, status }, |tid| tid == 7)
    };
    for status in [0, 0x300, 0xff00, 31] {
        assert_eq!(check(7, status), Ok(status));
    }
    for status in [0x301, 0x1_0000, 0x41] {
        assert_eq!(check(7, status), Err(Reason::Status));
    }
    assert_eq!(check(8, 0), Err(Reason::UnknownThread));
}

#[test]
fn the_syscall_dispatch_selector_is_in_user_memory() {
    let check = |tid: u32, selector: u64| {
        let mut one = SyscallDispatch::new_zeroed();
        one.tid.set(tid);
        one.start.set(u64::MAX);
        one.length.set(u64::MAX);
        one.selector.set(selector);
        validate::dispatch(&one, known)
    };
    assert_eq!(check(TID, 0), Ok(()));
    assert_eq!(check(TID, TASK_SIZE - 1), Ok(()));
    assert_eq!(check(TID, TASK_SIZE), Err(Reason::Address));
    assert_eq!(check(TID, u64::MAX), Err(Reason::Address));
    assert_eq!(check(8, 0), Err(Reason::UnknownThread));
}

#[test]
fn a_thread_is_taken_only_if_all_of_it_is_good() {
    assert_eq!(with(|_| {}), Ok(()));
    assert_eq!(with(|thread| thread.tid.set(0)), Err(Reason::Tid));
    assert_eq!(with(|thread| thread.tid.set(u32::MAX)), Err(Reason::Tid));
    assert_eq!(
        with(|thread| thread.tid.set(101)),
        Err(Reason::UnknownThread)
    );
    assert_eq!(with(|thread| thread.flags.set(1 << 14)), Err(Reason::Flags));
    assert_eq!(with(|thread| thread.policy.set(7)), Err(Reason::Scheduling));
    assert_eq!(with(|thread| thread.nice.set(20)), Err(Reason::Scheduling));
    assert_eq!(with(|thread| thread.nice.set(-21)), Err(Reason::Scheduling));
    assert_eq!(
        with(|thread| thread.priority.set(1)),
        Err(Reason::Scheduling)
    );
    assert_eq!(with(|thread| thread.policy.set(1)), Err(Reason::Scheduling));
    assert_eq!(with(|thread| thread.blocked.set(1 << 8)), Err(Reason::Mask));
    assert_eq!(
        with(|thread| thread.saved_mask.set(1 << 18)),
        Err(Reason::Mask)
    );
    assert_eq!(
        with(|thread| thread.blocked.set(!((1 << 8) | (1 << 18)))),
        Ok(())
    );
    assert_eq!(
        with(|thread| thread.parent_death_signal.set(65)),
        Err(Reason::Signal)
    );
    assert_eq!(
        with(|thread| thread.robust_list.set(TASK_SIZE - 8)),
        Err(Reason::Address)
    );
    assert_eq!(
        with(|thread| thread.clear_child_tid.set(u64::MAX)),
        Err(Reason::Address)
    );
    assert_eq!(with(|thread| thread.comm = [b'x'; 16]), Err(Reason::Name));
}

#[test]
fn real_time_threads_need_a_priority() {
    for policy in [1, 2] {
        for (priority, good) in [(0, false), (1, true), (99, true), (100, false)] {
            let outcome = with(|thread| {
                thread.policy.set(policy);
                thread.priority.set(priority);
            });
            assert_eq!(outcome.is_ok(), good, "{policy} {priority}");
        }
    }
}

#[test]
fn an_alternate_stack_is_in_the_address_space_and_large_enough() {
    let stack = |start: u64, size: u64, flags: u32| {
        with(|thread| {
            thread.altstack_start.set(start);
            thread.altstack_size.set(size);
            thread.altstack_flags.set(flags);
        })
    };
    assert_eq!(stack(0x1000, 8192, 0), Ok(()));
    assert_eq!(stack(0x1000, 8192, 1 << 31), Ok(()));
    assert_eq!(stack(0, 0, 2), Ok(()));
    for (start, size, flags) in [
        (0x1000, 2047, 0),
        (0x1000, 8192, 2),
        (0x1000, 8192, 4),
        (TASK_SIZE - 4096, 8192, 0),
        (u64::MAX, 8192, 0),
        (0x1000, u64::MAX, 0),
    ] {
        assert_eq!(
            stack(start, size, flags),
            Err(Reason::AlternateStack),
            "{start:x} {size} {flags}"
        );
    }
}

#[test]
fn an_rseq_area_is_aligned_and_of_a_known_length() {
    let rseq = |start: u64, length: u32, version: u32| {
        with(|thread| {
            thread.rseq_start.set(start);
            thread.rseq_length.set(length);
            thread.rseq_version.set(version);
        })
    };
    assert_eq!(rseq(0, 0, 0), Ok(()));
    assert_eq!(rseq(0x1000, 36, 2), Ok(()));
    for (start, length, version) in [
        (0, 32, 0),
        (0, 0, 1),
        (0x1000, 31, 1),
        (0x1000, 4097, 1),
        (0x1010, 32, 1),
        (0x1000, 32, 0),
        (0x1000, 32, 256),
        (TASK_SIZE, 32, 1),
        (u64::MAX - 31, 32, 1),
    ] {
        assert_eq!(
            rseq(start, length, version),
            Err(Reason::Rseq),
            "{start:x} {length} {version}"
        );
    }
}

fn general_registers(change: impl FnOnce(&mut [u64; 27])) -> Vec<u8> {
    let mut words = [0; 27];
    words[16] = 0x40_1000;
    words[17] = 0x33;
    words[20] = 0x2b;
    change(&mut words);
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn registers(note: u32, tail: &[u8]) -> Result<(), Reason> {
    let record = Registers {
        tid: TID.into(),
        note: note.into(),
    };
    validate::registers(&record, tail, known)
}

#[test]
fn general_registers_are_those_of_a_64_bit_program() {
    let general =
        |change: fn(&mut [u64; 27])| registers(thread::NOTE_PRSTATUS, &general_registers(change));
    assert_eq!(general(|_| {}), Ok(()));
    assert_eq!(general(|words| words[15] = u64::MAX), Ok(()), "orig_ax");
    assert_eq!(
        general(|words| words[19] = u64::MAX),
        Ok(()),
        "a wild stack pointer is the program's own affair"
    );
    assert_eq!(
        general(|words| words[17] = 0x23),
        Err(Reason::Segments),
        "32-bit code"
    );
    assert_eq!(
        general(|words| words[17] = 0x10),
        Err(Reason::Segments),
        "the kernel's code"
    );
    assert_eq!(general(|words| words[20] = 0), Err(Reason::Segments));
    assert_eq!(
        general(|words| words[21] = TASK_SIZE),
        Err(Reason::Segments)
    );
    assert_eq!(general(|words| words[22] = u64::MAX), Err(Reason::Segments));
    assert_eq!(general(|words| words[16] = 1 << 47), Err(Reason::Address));
}

#[test]
fn register_sets_have_their_sizes() {
    let good = general_registers(|_| {});
    assert_eq!(
        registers(thread::NOTE_PRSTATUS, &good[8..]),
        Err(Reason::Registers)
    );
    assert_eq!(registers(thread::NOTE_XSTATE, &[0; 832]), Ok(()));
    assert_eq!(
        registers(thread::NOTE_XSTATE, &[0; 575]),
        Err(Reason::Registers)
    );
    assert_eq!(
        registers(thread::NOTE_XSTATE, &[0; 833]),
        Err(Reason::Registers)
    );
    assert_eq!(registers(2, &[0; 832]), Err(Reason::Registers));
    let stranger = Registers {
        tid: 7.into(),
        note: thread::NOTE_PRSTATUS.into(),
    };
    assert_eq!(
        validate::registers(&stranger, &good, known),
        Err(Reason::UnknownThread)
    );
}

fn restart(kind: u32, change: impl FnOnce(&mut Restart)) -> Result<RestartKind, Reason> {
    let mut record = Restart::new_zeroed();
    record.tid.set(TID);
    record.kind.set(kind);
    change(&mut record);
    validate::restart(&record, 1024, known)
}

#[test]
fn restarts_have_the_arguments_of_their_calls() {
    assert_eq!(restart(1, |_| {}), Ok(RestartKind::None));
    assert_eq!(
        restart(2, |record| record.selector.set(1)),
        Ok(RestartKind::Nanosleep)
    );
    let futex = |record: &mut Restart| {
        record.selector.set(0x42);
        record.bitset.set(u32::MAX);
        record.address.set(0x1000);
    };
    assert_eq!(restart(3, futex), Ok(RestartKind::Futex));
    assert_eq!(
        restart(4, |record| record.argument.set(1024)),
        Ok(RestartKind::Poll)
    );
    for kind in [0, 6, u32::MAX] {
        assert_eq!(restart(kind, |_| {}), Err(Reason::RestartKind));
    }
    let wrong = Err(Reason::RestartArguments);
    assert_eq!(
        restart(2, |record| record.selector.set(3)),
        wrong,
        "a clock that nobody sleeps on"
    );
    assert_eq!(
        restart(2, |record| record.argument.set(2)),
        wrong,
        "a 32-bit timespec"
    );
    let beyond = |record: &mut Restart| {
        record.argument.set(1);
        record.address.set(TASK_SIZE);
    };
    assert_eq!(restart(2, beyond), wrong);
    for change in [
        (|record| record.selector.set(0x43)) as fn(&mut Restart),
        |record| record.selector.set(0x0c42),
        |record| record.bitset.set(0),
        |record| record.address.set(0x1001),
        |record| record.address.set(TASK_SIZE),
        |record| record.address2.set(TASK_SIZE),
    ] {
        let outcome = restart(3, |record| {
            futex(record);
            change(record);
        });
        assert_eq!(outcome, wrong);
    }
    assert_eq!(restart(4, |record| record.argument.set(1025)), wrong);
    assert_eq!(restart(4, |record| record.selector.set(2)), wrong);
}

#[test]
fn sleeps_of_cpu_time_have_a_clock_of_cpu_time() {
    let sleep = |clock: i32, expires: i64| {
        restart(5, |record| {
            record.selector.set(clock as u32);
            record.expires.set(expires);
        })
    };
    for clock in [-6, -2, -9874] {
        assert_eq!(sleep(clock, 1), Ok(RestartKind::CpuSleep));
    }
    let wrong = Err(Reason::RestartArguments);
    for clock in [0, 1, 2, 3, -5] {
        assert_eq!(sleep(clock, 1), wrong);
    }
    assert_eq!(sleep(-6, -1), wrong);
}

fn thread_usage(change: impl FnOnce(&mut ThreadUsage)) -> Result<(), Reason> {
    let mut record = ThreadUsage::new_zeroed();
    record.tid.set(TID);
    change(&mut record);
    validate::thread_usage(&record, known)
}

#[test]
fn resource_usage_is_plausible() {
    const LONGEST: u64 = validate::LONGEST_TIME;
    assert_eq!(thread_usage(|_| {}), Ok(()));
    assert_eq!(
        thread_usage(|record| record.tid.set(7)),
        Err(Reason::UnknownThread)
    );
    let most = |record: &mut ThreadUsage| record.usage.user_time.set(LONGEST);
    assert_eq!(thread_usage(most), Ok(()));
    for change in [
        (|record| record.usage.user_time.set(LONGEST + 1)) as fn(&mut ThreadUsage),
        |record| record.usage.system_time.set(u64::MAX),
        |record| record.usage.run_time.set(u64::MAX),
        |record| record.usage.guest_time.set(u64::MAX),
        |record| record.usage.voluntary_switches.set(u64::MAX),
        |record| record.usage.major_faults.set(u64::MAX),
        |record| record.told.user_time.set(u64::MAX),
        |record| record.io.read.set(u64::MAX),
        |record| record.io.cancelled.set(u64::MAX),
        |record| record.start.set(-1),
        |record| record.start_boottime.set(-1),
        |record| record.start.set(i64::MAX),
        |record| record.runs.set(u64::MAX),
        |record| record.run_delay.set(u64::MAX),
    ] {
        assert_eq!(thread_usage(change), Err(Reason::Usage));
    }
    let process = |change: fn(&mut ProcessUsage)| {
        let mut record = ProcessUsage::new_zeroed();
        change(&mut record);
        validate::process_usage(&record)
    };
    assert_eq!(process(|_| {}), Ok(()));
    for change in [
        (|record| record.ended.system_time.set(u64::MAX)) as fn(&mut ProcessUsage),
        |record| record.children.user_time.set(u64::MAX),
        |record| record.children.blocks_out.set(u64::MAX),
        |record| record.told.system_time.set(u64::MAX),
        |record| record.io.written.set(u64::MAX),
        |record| record.peak_before.set(1 << 53),
        |record| record.peak_resident.set(u64::MAX),
        |record| record.peak_mapped.set(u64::MAX),
        |record| record.peak_of_children.set(u64::MAX),
    ] {
        assert_eq!(process(change), Err(Reason::Usage));
    }
}

#[test]
fn timers_of_cpu_time_have_such_a_clock_and_a_time() {
    let posix = |clock: i32, tid: u32, expires: i64, flags: u32| {
        let mut record = PosixTimer::new_zeroed();
        record.clock.set(clock as u32);
        record.clock_tid.set(tid);
        record.expires.set(expires);
        record.flags.set(flags);
        validate::cpu_timer(&record)
    };
    assert_eq!(posix(-6, 0, 0, 0), Ok(()));
    assert_eq!(posix(-2, TID, i64::MAX, 1), Ok(()));
    for bad in [
        posix(1, 0, 0, 0),
        posix(-5, 0, 0, 0),
        posix(-6, TID, 0, 0),
        posix(-2, 0, 0, 0),
        posix(-6, 0, -1, 0),
        posix(-6, 0, 0, 2),
    ] {
        assert_eq!(bad, Err(Reason::CpuTimer));
    }
    let interval = |which: u32, expires: i64| {
        let mut record = IntervalTimer::new_zeroed();
        record.which.set(which);
        record.expires.set(expires);
        validate::cpu_interval_timer(&record)
    };
    assert_eq!(interval(1, 5), Ok(5));
    assert_eq!(interval(2, 5), Ok(5));
    for bad in [
        interval(0, 5),
        interval(3, 5),
        interval(1, 0),
        interval(2, -1),
    ] {
        assert_eq!(bad, Err(Reason::CpuTimer));
    }
}

fn pending(tid: u32, signal: i32, code: i32) -> Result<u32, Reason> {
    let mut record = Pending::new_zeroed();
    record.tid.set(tid);
    record.siginfo[..4].copy_from_slice(&signal.to_le_bytes());
    record.siginfo[8..12].copy_from_slice(&code.to_le_bytes());
    validate::pending(&record, known)
}

#[test]
fn pending_signals_can_be_queued() {
    assert_eq!(pending(0, 10, 0), Ok(10));
    assert_eq!(pending(TID, 64, -1), Ok(64));
    assert_eq!(pending(0, 17, 6), Ok(17), "a child");
    assert_eq!(pending(0, 11, 0x80), Ok(11), "from the kernel");
    assert_eq!(pending(0, 39, 1), Ok(39), "from an open file");
    assert_eq!(pending(0, 10, -2), Ok(10), "as if from a timer");
    assert_eq!(pending(0, 19, 0), Ok(19), "SIGSTOP can wait");
    assert_eq!(pending(7, 10, 0), Err(Reason::UnknownThread));
    for signal in [0, -1, 65, i32::MIN, 9] {
        assert_eq!(pending(0, signal, 0), Err(Reason::Signal), "{signal}");
    }
}

const STUB: Span = Span {
    start: 0x10000,
    end: 0x12000,
};

fn header(pages: u32, address: u64) -> Result<Option<Span>, Reason> {
    let header = PageHeader {
        magic: PAGE_MAGIC.into(),
        pages: pages.into(),
        address: address.into(),
    };
    validate::page_header(&header, STUB)
}

#[test]
fn frames_of_pages_stay_in_the_address_space_and_off_the_stub() {
    assert_eq!(header(0, 1), Ok(None));
    assert_eq!(
        header(1, 0xf000),
        Ok(Some(Span {
            start: 0xf000,
            end: 0x10000
        }))
    );
    assert_eq!(
        header(1, 0x12000),
        Ok(Some(Span {
            start: 0x12000,
            end: 0x13000
        }))
    );
    assert_eq!(
        header(1, TASK_SIZE - 4096).map(|span| span.is_some()),
        Ok(true)
    );
    assert_eq!(header(2, 0xf000), Err(Reason::Stub));
    assert_eq!(header(1, 0x11000), Err(Reason::Stub));
    assert_eq!(header(256, 0), Err(Reason::Stub), "around the stub");
    assert_eq!(header(1, 0xf001), Err(Reason::Alignment));
    assert_eq!(header(1, TASK_SIZE), Err(Reason::Address));
    assert_eq!(header(256, u64::MAX - 4095), Err(Reason::Address));
    assert_eq!(header(257, 0), Err(Reason::PageHeader));
    let wrong = PageHeader {
        magic: 0.into(),
        pages: 0.into(),
        address: 0.into(),
    };
    assert_eq!(validate::page_header(&wrong, STUB), Err(Reason::PageHeader));
}

proptest! {
    #[test]
    fn good_ranges_are_whole_pages_below_the_end(start: u64, end: u64) {
        let range = PageRange { start: start.into(), end: end.into() };
        let good = start % 4096 == 0 && end % 4096 == 0 && start < end && end <= TASK_SIZE;
        prop_assert_eq!(validate::page_range(&range).is_ok(), good);
        let aligned = PageRange { start: (start & 0x7fff_ffff_f000).into(), end: (end & 0x7fff_ffff_f000).into() };
        let good = aligned.start < aligned.end && aligned.end.get() <= TASK_SIZE;
        prop_assert_eq!(validate::page_range(&aligned).is_ok(), good);
    }

    #[test]
    fn spans_touch_if_they_have_an_address_in_common(a in 0u64..20, b in 0u64..20, c in 0u64..20, d in 0u64..20) {
        let (one, two) = (Span { start: a, end: b }, Span { start: c, end: d });
        let common = (0..20).any(|address| (a..b).contains(&address) && (c..d).contains(&address));
        if a < b && c < d {
            prop_assert_eq!(one.touches(two), common);
            prop_assert_eq!(two.touches(one), common);
        }
    }

    #[test]
    fn any_frame_that_is_taken_is_harmless(pages: u32, address: u64) {
        if let Ok(Some(span)) = header(pages % 300, address & !0xfff) {
            prop_assert!(span.end <= TASK_SIZE && span.start < span.end && !span.touches(STUB));
        }
    }

    #[test]
    fn any_thread_that_is_taken_has_its_addresses_inside(bytes in proptest::array::uniform32(any::<u8>())) {
        let whole: Vec<u8> = bytes.iter().copied().cycle().take(size_of::<Thread>()).collect();
        let mut thread = Thread::read_from_bytes(&whole).expect("the size of a thread");
        thread.tid.set(TID);
        if validate::thread(&thread, known).is_ok() {
            prop_assert!(thread.robust_list < TASK_SIZE);
            prop_assert!(thread.rseq_start < TASK_SIZE);
        }
    }

    #[test]
    fn any_registers_are_judged(note: u32, bytes in proptest::collection::vec(any::<u8>(), 0..900)) {
        let _ = registers(note % 0x300, &bytes);
    }
}

#[test]
fn wait_statuses_are_exits_or_signals() {
    let end = |status: u32| {
        let mut zombie = Zombie::new_zeroed();
        zombie.status.set(status);
        validate::end_status(&zombie)
    };
    for status in [0, 0x100, 0xff00, 9, 64, 0x80 | 11] {
        assert_eq!(end(status), Ok(status));
    }
    for status in [0x1_0000, 0x7f, 0x137f, 0x80, 65, 0x101, u32::MAX] {
        assert_eq!(end(status), Err(Reason::Status), "{status:#x}");
    }
}

#[test]
fn dumpable_is_what_the_kernel_knows() {
    let mut process = Process::new_zeroed();
    for value in 0..=u8::MAX {
        process.dumpable = value;
        let known = (value <= 2).then_some(u32::from(value));
        assert_eq!(validate::dumpable(&process).ok(), known);
    }
}

#[test]
fn stops_are_those_of_job_control() {
    let stop = |how: u32| {
        let mut process = Process::new_zeroed();
        process.stop.set(how);
        validate::job_stop(&process)
    };
    for how in [
        0,
        19,
        22,
        20 | stop::SEEN,
        21 | stop::COMING,
        stop::CONTINUED,
    ] {
        assert_eq!(stop(how), Ok(how));
    }
    let both = 19 | stop::SEEN | stop::COMING;
    for how in [
        9,
        18,
        23,
        stop::SEEN,
        both,
        19 | stop::CONTINUED,
        19 | 1 << 7,
        u32::MAX,
    ] {
        assert_eq!(stop(how), Err(Reason::Stop), "{how:#x}");
    }
}

#[test]
fn the_mmap_base_is_below_the_end_of_user_space() {
    let base = |base: u64| {
        let mut memory = Memory::new_zeroed();
        memory.map_base.set(base);
        validate::map_base(&memory)
    };
    assert_eq!(base(0x7fff_0000_0000), Ok(0x7fff_0000_0000));
    assert_eq!(base(0x7fff_0000_0001), Err(Reason::Alignment));
    assert_eq!(base(1 << 56), Err(Reason::Address));
}
