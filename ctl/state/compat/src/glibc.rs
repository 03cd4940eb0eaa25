// SPDX-License-Identifier: GPL-2.0
//! What glibc has concluded from CPUID. It asks once, when a program starts, and keeps the answers in its loader's data.
//!
//! So the process itself says on which CPU it has started: `fork` inherits that, `execve` resets it, and it is in every
//! checkpoint. Neither a symbol table nor a version is needed, because the loader's trampolines point there.

use crate::cpu::CpuFacts;
use crate::instructions::is_xsave;
use iced_x86::Code;
use iced_x86::Decoder;
use iced_x86::DecoderOptions;
use iced_x86::Mnemonic;
use iced_x86::OpKind;
use iced_x86::Register;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_wire::mm::Vma;
use std::ops::Range;

/// The environment variable that limits glibc to what all CPUs with AVX2 have.
pub const BASELINE: &str =
    "GLIBC_TUNABLES=glibc.cpu.hwcaps=-AVX512F,-AVX512CD,-AVX512BW,-AVX512DQ,-AVX512VL,-RTM,-XSAVEC";

/// The XSAVE components beyond SSE that lazy binding saves: AVX, MPX, AVX-512 and APX (`STATE_SAVE_MASK`,
/// sysdeps/x86/sysdep.h).
pub(super) const SAVED_BY_BINDING: u64 = 0x800ec;
/// TLS descriptors also save AMX. A static program has none.
pub(super) const SAVED_BY_TLS: u64 = 0xe00ec;

pub(super) const LOADER: &str = "ld-linux-x86-64.so.2";
pub(super) const LIBC: &str = "libc.so.6";
/// The files that choose their code only by [`CpuFeatures`].
pub(super) const LIBRARIES: [&str; 4] = [LOADER, LIBC, "libm.so.6", "libmvec.so.1"];

/// Returns whether a mapping is of a file with one of these `names`.
pub(super) fn is_named(tree: &Tree, mapping: &Vma, names: &[&str]) -> bool {
    tree.file(mapping.file.get()).is_some_and(|file| {
        let path = file.display();
        let name = path.rsplit('/').next().unwrap_or(&path);
        names.contains(&name.trim_end_matches(" (deleted)"))
    })
}

/// Returns the address of the process's interpreter, if it has one.
pub(super) fn interpreter(image: &Image) -> Option<u64> {
    let (key, mut entries) = (
        libc::AT_BASE.to_le_bytes(),
        image.auxv.as_chunks::<16>().0.iter(),
    );
    let base = entries.find_map(|entry| entry.strip_prefix(&key)?.first_chunk())?;
    Some(u64::from_le_bytes(*base)).filter(|base| *base != 0)
}

/// Returns whether a mapping is of the process's loader: its interpreter, or the program if it has none.
pub(super) fn is_loader(tree: &Tree, image: &Image, code: &Vma) -> bool {
    let file = match interpreter(image) {
        None => image.process.executable.get(),
        Some(base) => image.mapping_at(base).map_or(0, |first| first.file.get()),
    };
    let object = |id| tree.file(id).map(|file| file.object());
    object(file).is_some() && object(file) == object(code.file.get())
}

/// Code that saves the registers on the stack around a call: `_dl_runtime_resolve_xsave`, `_dl_tlsdesc_dynamic_xsave`
/// and their `xsavec` variants. Addresses are relative to its mapping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Trampoline {
    /// From the instruction that allocates the frame to the end of `XRSTOR`.
    pub(super) code: Range<u64>,
    /// The `XSAVE`.
    pub(super) save: u64,
    /// The word that holds the size of the frame.
    pub(super) size_word: u64,
    /// The offset of the XSAVE area in the frame.
    pub(super) area: u64,
    /// The components that it saves.
    pub(super) components: u64,
}

impl Trampoline {
    /// The values of a size word that is in use.
    pub(super) const SIZES: Range<u64> = 576..1 << 16;

    /// The most that a loader has. glibc 2.41 has four.
    pub(super) const MAX_COUNT: usize = 16;

    /// Finds all in `code`, which is at `offset` in its mapping.
    pub(super) fn find(code: &[u8], offset: u64) -> impl Iterator<Item = Self> + '_ {
        /// `sub disp32(%rip), %rsp`
        const ALLOCATE: &[u8] = b"\x48\x2b\x25";
        let starts = memchr::memmem::find_iter(code, ALLOCATE);
        starts.filter_map(move |start| Self::parse(&code[start..], offset + start as u64))
    }

    fn parse(code: &[u8], start: u64) -> Option<Self> {
        const MAX_INSTRUCTIONS: usize = 64;
        let decoder = Decoder::with_ip(64, code, start, DecoderOptions::NONE);
        let mut rest = decoder.into_iter().take(MAX_INSTRUCTIONS);
        let size_word = rest.next()?.ip_rel_memory_address();
        // Only stores may come between, so that the stack pointer and the mask in EDX:EAX are certain.
        let (mut low, mut high) = (None, None);
        let save = loop {
            let one = rest.next()?;
            match (one.mnemonic(), one.op0_register()) {
                _ if is_xsave(&one) => break one,
                (Mnemonic::Mov, _) if one.op0_kind() == OpKind::Memory => {}
                (_, Register::EAX) if one.code() == Code::Mov_r32_imm32 => {
                    low = Some(u64::from(one.immediate32()));
                }
                (Mnemonic::Xor, Register::EDX) if one.op1_register() == Register::EDX => {
                    high = Some(0);
                }
                _ => return None,
            }
        };
        let restore = rest.find(|one| one.mnemonic() == Mnemonic::Xrstor)?;
        let area = save.memory_displacement64();
        let is_in_frame =
            (save.memory_base(), save.memory_index()) == (Register::RSP, Register::None);
        (is_in_frame && area < Self::SIZES.start).then_some(Self {
            code: start..restore.next_ip(),
            save: save.ip(),
            size_word,
            area,
            components: low? | high?,
        })
    }

    /// Returns a size of the frame that is enough on `cpu`, in either XSAVE format.
    pub(super) fn frame_size(&self, cpu: &CpuFacts) -> u64 {
        /// The TLS trampoline keeps registers there, above the area.
        const RED_ZONE: u64 = 128;
        (self.area + cpu.area_size(self.components) + RED_ZONE).next_multiple_of(64)
    }
}

/// The leaves of `struct cpu_features` (sysdeps/x86/include/cpu-features.h), as of glibc 2.33. Each has EAX to EDX as
/// CPUID returned them, and again with the bits that glibc may use. `<sys/platform/x86.h>` fixes their order.
#[derive(Debug)]
pub(super) struct CpuFeatures(Vec<u32>);

/// Words before the leaves, and in each.
const HEADER_WORDS: usize = 5;
const LEAF_WORDS: usize = 8;
/// The first words of leaves 1, 7, 0x80000001 and 0xd.1, and the registers in them.
const BASIC: usize = HEADER_WORDS;
const EXTENDED: usize = BASIC + LEAF_WORDS;
const AMD: usize = EXTENDED + LEAF_WORDS;
const XSAVE: usize = AMD + LEAF_WORDS;
const EBX: usize = 1;
const ECX: usize = 2;
const EDX: usize = 3;
const ACTIVE: usize = 4;

impl CpuFeatures {
    /// How many bytes before `xsave_state_size` the structure may begin. Each release can add leaves.
    pub(super) const REACH: u64 = 512;

    /// Finds the structure in the bytes before the size word of a trampoline.
    pub(super) fn find(before: &[u8]) -> Option<Self> {
        const SSE2: u32 = 1 << 26;
        let words = before.as_chunks().0.iter();
        let words: Vec<u32> = words.map(|word| u32::from_le_bytes(*word)).collect();
        // The header and the three words after the leaves are as long as a leaf.
        let lengths = (8..=words.len() / LEAF_WORDS).map(|count| count * LEAF_WORDS);
        let mut all = lengths.map(|length| &words[words.len() - length..]);
        // The header has the vendor, and repeats the model and the stepping of leaf 1.
        let found = all.find(|words| {
            (1..=8).contains(&words[0])
                && (words[3] & 0xf, words[4]) == (words[BASIC] >> 4 & 0xf, words[BASIC] & 0xf)
                && words[BASIC + EDX] & words[BASIC + ACTIVE + EDX] & SSE2 != 0
        });
        found.map(|words| Self(words.to_vec()))
    }

    /// Returns whether glibc never executes the instructions of a `/proc/cpuinfo` flag. `isa_needed` is libc's note.
    pub(super) fn rule_out(&self, flag: &str, isa_needed: Option<u32>) -> bool {
        const X86_64_V4: u32 = 1 << 3;
        // A glibc that is compiled for AVX-512 uses it whatever the tunables say.
        let avx512 = match isa_needed {
            Some(1..X86_64_V4) => EXTENDED + ACTIVE + EBX,
            _ => EXTENDED + EBX,
        };
        let (word, bit) = match flag {
            // A distribution may compile all of glibc for x86-64-v3, so tunables prove nothing up to that level.
            "ssse3" => (BASIC + ECX, 9),
            "fma" => (BASIC + ECX, 12),
            "sse4_1" => (BASIC + ECX, 19),
            "sse4_2" => (BASIC + ECX, 20),
            "movbe" => (BASIC + ECX, 22),
            "popcnt" => (BASIC + ECX, 23),
            "xsave" => (BASIC + ECX, 26),
            "avx" => (BASIC + ECX, 28),
            "bmi1" => (EXTENDED + EBX, 3),
            "avx2" => (EXTENDED + EBX, 5),
            "bmi2" => (EXTENDED + EBX, 8),
            "abm" => (AMD + ECX, 5),
            "rtm" => (EXTENDED + ACTIVE + EBX, 11),
            "avx512f" => (avx512, 16),
            "avx512dq" => (avx512, 17),
            "avx512cd" => (avx512, 28),
            "avx512bw" => (avx512, 30),
            "avx512vl" => (avx512, 31),
            "fma4" => (AMD + ACTIVE + ECX, 16),
            "xsavec" => (XSAVE + ACTIVE, 1),
            _ => return false,
        };
        self.0[word] >> bit & 1 == 0
    }
}
