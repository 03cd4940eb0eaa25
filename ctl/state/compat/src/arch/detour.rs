// SPDX-License-Identifier: GPL-2.0
//! Makes a function jump elsewhere, while calls that were interrupted in it can still complete.
//!
//! That is safe if the jump replaces a single instruction. A short jump fits any of two bytes, and reaches a near jump in
//! the padding between functions. A leading `push` has only one byte, so it stays and is undone.

use iced_x86::Code;
use iced_x86::Decoder;
use iced_x86::DecoderOptions;
use iced_x86::FlowControl;
use iced_x86::Instruction;
use iced_x86::Mnemonic;
use std::collections::BTreeSet;
use std::ops::Range;

const SHORT_JUMP: usize = 2;
const NEAR_JUMP: usize = 5;
/// Bytes that [`Detour::apply`] needs for its trampoline.
pub(crate) const TRAMPOLINE: usize = 16;

/// How one function is redirected. Addresses are offsets in one mapping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Detour {
    pub(crate) entry: usize,
    /// The replaced instruction.
    patched: usize,
    /// The near jump: there, or in padding.
    near: usize,
}

/// Plans the detours of one piece of code.
pub(crate) struct Planner {
    instructions: Vec<Instruction>,
    /// Where branches and callers enter it.
    targets: BTreeSet<usize>,
    /// Unreachable bytes that are still unused.
    padding: Vec<Range<usize>>,
}

impl Planner {
    pub(crate) fn new(code: &[u8], address: usize, entries: impl Iterator<Item = usize>) -> Self {
        let instructions: Vec<_> = Decoder::with_ip(64, code, address as u64, DecoderOptions::NONE)
            .into_iter()
            .collect();
        let targets: BTreeSet<_> = instructions
            .iter()
            .map(|one| one.near_branch_target() as usize)
            .chain(entries)
            .collect();
        let is_filler = |one: &Instruction| {
            matches!(one.mnemonic(), Mnemonic::Nop | Mnemonic::Int3)
                && !targets.contains(&(one.ip() as usize))
        };
        let padding = instructions
            .chunk_by(|_, next| is_filler(next))
            .filter(|run| {
                matches!(
                    run[0].flow_control(),
                    FlowControl::Return | FlowControl::UnconditionalBranch
                )
            })
            .map(|run| run[0].next_ip() as usize..run[run.len() - 1].next_ip() as usize)
            .collect();
        Self {
            instructions,
            targets,
            padding,
        }
    }

    /// Returns `None` if the jump would overwrite the target of a branch, or does not fit.
    pub(crate) fn plan(&mut self, entry: usize) -> Option<Detour> {
        let index = self
            .instructions
            .binary_search_by_key(&(entry as u64), Instruction::ip)
            .ok()?;
        let first = self.instructions[index];
        let replaced = self
            .instructions
            .get(index + usize::from(first.code() == Code::Push_r64 && first.len() == 1))?;
        let patched = replaced.ip() as usize;
        let reaches = |free: &&mut Range<usize>| {
            (SHORT_JUMP..NEAR_JUMP).contains(&replaced.len())
                && free.len() >= NEAR_JUMP
                && free.start.abs_diff(patched + SHORT_JUMP) < 128
        };
        let nearest = self
            .padding
            .iter_mut()
            .filter(reaches)
            .min_by_key(|free| free.start.abs_diff(patched));
        let near = nearest.map_or(patched, |free| {
            free.start += NEAR_JUMP;
            free.start - NEAR_JUMP
        });
        let detour = Detour {
            entry,
            patched,
            near,
        };
        let end = detour.overwritten().end;
        self.padding
            .retain(|free| free.end <= patched || free.start >= end);
        let fits = end as u64 <= self.instructions.last()?.next_ip();
        (fits && self.targets.range(entry + 1..end).next().is_none()).then_some(detour)
    }
}

impl Detour {
    /// Returns where a call cannot resume. That includes an instruction only if no padding was in reach.
    pub(crate) fn overwritten(&self) -> Range<usize> {
        self.patched + 1
            ..self.patched
                + if self.near == self.patched {
                    NEAR_JUMP
                } else {
                    SHORT_JUMP
                }
    }

    /// Patches `mapping`, so that the function leads through the offset `trampoline` to the address `target`.
    pub(crate) fn apply(&self, mapping: &mut [u8], trampoline: usize, target: u64) {
        const PUSH_TO_POP: u8 = 8;
        let pop: Vec<u8> = mapping[self.entry..self.patched]
            .iter()
            .map(|push| push | PUSH_TO_POP)
            .collect();
        let mut write = |offset: usize, parts: &[&[u8]]| {
            let bytes = parts.concat();
            mapping[offset..][..bytes.len()].copy_from_slice(&bytes);
        };
        // `jmp *0(%rip)`, `jmp rel8` and `jmp rel32`, which replaces the second if they are in one place.
        write(
            trampoline,
            &[&pop, &[0xff, 0x25, 0, 0, 0, 0], &target.to_le_bytes()],
        );
        write(
            self.patched,
            &[&[
                0xeb,
                self.near.wrapping_sub(self.patched + SHORT_JUMP) as u8,
            ]],
        );
        write(
            self.near,
            &[
                &[0xe9],
                &(trampoline.wrapping_sub(self.near + NEAR_JUMP) as u32).to_le_bytes(),
            ],
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `push %rbp; mov %rsp,%rbp; xor %eax,%eax; pop %rbp; ret`
    const FUNCTION: [u8; 8] = [0x55, 0x48, 0x89, 0xe5, 0x31, 0xc0, 0x5d, 0xc3];

    fn plan(rest: &[u8]) -> Option<(Range<usize>, Vec<u8>)> {
        let mut mapping = [&[0; 16][..], &FUNCTION, rest].concat();
        let detour = Planner::new(&mapping[16..], 16, [16].into_iter()).plan(16)?;
        detour.apply(&mut mapping, 0, 7);
        Some((detour.overwritten(), mapping))
    }

    #[test]
    fn with_padding_only_one_instruction_is_replaced() {
        let expected = [
            &[0x5d, 0xff, 0x25, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0][..],
            &[0x55, 0xeb, 5, 0xe5, 0x31, 0xc0, 0x5d, 0xc3],
            &[0xe9, 0xe3, 0xff, 0xff, 0xff],
        ];
        assert_eq!(plan(&[0xcc; 5]), Some((18..19, expected.concat())));
    }

    #[test]
    fn without_padding_the_next_is_lost_unless_a_branch_leads_there() {
        assert_eq!(plan(&[0xcc; 4]).map(|found| found.0), Some(18..22));
        assert_eq!(plan(&[0xeb, 0xfa]), None);
    }
}
