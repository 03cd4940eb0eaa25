// SPDX-License-Identifier: GPL-2.0
//! Server CPUs, for tests.
//!
//! The numbers are from the CPUID dumps of InstLatx64 (<https://github.com/InstLatx64/InstLatx64>), one file for each
//! model. The flags are those bits, named as in Linux's arch/x86/include/asm/cpufeatures.h, without the privileged ones.
//! Three things are as Linux would have them: `syscall`, `ospke` with `pku`, and no PKRU state without it.

use crate::cpu::CpuFacts;

pub(crate) struct Model {
    pub(crate) name: &'static str,
    /// Beyond [`COMMON`].
    flags: &'static str,
    /// The number, offset and size of each extended XSAVE component.
    pub(crate) components: &'static [(u32, u32, u32)],
    /// ECX of leaf 1, EBX of leaf 7, ECX of leaf 0x80000001 and EAX of leaf 0xd.1.
    pub(crate) cpuid: [u32; 4],
}

impl Model {
    pub(crate) fn facts(&self) -> CpuFacts {
        let flags = COMMON
            .split_whitespace()
            .chain(self.flags.split_whitespace());
        let all = || self.components.iter();
        CpuFacts {
            model: self.name.to_owned(),
            features: flags.map(str::to_owned).collect(),
            xcr0: all().fold(0b11, |bits, (number, ..)| bits | 1u64 << number),
            xstate_size: all().fold(0u32, |end, (_, offset, size)| end.max(offset + size)),
            offsets: all()
                .map(|(number, offset, _)| (*number, *offset))
                .collect(),
            ..CpuFacts::default()
        }
    }
}

const COMMON: &str = "fpu tsc cx8 sep cmov clflush mmx fxsr sse sse2 syscall rdtscp lm pni pclmulqdq ssse3 fma cx16 sse4_1 \
    sse4_2 movbe popcnt aes xsave avx f16c rdrand lahf_lm abm fsgsbase bmi1 avx2 bmi2 xsaveopt";

pub(crate) const MODELS: [Model; 8] = [
    // GenuineIntel00306F2_HaswellEP_05_CPUID.txt
    Model {
        name: "Haswell",
        flags: "erms",
        components: &[(2, 576, 256)],
        cpuid: [0x7ffe_fbff, 0x0000_37ab, 0x0000_0021, 0x0000_0001],
    },
    // GenuineIntel0050654_SkylakeXeon_20_CPUID.txt
    Model {
        name: "Skylake-SP",
        flags: "3dnowprefetch hle erms rtm mpx avx512f avx512dq rdseed adx clflushopt clwb avx512cd avx512bw \
            avx512vl xsavec xgetbv1 pku ospke",
        components: &[(2, 576, 256), (3, 960, 64), (4, 1024, 64), (5, 1088, 64), (6, 1152, 512), (7, 1664, 1024), (9, 2688, 8)],
        cpuid: [0x7ffe_fbff, 0xd39f_fffb, 0x0000_0121, 0x0000_000f],
    },
    // GenuineIntel00606A6_ICX_CPUID3.txt
    Model {
        name: "Ice Lake",
        flags: "3dnowprefetch hle erms rtm avx512f avx512dq rdseed adx avx512ifma clflushopt clwb avx512cd sha_ni \
            avx512bw avx512vl xsavec xgetbv1 avx512vbmi pku avx512_vbmi2 gfni vaes vpclmulqdq avx512_vnni \
            avx512_bitalg avx512_vpopcntdq rdpid fsrm ospke",
        components: &[(2, 576, 256), (5, 1088, 64), (6, 1152, 512), (7, 1664, 1024), (9, 2688, 8)],
        cpuid: [0x7ffe_fbff, 0xf3bf_bfff, 0x0000_0121, 0x0000_000f],
    },
    // GenuineIntel00806F8_SapphireRapids_06_CPUID.txt
    Model {
        name: "Sapphire Rapids",
        flags: "3dnowprefetch hle erms rtm avx512f avx512dq rdseed adx avx512ifma clflushopt clwb avx512cd sha_ni \
            avx512bw avx512vl xsavec xgetbv1 avx_vnni avx512_bf16 avx512vbmi pku waitpkg avx512_vbmi2 gfni vaes \
            vpclmulqdq avx512_vnni avx512_bitalg avx512_vpopcntdq rdpid cldemote movdiri movdir64b enqcmd fsrm \
            serialize tsxldtrk ibt amx_bf16 avx512_fp16 amx_tile amx_int8 ospke",
        components: &[(2, 576, 256), (5, 1088, 64), (6, 1152, 512), (7, 1664, 1024), (9, 2688, 8), (17, 2752, 64), (18, 2816, 8192)],
        cpuid: [0x7ffe_fbff, 0xf3bf_bffb, 0x0000_0121, 0x0000_001f],
    },
    // AuthenticAMD0830F10_K17_Rome_CPUID7.txt
    Model {
        name: "Zen 2",
        flags: "mmxext fxsr_opt sse4a misalignsse 3dnowprefetch mwaitx rdseed adx clflushopt clwb sha_ni xsavec \
            xgetbv1 clzero rdpru rdpid",
        components: &[(2, 576, 256)],
        cpuid: [0x7ed8_320b, 0x219c_91a9, 0x75c2_37ff, 0x0000_000f],
    },
    // AuthenticAMD0A00F11_K19_Milan_02_CPUID.txt
    Model {
        name: "Zen 3",
        flags: "mmxext fxsr_opt sse4a misalignsse 3dnowprefetch mwaitx erms rdseed adx clflushopt clwb sha_ni xsavec \
            xgetbv1 clzero rdpru pku vaes vpclmulqdq rdpid fsrm ospke",
        components: &[(2, 576, 256), (9, 2432, 8)],
        cpuid: [0x7eda_320b, 0x219c_97a9, 0x75c2_37ff, 0x0000_000f],
    },
    // AuthenticAMD0A10F11_K19_Genoa_02_CPUID.txt
    Model {
        name: "Zen 4",
        flags: "mmxext fxsr_opt sse4a misalignsse 3dnowprefetch mwaitx erms avx512f avx512dq rdseed adx avx512ifma \
            clflushopt clwb avx512cd sha_ni avx512bw avx512vl xsavec xgetbv1 avx512_bf16 clzero rdpru avx512vbmi \
            pku avx512_vbmi2 gfni vaes vpclmulqdq avx512_vnni avx512_bitalg avx512_vpopcntdq rdpid fsrm ospke",
        components: &[(2, 576, 256), (5, 832, 64), (6, 896, 512), (7, 1408, 1024), (9, 2432, 8)],
        cpuid: [0x7efa_320b, 0xf1bf_97a9, 0x75c2_37ff, 0x0000_000f],
    },
    // AuthenticAMD0B00F21_K20_Turin_01_CPUID.txt
    Model {
        name: "Zen 5",
        flags: "mmxext fxsr_opt sse4a misalignsse 3dnowprefetch mwaitx erms avx512f avx512dq rdseed adx avx512ifma \
            clflushopt clwb avx512cd sha_ni avx512bw avx512vl xsavec xgetbv1 avx_vnni avx512_bf16 clzero rdpru \
            avx512vbmi pku avx512_vbmi2 gfni vaes vpclmulqdq avx512_vnni avx512_bitalg avx512_vpopcntdq rdpid \
            movdiri movdir64b fsrm avx512_vp2intersect ospke",
        components: &[(2, 576, 256), (5, 832, 64), (6, 896, 512), (7, 1408, 1024), (9, 2432, 8)],
        cpuid: [0x7efa_320b, 0xf1bf_97ab, 0x75c2_37ff, 0x0000_000f],
    },
];
