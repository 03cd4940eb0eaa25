// SPDX-License-Identifier: GPL-2.0
//! Validation of seccomp records, and the kernel's processing of a new filter program.
//!
//! The second half reimplements functions of kernel/seccomp.c in Linux 7.3 that are not exported. Capture compares the
//! result with the kernel's own for the same program.

use crate::validate;
use crate::validate::Reason;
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

/// `AUDIT_ARCH_X86_64`
pub const NATIVE: u32 = 0xc000_003e;
/// `AUDIT_ARCH_I386`
pub const COMPAT: u32 = 0x4000_0003;
/// `SECCOMP_RET_ALLOW`
pub const ALLOW: u32 = 0x7fff_0000;

/// Size of `struct seccomp_data`, which a program reads.
const DATA_SIZE: u32 = 64;
/// Offset of `nr` in `struct seccomp_data`.
const DATA_NR: u32 = 0;
/// Offset of `arch`.
const DATA_ARCHITECTURE: u32 = 4;

/// The `uretprobe` and `uprobe` system calls, which only kernel trampolines make and which bypass all filters.
const UPROBES: [u32; 2] = [335, 336];

/// The classes, sizes, modes and operations of classic BPF (include/uapi/linux/bpf_common.h, linux/filter.h).
mod code {
    pub(super) const LD_W_ABS: u16 = 0x20;
    pub(super) const LD_W_LEN: u16 = 0x80;
    pub(super) const LDX_W_LEN: u16 = 0x81;
    /// The translation of a load from `struct seccomp_data`.
    pub(super) const LDX_W_ABS: u16 = 0x21;
    pub(super) const LD_IMM: u16 = 0x00;
    pub(super) const LDX_IMM: u16 = 0x01;
    pub(super) const RET_K: u16 = 0x06;
    pub(super) const JA: u16 = 0x05;
    pub(super) const JEQ_K: u16 = 0x15;
    pub(super) const JGT_K: u16 = 0x25;
    pub(super) const JGE_K: u16 = 0x35;
    pub(super) const JSET_K: u16 = 0x45;
    pub(super) const AND_K: u16 = 0x54;

    /// The other opcodes that a filter may use.
    pub(super) const OTHERS: [u16; 34] = [
        RET_K, 0x16, // RET A
        0x04, 0x0c, // ADD K, X
        0x14, 0x1c, // SUB
        0x24, 0x2c, // MUL
        0x34, 0x3c, // DIV
        AND_K, 0x5c, // AND
        0x44, 0x4c, // OR
        0xa4, 0xac, // XOR
        0x64, 0x6c, // LSH
        0x74, 0x7c, // RSH
        0x84, // NEG
        LD_IMM, LDX_IMM, 0x07, 0x87, // TAX, TXA
        0x60, 0x61, // LD, LDX MEM
        0x02, 0x03, // ST, STX
        JA, JEQ_K, JGE_K, JGT_K, JSET_K,
    ];
    /// The comparisons with X.
    pub(super) const COMPARE_X: [u16; 4] = [0x1d, 0x3d, 0x2d, 0x4d];
}

fn ensure(condition: bool, reason: Reason) -> Result<(), Reason> {
    condition.then_some(()).ok_or(reason)
}

/// Running totals of accepted filters and instructions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Filters.
    pub filters: usize,
    /// Instructions of all of them.
    pub instructions: usize,
}

/// Checks the record of a filter and counts it.
pub fn filter(
    record: &SeccompFilter,
    program: &[Instruction],
    totals: &mut Totals,
) -> Result<(), Reason> {
    let before = u32::try_from(totals.filters).map_err(|_| Reason::Filter)?;
    let id = record.id.get();
    ensure(Some(id) == before.checked_add(1), Reason::Filter)?;
    ensure(record.parent.get() < id, Reason::Filter)?;
    ensure(
        record.flags.get() & !(LOG | WAIT_KILLABLE) == 0,
        Reason::Flags,
    )?;
    ensure(
        (1..=MAX_INSTRUCTIONS).contains(&program.len()),
        Reason::Filter,
    )?;
    let next = Totals {
        filters: totals.filters.saturating_add(1),
        instructions: totals.instructions.saturating_add(program.len()),
    };
    let fits = next.filters <= MAX_FILTERS && next.instructions <= MAX_ALL_INSTRUCTIONS;
    ensure(fits, Reason::Filter)?;
    *totals = next;
    Ok(())
}

/// Checks the seccomp mode of a thread, given that `filters` filters have been accepted.
pub fn thread(record: &Seccomp, filters: usize, known: impl Fn(u32) -> bool) -> Result<(), Reason> {
    validate::tid(record.tid.get(), known)?;
    let filter = record.filter.get() as usize;
    let good = match record.mode.get() {
        STRICT => filter == 0,
        FILTER => (1..=filters).contains(&filter),
        _ => false,
    };
    ensure(good, Reason::Filter)
}

/// Rewrites a program's loads to read `struct seccomp_data`, as `seccomp_check_filter()` does, or rejects the program.
/// The kernel has already checked that it is valid, terminates and stays in bounds.
pub fn translate(program: &mut [Instruction]) -> Result<(), Reason> {
    for one in program {
        match one.code.get() {
            code::LD_W_ABS => {
                let offset = one.k.get();
                ensure(offset < DATA_SIZE && offset & 3 == 0, Reason::Filter)?;
                one.code.set(code::LDX_W_ABS);
            }
            code::LD_W_LEN => {
                one.code.set(code::LD_IMM);
                one.k.set(DATA_SIZE);
            }
            code::LDX_W_LEN => {
                one.code.set(code::LDX_IMM);
                one.k.set(DATA_SIZE);
            }
            other => {
                let known = code::OTHERS.contains(&other) || code::COMPARE_X.contains(&other);
                ensure(known, Reason::Filter)?;
            }
        }
    }
    Ok(())
}

/// Returns whether a program allows a system call for all arguments, as `seccomp_is_const_allow()` determines it.
pub fn always_allows(program: &[Instruction], call: u32, architecture: u32) -> bool {
    architecture == NATIVE && UPROBES.contains(&call)
        || allows_by_program(program, call, architecture)
}

/// As [`always_allows`], without the system calls that bypass filters.
fn allows_by_program(program: &[Instruction], call: u32, architecture: u32) -> bool {
    Machine::default().run(program, call, architecture)
}

/// Returns those of `calls` that the program allows for all arguments. Bit 0 stands for the system call `first`.
///
/// An allow list compares the number with each of hundreds, so all take one path until a comparison singles one out.
pub fn allowed_among(
    program: &[Instruction],
    first: u32,
    mut calls: u64,
    architecture: u32,
) -> u64 {
    let (mut shared, mut has_number, mut allowed) = (Machine::default(), false, 0);
    while calls != 0 {
        let Some(one) = program.get(shared.pc) else {
            break;
        };
        let (code, operand) = (one.code.get(), one.k.get());
        let call = |bit: u32| first.wrapping_add(bit);
        let leaving = match code {
            _ if !has_number => 0,
            code::JEQ_K => 1u64.checked_shl(operand.wrapping_sub(first)).unwrap_or(0),
            code::JGE_K | code::JGT_K | code::JSET_K => {
                select(calls, |bit| holds(code, call(bit), operand))
            }
            code::AND_K => calls,
            _ => 0,
        };
        allowed |= select(calls & leaving, |bit| {
            let value = call(bit);
            Machine { value, ..shared }.run(program, value, architecture)
        });
        calls &= !leaving;
        // The others go on as any one of them does.
        let any = call(calls.trailing_zeros());
        if has_number {
            shared.value = any;
        }
        if code == code::LD_W_ABS {
            has_number = operand == DATA_NR;
        }
        if let Some(allows) = shared.step(one, any, architecture) {
            return if allows { allowed | calls } else { allowed };
        }
    }
    allowed
}

/// Returns those of `bits` whose index `is_wanted`.
fn select(mut bits: u64, is_wanted: impl Fn(u32) -> bool) -> u64 {
    let mut wanted = 0;
    while bits != 0 {
        let lowest = bits & bits.wrapping_neg();
        if is_wanted(bits.trailing_zeros()) {
            wanted |= lowest;
        }
        bits ^= lowest;
    }
    wanted
}

/// Returns the condition of a jump.
fn holds(code: u16, value: u32, operand: u32) -> bool {
    match code {
        code::JEQ_K => value == operand,
        code::JGE_K => value >= operand,
        code::JGT_K => value > operand,
        _ => value & operand != 0,
    }
}

/// Emulates the instructions that do not depend on a system call's arguments.
#[derive(Clone, Copy, Default)]
struct Machine {
    pc: usize,
    value: u32,
}

impl Machine {
    fn run(mut self, program: &[Instruction], call: u32, architecture: u32) -> bool {
        // Jumps only go forward, so this terminates.
        while let Some(one) = program.get(self.pc) {
            if let Some(allows) = self.step(one, call, architecture) {
                return allows;
            }
        }
        false
    }

    /// Returns whether the call is always allowed, once that is known.
    fn step(&mut self, one: &Instruction, call: u32, architecture: u32) -> Option<bool> {
        let (code, operand) = (one.code.get(), one.k.get());
        let skip = match code {
            code::LD_W_ABS => {
                self.value = match operand {
                    DATA_NR => call,
                    DATA_ARCHITECTURE => architecture,
                    _ => return Some(false),
                };
                0
            }
            code::RET_K => return Some(operand == ALLOW),
            code::JA => operand as usize,
            code::JEQ_K | code::JGE_K | code::JGT_K | code::JSET_K => {
                usize::from(match holds(code, self.value, operand) {
                    true => one.jump_true,
                    false => one.jump_false,
                })
            }
            code::AND_K => {
                self.value &= operand;
                0
            }
            _ => return Some(false),
        };
        self.pc = self.pc.saturating_add(skip).saturating_add(1);
        None
    }
}
