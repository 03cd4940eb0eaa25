// SPDX-License-Identifier: GPL-2.0
//! Checks that the destination has the CPU features that the processes use.
//!
//! A program queries CPUID once, and what it concluded cannot be observed. So it is assumed to use every feature for
//! which its code has instructions, and all features if it generates code at run time.

use crate::arch;
use crate::compat::cpu::CpuFacts;
use crate::image::process::Image;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use crate::image::vdso::retired;
use iced_x86::CpuidFeature;
use iced_x86::Decoder;
use iced_x86::DecoderOptions;
use pmig_core::obstacle::destination::CPU_FEATURES;
use pmig_core::obstacle::destination::CPU_STATE;
use pmig_host::found::Found;
use pmig_host::view;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::ops::Range;
use std::sync::Mutex;

/// `/proc/cpuinfo` flags that only affect speed, or whose instructions are no-ops on other CPUs.
const HARMLESS: [&str; 6] = ["erms", "fsrm", "hle", "mpx", "ibt", "user_shstk"];
/// Protection key flags. glibc contains their instructions, but only a process that has allocated a key executes them.
const KEYS: [&str; 2] = ["pku", "ospke"];
const C_LIBRARY: &str = "/libc.so.6";
/// The XSAVE components beyond SSE that glibc saves during lazy binding (`STATE_SAVE_MASK`, sysdeps/x86/sysdep.h).
const SAVED_BY_LOADER: u64 = 0b1110_1100 | 1 << 19;
/// `FP_XSTATE_MAGIC1`, its offset in the FPU state of a signal frame, and the alignment of that state
/// (arch/x86/include/uapi/asm/sigcontext.h).
const FRAME_MAGIC: [u8; 4] = *b"SXPF";
const FRAME_MAGIC_AT: u64 = 464;
const FRAME_ALIGNMENT: u64 = 64;
/// Maximum number of stack bytes scanned.
const STACK: u64 = 8 << 20;
/// Maximum number of file mappings whose required features are cached.
const CACHE_CAPACITY: usize = 4096;

type Features = BTreeSet<CpuidFeature>;

/// Returns the obstacles to moving the processes from this host's CPU `here` to the CPU `there`.
pub fn check(tree: &Tree, here: &CpuFacts, there: &CpuFacts) -> io::Result<Vec<Found>> {
    let missing = here
        .features
        .difference(&there.features)
        .map(String::as_str);
    let mut missing: Vec<_> = missing.filter(|flag| !HARMLESS.contains(flag)).collect();
    let lacks_keys = KEYS.iter().any(|flag| missing.contains(flag));
    let has_moved = || {
        tree.processes
            .iter()
            .any(|one| view::own_time_namespace(one.host_tid()).is_some())
    };
    let mut overflows = xsave_overflows(here, there, has_moved);
    let mut found = Vec::new();
    if !tree.vdso.calls.is_empty() {
        let lacking = arch::VDSO_FEATURES
            .iter()
            .filter(|flag| missing.contains(flag));
        found.extend(
            lacking.map(|flag| {
                Found::new(&CPU_FEATURES, format!("{flag} in an interrupted vDSO call"))
            }),
        );
    }
    for image in &tree.processes {
        if lacks_keys && image.keys.is_some_and(|own| own.allocated.get() > 1) {
            found.push(Found::new(&CPU_FEATURES, "protection keys"));
        }
        for code in image
            .vmas
            .iter()
            .filter(|one| one.flags.get() & (vma::EXEC | vma::SPECIAL) == vma::EXEC)
            .filter(|one| retired(tree, one).is_none())
        {
            if missing.is_empty() && !overflows {
                break;
            }
            let (name, needed) = required_features(tree, image, code)?;
            let is_used = |flag: &&str| {
                feature(flag).is_none_or(|one| needed.contains(&one))
                    && !(KEYS.contains(flag) && name.ends_with(C_LIBRARY))
            };
            let used: Vec<_>;
            (used, missing) = missing.into_iter().partition(is_used);
            if !used.is_empty() {
                found.push(Found::new(
                    &CPU_FEATURES,
                    format!("{} in {name}", used.join(", ")),
                ));
            }
            if overflows && is_used(&"xsave") {
                found.push(Found::new(
                    &CPU_STATE,
                    format!("{name} may have too small an XSAVE buffer"),
                ));
                overflows = false;
            }
        }
        for one in image
            .threads
            .iter()
            .filter(|_| !sigframes_compatible(here, there))
        {
            if is_in_handler(image, one)? {
                found.push(Found::new(
                    &CPU_STATE,
                    format!("thread {} seems to be in a signal handler", one.tid()),
                ));
            }
        }
    }
    Ok(found)
}

/// Like [`check`] for a checkpoint, whose processes are assumed to use all that their CPU had.
pub fn check_saved(then: &CpuFacts, now: &CpuFacts) -> Vec<Found> {
    let missing = then.features.difference(&now.features).map(String::as_str);
    let missing: Vec<_> = missing.filter(|flag| !HARMLESS.contains(flag)).collect();
    if !missing.is_empty() {
        return vec![Found::new(&CPU_FEATURES, missing.join(", "))];
    }
    let differs = xsave_overflows(then, now, || false) || !sigframes_compatible(then, now);
    Vec::from_iter(differs.then(|| Found::new(&CPU_STATE, "that of the checkpoint is another")))
}

/// Returns whether XSAVE on `there` may overflow a buffer that the process has sized. XSAVEC omits unused components,
/// but a process that `has_moved` may have started on a CPU without XSAVEC.
fn xsave_overflows(here: &CpuFacts, there: &CpuFacts, has_moved: impl Fn() -> bool) -> bool {
    here.xcr0 != 0
        && there.xcr0 & !here.xcr0 & SAVED_BY_LOADER != 0
        && (!here.features.contains("xsavec") || has_moved())
}

/// Returns whether the destination's kernel restores all registers from a signal frame written here
/// (`check_xstate_in_sigframe()`, arch/x86/kernel/fpu/signal.c). Otherwise it silently clears them.
fn sigframes_compatible(here: &CpuFacts, there: &CpuFacts) -> bool {
    (here.xcr0, here.xstate_size) == (there.xcr0, there.xstate_size)
        || here
            .offsets
            .iter()
            .all(|(number, offset)| there.offsets.get(number) == Some(offset))
}

/// Returns whether a thread has a signal frame, live or stale, on its stack. This is only known while it is frozen.
fn is_in_handler(image: &Image, one: &ThreadImage) -> io::Result<bool> {
    let stack = || {
        let pointer = arch::Context::of(one)?.stack;
        let end = image.mapping_at(pointer)?.end.get().min(pointer + STACK);
        Some(pointer.next_multiple_of(FRAME_ALIGNMENT) + FRAME_MAGIC_AT..end)
    };
    let bytes = stack().map_or(Ok(Vec::new()), |range| read(image, range))?;
    Ok(bytes
        .chunks(FRAME_ALIGNMENT as usize)
        .any(|line| line.starts_with(&FRAME_MAGIC)))
}

/// Reads process memory. The result may be short, because the process may be running.
fn read(image: &Image, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(procfs::path::mem(image.host_tid())).and_then(|mut memory| {
        memory.seek(SeekFrom::Start(range.start))?;
        memory
            .take(range.end.saturating_sub(range.start))
            .read_to_end(&mut bytes)
    });
    match read {
        Err(error)
            if !matches!(
                error.raw_os_error(),
                Some(libc::EIO | libc::ENOENT | libc::ESRCH)
            ) =>
        {
            Err(error)
        }
        _ => Ok(bytes),
    }
}

/// Returns the name of an executable mapping and the CPU features that its instructions need.
fn required_features(tree: &Tree, image: &Image, code: &Vma) -> io::Result<(String, Features)> {
    // Avoids reading the code again while the processes are frozen.
    static CACHE: Mutex<BTreeMap<[u64; 6], Features>> = Mutex::new(BTreeMap::new());
    let is_fixed = code.flags.get() & (vma::WRITE | vma::SHARED) == 0;
    let Some(of) = tree.file(code.file.get()).filter(|_| is_fixed) else {
        return Ok((
            "code generated at run time".to_owned(),
            CpuidFeature::values().collect(),
        ));
    };
    let (file, length) = (&of.file, code.end.get() - code.start.get());
    let key = [
        file.device.get(),
        file.inode.get(),
        file.mtime_seconds.get() as u64,
        file.mtime_nanoseconds.get().into(),
        code.offset.get(),
        length,
    ];
    let cache = || lock(&CACHE);
    if let Some(needed) = cache().get(&key) {
        return Ok((of.display(), needed.clone()));
    }
    let bytes = read(image, Image::range(code))?;
    let needed = features_of(&bytes);
    let mut cache = cache();
    if cache.len() >= CACHE_CAPACITY {
        cache.clear();
    }
    if bytes.len() as u64 == length {
        cache.insert(key, needed.clone());
    }
    Ok((of.display(), needed))
}

fn features_of(code: &[u8]) -> Features {
    let mut all = Features::new();
    for instruction in Decoder::new(64, code, DecoderOptions::NONE) {
        all.extend(instruction.cpuid_features());
    }
    all
}

/// Maps a `/proc/cpuinfo` flag to the decoder's feature. Callers treat an unknown flag as used.
fn feature(flag: &str) -> Option<CpuidFeature> {
    let name = match flag {
        "pni" => "sse3",
        "ospke" => "pku",
        "abm" => "lzcnt",
        "sha_ni" => "sha",
        "cx16" => "cmpxchg16b",
        "mwaitx" => "monitorx",
        "3dnowprefetch" => "prefetchw",
        same => same,
    };
    let plain = |name: &str| name.replace('_', "").to_lowercase();
    CpuidFeature::values().find(|one| plain(&format!("{one:?}")) == plain(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_intermediate_host_does_not_enlarge_xsave_buffers() {
        let cpu = |xcr0, flag: &str| CpuFacts {
            xcr0,
            features: [flag.to_owned()].into(),
            ..CpuFacts::default()
        };
        let (haswell, zen, skylake) = (cpu(7, "xsave"), cpu(7, "xsavec"), cpu(0xe7, "xsavec"));
        assert!(xsave_overflows(&haswell, &skylake, || false));
        assert!(!xsave_overflows(&haswell, &zen, || true));
        assert!(xsave_overflows(&zen, &skylake, || true));
        assert!(!xsave_overflows(&zen, &skylake, || false));
    }

    #[test]
    fn instructions_map_to_cpuinfo_flags() {
        // sha256msg1, vpaddb with ymm, pmulld
        let needed = features_of(b"\x0f\x38\xcc\xc1\xc5\xfd\xfc\xc1\x66\x0f\x38\x40\xc1");
        assert_eq!(
            needed,
            ["sha_ni", "avx2", "sse4_1"]
                .map(|flag| feature(flag).expect(flag))
                .into()
        );
        assert_eq!(feature("of_tomorrow"), None);
    }
}
