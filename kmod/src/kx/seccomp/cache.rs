// SPDX-License-Identifier: GPL-2.0

//! The action cache of a seccomp filter: the system calls that it always allows (`seccomp_cache_prepare()`).

use crate::kx::compat;
use kernel::bindings;
use pmig_core::seccomp;
use pmig_wire::seccomp::Instruction;

const WORD_BITS: usize = usize::BITS as usize;
const NATIVE_CALLS: usize = bindings::SECCOMP_ARCH_NATIVE_NR as usize;
const COMPAT_CALLS: usize = bindings::SECCOMP_ARCH_COMPAT_NR as usize;

/// The bitmaps of a `struct action_cache`.
pub(super) struct Cache {
    pub(super) native: [usize; NATIVE_CALLS.div_ceil(WORD_BITS)],
    pub(super) compat: [usize; COMPAT_CALLS.div_ceil(WORD_BITS)],
}

fn has_bit(words: &[usize], call: usize) -> bool {
    words
        .get(call / WORD_BITS)
        .is_some_and(|word| (word >> (call % WORD_BITS)) & 1 == 1)
}

fn bitmap<const WORDS: usize>(
    program: &[Instruction],
    arch: u32,
    calls: usize,
    parent: Option<&[usize; WORDS]>,
) -> [usize; WORDS] {
    let mut words = [0; WORDS];
    for (index, word) in words.iter_mut().enumerate() {
        let first = index.saturating_mul(WORD_BITS);
        let beyond = first.saturating_add(WORD_BITS).saturating_sub(calls);
        // A call is always allowed only if each filter of the path always allows it.
        let inherited = parent.and_then(|parent| parent.get(index).copied());
        let wanted =
            inherited.unwrap_or(usize::MAX) & usize::MAX.checked_shr(beyond as u32).unwrap_or(0);
        let bit = |call: &u32| {
            1usize
                .checked_shl(call.wrapping_sub(first as u32))
                .unwrap_or(0)
        };
        let unfiltered = compat::UNFILTERED_CALLS
            .iter()
            .filter(|_| arch == seccomp::NATIVE);
        *word = (wanted & unfiltered.fold(0, |all, call| all | bit(call)))
            | seccomp::allowed_among(program, first as u32, wanted as u64, arch) as usize;
    }
    words
}

impl Cache {
    /// Computes the cache of a filter with this program, whose parent has the cache `parent`.
    pub(super) fn of(program: &[Instruction], parent: Option<&Self>) -> Self {
        Self {
            native: bitmap(
                program,
                seccomp::NATIVE,
                NATIVE_CALLS,
                parent.map(|parent| &parent.native),
            ),
            compat: bitmap(
                program,
                seccomp::COMPAT,
                COMPAT_CALLS,
                parent.map(|parent| &parent.compat),
            ),
        }
    }

    /// Compares the bits of all system calls. The kernel also sets those beyond the last one.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        (0..NATIVE_CALLS).all(|call| has_bit(&self.native, call) == has_bit(&other.native, call))
            && (0..COMPAT_CALLS)
                .all(|call| has_bit(&self.compat, call) == has_bit(&other.compat, call))
    }
}
