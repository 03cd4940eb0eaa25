// SPDX-License-Identifier: GPL-2.0
//! Finds out which CPU features a piece of machine code can depend on.

use iced_x86::Code;
use iced_x86::CpuidFeature;
use iced_x86::Decoder;
use iced_x86::DecoderError;
use iced_x86::DecoderOptions;
use iced_x86::Instruction;
use iced_x86::Mnemonic;
use iced_x86::Register;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::LazyLock;

/// The result of decoding a mapping.
#[derive(Debug, Default)]
pub(super) struct Instructions {
    features: BTreeSet<CpuidFeature>,
    /// Whether some bytes are data, or instructions that are newer than the decoder.
    has_unknown: bool,
    /// Whether it executes `XGETBV` with 1 in ECX, which has a flag but no opcode of its own.
    reads_xinuse: bool,
    /// Whether the last write to ECX was a 1.
    is_ecx_one: bool,
    /// Whether it writes an XSAVE area anywhere but at the known offsets.
    pub(super) has_other_save: bool,
}

impl Instructions {
    /// Adds the instructions that begin in the first `length` bytes of `code`, which is at `offset` in its mapping.
    /// Returns where the next one begins in `code`.
    pub(super) fn decode(
        &mut self,
        code: &[u8],
        offset: u64,
        length: usize,
        known_saves: &[u64],
    ) -> usize {
        let mut decoder = Decoder::with_ip(64, code, offset, DecoderOptions::NONE);
        let mut one = Instruction::default();
        // By opcode. Looking up the features of each instruction would cost more than decoding it.
        let mut all_seen = vec![false; Code::values().len()];
        let seen = all_seen.as_mut_slice();
        while decoder.can_decode() && decoder.position() < length {
            decoder.decode_out(&mut one);
            if one.op0_register() as u32 == Register::ECX as u32 {
                self.is_ecx_one =
                    one.mnemonic() == Mnemonic::Mov && one.try_immediate(1).ok() == Some(1);
            }
            let opcode = one.code() as usize;
            if seen[opcode] {
                continue;
            }
            self.features.extend(one.cpuid_features());
            match one.mnemonic() {
                Mnemonic::INVALID => {
                    self.has_unknown |= decoder.last_error() == DecoderError::InvalidInstruction;
                }
                Mnemonic::Xgetbv => self.reads_xinuse |= self.is_ecx_one,
                _ if is_xsave(&one) => self.has_other_save |= !known_saves.contains(&one.ip()),
                _ => seen[opcode] = true,
            }
        }
        decoder.position()
    }

    /// Returns whether the code can depend on a `/proc/cpuinfo` flag. One that the decoder does not know stands for
    /// instructions that it does not know either, or for none.
    pub(super) fn use_flag(&self, flag: &str) -> bool {
        match feature(flag) {
            Some(feature) => self.features.contains(&feature),
            None if flag == "xgetbv1" => self.reads_xinuse,
            None => self.has_unknown,
        }
    }
}

/// Returns whether an instruction writes an XSAVE area in user mode.
pub(super) fn is_xsave(one: &Instruction) -> bool {
    use Mnemonic::*;
    matches!(
        one.mnemonic(),
        Xsave | Xsave64 | Xsavec | Xsavec64 | Xsaveopt | Xsaveopt64
    )
}

/// Returns the offsets of all bytes that look like such an instruction. This is much faster than decoding.
pub(super) fn possible_saves(code: &[u8]) -> impl Iterator<Item = u64> + '_ {
    // The opcodes, and the ModRM.reg field that selects XSAVE, XSAVEOPT and XSAVEC.
    let forms = [(b"\x0f\xae", 4), (b"\x0f\xae", 6), (b"\x0f\xc7", 4)];
    forms.into_iter().flat_map(move |(opcode, reg)| {
        let is_save = move |modrm: &u8| modrm >> 6 != 3 && modrm >> 3 & 7 == reg;
        memchr::memmem::find_iter(code, opcode)
            .filter(move |offset| code.get(offset + 2).is_some_and(is_save))
            .map(|offset| offset as u64)
    })
}

/// Maps a `/proc/cpuinfo` flag to the decoder's feature.
fn feature(flag: &str) -> Option<CpuidFeature> {
    fn plain(name: &str) -> String {
        name.replace('_', "").to_lowercase()
    }
    static BY_NAME: LazyLock<BTreeMap<String, CpuidFeature>> = LazyLock::new(|| {
        let named = |one: CpuidFeature| (plain(&format!("{one:?}")), one);
        CpuidFeature::values().map(named).collect()
    });
    // VIA's and Zhaoxin's units have a second flag, which says that they are enabled.
    let name = match flag.trim_end_matches("_en") {
        "pni" => "sse3",
        "ospke" => "pku",
        "abm" => "lzcnt",
        "sha_ni" => "sha",
        "cx16" => "cmpxchg16b",
        "mwaitx" => "monitorx",
        "clflush" => "clfsh",
        "3dnow" => "d3now",
        "3dnowext" => "d3nowext",
        // The decoder counts LAHF among the instructions that all CPUs have.
        "lahf_lm" => "intel8086",
        "lm" => "x64",
        "rng" | "rng2" => "padlock_rng",
        "ace" | "ace2" => "padlock_ace",
        "phe" | "phe2" => "padlock_phe",
        "pmm" => "padlock_pmm",
        "ccs" => "padlock_gmi",
        same => same,
    };
    BY_NAME.get(&plain(name)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cpu_models::MODELS;

    fn decode(code: &[u8], known_saves: &[u64]) -> Instructions {
        let mut found = Instructions::default();
        found.decode(code, 0, code.len(), known_saves);
        found
    }

    fn used<'a>(code: &[u8], flags: &'a str) -> Vec<&'a str> {
        let code = decode(code, &[]);
        flags
            .split(' ')
            .filter(|flag| code.use_flag(flag))
            .collect()
    }

    #[test]
    fn instructions_map_to_cpuinfo_flags() {
        // sha256msg1, vpaddb with ymm, pmulld
        let code = b"\x0f\x38\xcc\xc1\xc5\xfd\xfc\xc1\x66\x0f\x38\x40\xc1";
        let flags = "sha_ni aes avx2 avx512f sse4_1 sse4a";
        assert_eq!(used(code, flags), ["sha_ni", "avx2", "sse4_1"]);
    }

    #[test]
    fn an_unknown_flag_counts_only_for_unknown_instructions() {
        assert_eq!(used(b"\x90\xc3\0", "of_tomorrow"), [""; 0]);
        assert_eq!(
            used(b"\x90\x0f\x04\xc3\xc3", "of_tomorrow"),
            ["of_tomorrow"]
        );
    }

    #[test]
    fn xgetbv1_counts_only_for_that_register() {
        assert_eq!(used(b"\x31\xc9\x0f\x01\xd0", "xgetbv1"), [""; 0]);
        assert_eq!(used(b"\xb9\x01\0\0\0\x0f\x01\xd0", "xgetbv1"), ["xgetbv1"]);
    }

    #[test]
    fn each_flag_that_a_server_can_miss_has_its_instructions() {
        let none = crate::cpu::CpuFacts::default();
        for model in &MODELS {
            let facts = model.facts();
            let mut unknown = facts.missing_on(&none);
            unknown.retain(|flag| feature(flag).is_none() && *flag != "xgetbv1");
            assert_eq!(unknown, [""; 0], "{}", model.name);
        }
    }

    #[test]
    fn the_search_finds_each_form_of_xsave() {
        // xsave (%rax), mfence, xsaveopt 8(%rax), fxsave (%rax), xsavec (%rax)
        let code = b"\x0f\xae\x20\x0f\xae\xf0\x0f\xae\x70\x08\x0f\xae\x00\x0f\xc7\x20";
        assert!(!decode(code, &[0, 6, 13]).has_other_save);
        for known in [[0, 6], [0, 13], [6, 13]] {
            assert!(decode(code, &known).has_other_save);
        }
        assert_eq!(Vec::from_iter(possible_saves(code)), [0, 6, 13]);
    }
}
