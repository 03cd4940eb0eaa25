// SPDX-License-Identifier: GPL-2.0
//! Validation of a peer's seccomp filters, and their conversion as in kernel/seccomp.c.

use pmig_core::seccomp;
use pmig_core::seccomp::Totals;
use pmig_core::seccomp::ALLOW;
use pmig_core::seccomp::COMPAT;
use pmig_core::seccomp::NATIVE;
use pmig_core::validate::Reason;
use pmig_wire::seccomp::Instruction;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::seccomp::FILTER;
use pmig_wire::seccomp::LOG;
use pmig_wire::seccomp::MAX_ALL_INSTRUCTIONS;
use pmig_wire::seccomp::MAX_FILTERS;
use pmig_wire::seccomp::MAX_INSTRUCTIONS;
use pmig_wire::seccomp::STRICT;
use pmig_wire::seccomp::WAIT_KILLABLE;
use proptest::prelude::*;

const LOAD: u16 = 0x20;
const RETURN: u16 = 0x06;
const EQUAL: u16 = 0x15;
const KILL: u32 = 0;

fn step(code: u16, jump_true: u8, jump_false: u8, k: u32) -> Instruction {
    Instruction {
        code: code.into(),
        jump_true,
        jump_false,
        k: k.into(),
    }
}

fn filter(id: u32, parent: u32, flags: u32) -> SeccompFilter {
    SeccompFilter {
        id: id.into(),
        parent: parent.into(),
        flags: flags.into(),
        reserved: 0.into(),
    }
}

fn judged(record: SeccompFilter, length: usize, before: usize) -> Result<(), Reason> {
    let mut totals = Totals {
        filters: before,
        instructions: before,
    };
    let program = vec![step(RETURN, 0, 0, ALLOW); length];
    seccomp::filter(&record, &program, &mut totals).inspect(|()| {
        assert_eq!(totals.filters, before + 1);
        assert_eq!(totals.instructions, before + length);
    })
}

#[test]
fn filters_come_in_their_order_with_programs_of_a_possible_length() {
    assert_eq!(judged(filter(1, 0, 0), 1, 0), Ok(()));
    assert_eq!(judged(filter(3, 2, LOG), MAX_INSTRUCTIONS, 2), Ok(()));
    assert_eq!(judged(filter(3, 0, WAIT_KILLABLE), 7, 2), Ok(()));
    for (id, parent, before) in [
        (0, 0, 0),
        (2, 0, 0),
        (1, 1, 0),
        (3, 3, 2),
        (3, 9, 2),
        (2, 0, 2),
    ] {
        let result = judged(filter(id, parent, 0), 1, before);
        assert_eq!(result, Err(Reason::Filter), "{id} {parent} {before}");
    }
    assert_eq!(judged(filter(1, 0, 4), 1, 0), Err(Reason::Flags));
    assert_eq!(judged(filter(1, 0, 0), 0, 0), Err(Reason::Filter));
    let long = judged(filter(1, 0, 0), MAX_INSTRUCTIONS + 1, 0);
    assert_eq!(long, Err(Reason::Filter));
}

#[test]
fn filters_and_instructions_are_bounded() {
    let last = MAX_FILTERS as u32;
    assert_eq!(judged(filter(last, 0, 0), 1, MAX_FILTERS - 1), Ok(()));
    let many = judged(filter(last + 1, 0, 0), 1, MAX_FILTERS);
    assert_eq!(many, Err(Reason::Filter));
    let mut totals = Totals {
        filters: 0,
        instructions: MAX_ALL_INSTRUCTIONS,
    };
    let program = [step(RETURN, 0, 0, ALLOW)];
    let result = seccomp::filter(&filter(1, 0, 0), &program, &mut totals);
    assert_eq!(result, Err(Reason::Filter));
}

#[test]
fn a_thread_has_an_existing_filter_or_strict_mode() {
    let judged = |tid: u32, mode: u32, filter: u32| {
        let record = Seccomp {
            tid: tid.into(),
            mode: mode.into(),
            filter: filter.into(),
            reserved: 0.into(),
        };
        seccomp::thread(&record, 2, |known| known == 7)
    };
    assert_eq!(judged(7, STRICT, 0), Ok(()));
    assert_eq!(judged(7, FILTER, 1), Ok(()));
    assert_eq!(judged(7, FILTER, 2), Ok(()));
    assert_eq!(judged(8, FILTER, 2), Err(Reason::UnknownThread));
    for (mode, filter) in [(STRICT, 1), (FILTER, 0), (FILTER, 3), (0, 0), (3, 1)] {
        assert_eq!(
            judged(7, mode, filter),
            Err(Reason::Filter),
            "{mode} {filter}"
        );
    }
}

#[test]
fn loads_become_loads_of_seccomp_data() {
    let mut program = [
        step(LOAD, 0, 0, 60),
        step(0x80, 0, 0, 1),
        step(0x81, 0, 0, 1),
        step(EQUAL, 1, 2, 3),
        step(RETURN, 0, 0, ALLOW),
    ];
    assert_eq!(seccomp::translate(&mut program), Ok(()));
    let expected = [
        step(0x21, 0, 0, 60),
        step(0x00, 0, 0, 64),
        step(0x01, 0, 0, 64),
        step(EQUAL, 1, 2, 3),
        step(RETURN, 0, 0, ALLOW),
    ];
    assert_eq!(program, expected);
}

#[test]
fn nothing_outside_seccomp_data_is_read() {
    for (code, k) in [
        (LOAD, 64),
        (LOAD, 61),
        (LOAD, 2),
        (LOAD, u32::MAX),
        (0x28, 0),  // half words
        (0x30, 0),  // bytes
        (0x40, 0),  // indirect
        (0x21, 0),  // what a load becomes is none that a program has
        (0xb1, 14), // the length of an IP header
        (0x94, 3),  // modulo
        (0xffff, 0),
    ] {
        let result = seccomp::translate(&mut [step(code, 0, 0, k)]);
        assert_eq!(result, Err(Reason::Filter), "{code:#x} {k}");
    }
}

#[test]
fn every_instruction_of_the_kernels_list_is_taken() {
    const LIST: [u16; 41] = [
        0x20, 0x80, 0x81, 0x06, 0x16, 0x04, 0x0c, 0x14, 0x1c, 0x24, 0x2c, 0x34, 0x3c, 0x54, 0x5c,
        0x44, 0x4c, 0xa4, 0xac, 0x64, 0x6c, 0x74, 0x7c, 0x84, 0x00, 0x01, 0x07, 0x87, 0x60, 0x61,
        0x02, 0x03, 0x05, 0x15, 0x1d, 0x35, 0x3d, 0x25, 0x2d, 0x45, 0x4d,
    ];
    for code in 0..=0x1ff {
        let taken = seccomp::translate(&mut [step(code, 0, 0, 0)]).is_ok();
        assert_eq!(taken, LIST.contains(&code), "{code:#x}");
    }
}

/// Allows call 1 of the native architecture, and call 2 for some arguments.
fn program() -> Vec<Instruction> {
    vec![
        step(LOAD, 0, 0, 4),
        step(EQUAL, 1, 0, NATIVE),
        step(RETURN, 0, 0, KILL),
        step(LOAD, 0, 0, 0),
        step(EQUAL, 0, 1, 1),
        step(RETURN, 0, 0, ALLOW),
        step(EQUAL, 0, 3, 2),
        step(LOAD, 0, 0, 16),
        step(EQUAL, 0, 1, 7),
        step(RETURN, 0, 0, ALLOW),
        step(RETURN, 0, 0, KILL),
    ]
}

#[test]
fn only_what_is_allowed_with_all_arguments_is_always_allowed() {
    let program = program();
    assert!(seccomp::always_allows(&program, 1, NATIVE));
    assert!(!seccomp::always_allows(&program, 1, COMPAT));
    assert!(!seccomp::always_allows(&program, 2, NATIVE));
    assert!(!seccomp::always_allows(&program, 3, NATIVE));
    let log = [step(RETURN, 0, 0, 0x7ffc_0000)];
    assert!(!seccomp::always_allows(&log, 1, NATIVE), "to be logged");
    let value = [step(0x16, 0, 0, 0)];
    assert!(!seccomp::always_allows(&value, 1, NATIVE), "not looked at");
}

#[test]
fn probes_of_the_kernel_are_always_allowed() {
    for call in [335, 336] {
        assert!(seccomp::always_allows(&program(), call, NATIVE));
        assert!(!seccomp::always_allows(&program(), call, COMPAT));
    }
}

#[test]
fn comparisons_are_those_of_the_kernel() {
    for (code, operand, holds) in [
        (0x15, 5, true),
        (0x15, 4, false),
        (0x35, 5, true),
        (0x35, 6, false),
        (0x25, 4, true),
        (0x25, 5, false),
        (0x45, 4, true),
        (0x45, 2, false),
    ] {
        let program = [
            step(LOAD, 0, 0, 0),
            step(code, 0, 1, operand),
            step(RETURN, 0, 0, ALLOW),
            step(RETURN, 0, 0, KILL),
        ];
        let allowed = seccomp::always_allows(&program, 5, NATIVE);
        assert_eq!(allowed, holds, "{code:#x} {operand}");
    }
    let masked = [
        step(LOAD, 0, 0, 0),
        step(0x54, 0, 0, 1),
        step(EQUAL, 0, 1, 1),
        step(0x05, 0, 0, 1),
        step(RETURN, 0, 0, KILL),
        step(RETURN, 0, 0, ALLOW),
    ];
    assert!(seccomp::always_allows(&masked, 5, NATIVE));
    assert!(!seccomp::always_allows(&masked, 4, NATIVE));
}

/// Mostly those that the cache's emulation knows, with operands near the system calls' numbers.
fn emulated() -> impl Strategy<Value = Instruction> {
    let jump = prop::sample::select(&[EQUAL, EQUAL, EQUAL, 0x25, 0x35, 0x45][..]);
    let operand = prop_oneof![9 => 0..200u32, 1 => Just(NATIVE), 1 => Just(0x4000_0000)];
    prop_oneof![
        4 => prop::sample::select(&[0, 0, 0, 4, 16][..]).prop_map(|offset| step(LOAD, 0, 0, offset)),
        12 => (jump, 0..6u8, 0..2u8, operand).prop_map(|(code, yes, no, k)| step(code, yes, no, k)),
        3 => prop::sample::select(&[ALLOW, ALLOW, KILL][..]).prop_map(|k| step(RETURN, 0, 0, k)),
        1 => (prop::sample::select(&[0x05, 0x54, 0x04][..]), 0..8u32).prop_map(|(code, k)| step(code, 0, 0, k)),
    ]
}

proptest! {
    #[test]
    fn many_calls_are_judged_like_each_alone(rest in prop::collection::vec(emulated(), 0..40), word in 0..3u32, calls: u64) {
        let program = [vec![step(LOAD, 0, 0, 0)], rest, vec![step(RETURN, 0, 0, ALLOW)]].concat();
        let allowed = (0..64).filter(|bit| seccomp::always_allows(&program, 64 * word + bit, NATIVE));
        let expected = calls & allowed.map(|bit| 1 << bit).sum::<u64>();
        prop_assert_eq!(seccomp::allowed_among(&program, 64 * word, calls, NATIVE), expected);
    }

    #[test]
    fn any_program_is_judged(words in proptest::collection::vec(any::<(u16, u8, u8, u32)>(), 0..64), call: u32) {
        let mut program: Vec<_> = words.iter().map(|&(code, t, f, k)| step(code & 0xff, t, f, k)).collect();
        let _ = seccomp::always_allows(&program, call, NATIVE);
        if seccomp::translate(&mut program).is_ok() {
            for one in &program {
                prop_assert!(one.code.get() != 0x21 || one.k.get() < 64);
            }
        }
    }
}
