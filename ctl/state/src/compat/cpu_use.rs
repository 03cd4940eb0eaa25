// SPDX-License-Identifier: GPL-2.0
//! Checks that the destination has the CPU features that the processes use, and makes room for its registers.
//!
//! A program can query CPUID at any time, and what it concluded cannot be observed: PostgreSQL chooses some functions at
//! their first call. So code is assumed to use every feature for which it has instructions, and generated code all
//! features. The exception is glibc, whose conclusions [can be read](super::glibc).

use crate::arch;
use crate::arch::Context;
use crate::compat::cpu::CpuFacts;
use crate::compat::cpu::PKRU;
use crate::compat::glibc;
use crate::compat::glibc::CpuFeatures;
use crate::compat::glibc::Trampoline;
use crate::compat::instructions;
use crate::compat::instructions::Instructions;
use crate::image::process::Image;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use crate::image::vdso::retired;
use pmig_core::obstacle::destination::CPU_FEATURES;
use pmig_core::obstacle::destination::CPU_STATE;
use pmig_host::found::Found;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::collections::btree_map::Entry;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::Mutex;

/// Protection key flags. glibc contains their instructions, but only a process that has allocated a key executes them.
const KEYS: [&str; 2] = ["pku", "ospke"];
/// Maximum number of stack bytes that are searched for signal frames.
const STACK: u64 = 8 << 20;
/// The same for frames of the loader, whose calls are shallow. Frames further up are stale.
const LOADER_STACK: u64 = 2 << 10;
/// Maximum number of file mappings in a cache.
const CACHE_CAPACITY: usize = 4096;

/// What a mapping of a file contains.
struct Code {
    /// Empty if they were not wanted, and none of them can be an unknown `XSAVE`.
    instructions: Instructions,
    trampolines: Vec<Trampoline>,
}

/// By file, range and whether all instructions are decoded.
type Cache = Mutex<BTreeMap<([u64; 6], bool), Arc<Code>>>;

/// Returns the host TID through which the memory of the process at an index is accessed.
pub type Tids<'a> = &'a dyn Fn(usize) -> Option<u32>;

/// Returns the obstacles to moving the processes from this host's CPU `here` to the CPU `there`.
pub fn check(tree: &Tree, here: &CpuFacts, there: &CpuFacts) -> io::Result<Vec<Found>> {
    // Avoids reading the code again while the processes are frozen.
    static CACHE: Cache = Mutex::new(BTreeMap::new());
    let tids = |index: usize| tree.processes.get(index).map(Image::host_tid);
    Checker::new(tree, here, there, &CACHE).run(&tids)
}

/// Returns whether any process of the CPU `then` can go on unchanged on the CPU `now`.
pub fn always_fits(then: &CpuFacts, now: &CpuFacts) -> bool {
    then.fits(now)
}

/// Like [`check`] for a checkpoint that was taken on the CPU `then`. Its vessels must have all their pages.
pub fn check_restored(
    tree: &Tree,
    then: &CpuFacts,
    now: &CpuFacts,
    vessels: Tids<'_>,
) -> io::Result<Vec<Found>> {
    // Its inode numbers are those of another host.
    Checker::new(tree, then, now, &Cache::default()).run(vessels)
}

/// Raises the frame sizes of the loader in each vessel to what this host's `cpu` needs.
///
/// They are those of the CPU on which the program has started, and `XSAVE` would write beyond them.
pub fn grow_loader_frames(tree: &Tree, cpu: &CpuFacts, vessels: Tids<'_>) -> io::Result<()> {
    let mut known = BTreeMap::new();
    for (index, image) in tree.processes.iter().enumerate() {
        let loader = code_mappings(tree, image).filter(|one| glibc::is_loader(tree, image, one));
        for mapping in loader {
            let Some(key) = cache_key(tree, mapping) else {
                continue;
            };
            let tid = vessels(index).ok_or(io::ErrorKind::NotFound)?;
            let path = procfs::path::mem(tid);
            // Unlike `process_vm_writev`, this can write to RELRO pages.
            let memory = File::options().read(true).write(true).open(path)?;
            let start = mapping.start.get();
            let trampolines = match known.entry(key) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let code = read(tid, Image::range(mapping))?;
                    // Only the end of a mapping can be beyond that of its file.
                    if code.is_empty() {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    entry.insert(Trampoline::find(&code))
                }
            };
            for trampoline in trampolines {
                let (address, mut size) = (start.wrapping_add(trampoline.size_word), [0; 8]);
                memory.read_exact_at(&mut size, address)?;
                let (size, needed) = (u64::from_le_bytes(size), trampoline.frame_size(cpu));
                if !is_size_word(image, address, size) {
                    return Err(io::Error::other("its size word is unknown"));
                }
                if (1..needed).contains(&size) {
                    memory.write_all_at(&needed.to_le_bytes(), address)?;
                }
            }
        }
    }
    Ok(())
}

/// Returns whether a word can be the frame size of a trampoline. That is 0 if the program has started without XSAVE,
/// and does not use the trampoline.
fn is_size_word(image: &Image, address: u64, size: u64) -> bool {
    let is_private = |one: &Vma| one.flags.get() & vma::SHARED == 0;
    image.mapping_at(address).is_some_and(is_private)
        && (size == 0 || Trampoline::SIZES.contains(&size) && size.is_multiple_of(64))
}

/// One check of a tree.
struct Checker<'a> {
    tree: &'a Tree,
    here: &'a CpuFacts,
    there: &'a CpuFacts,
    cache: &'a Cache,
    /// The flags that `there` lacks, until an obstacle names them.
    missing: Vec<&'a str>,
    /// Whether `XSAVE` can write more there, until an obstacle says so.
    area_grows: bool,
    found: Vec<Found>,
}

/// The loader of one process.
#[derive(Default)]
struct Loader {
    /// With the address of their mapping.
    trampolines: Vec<(u64, Trampoline)>,
    features: Option<CpuFeatures>,
}

impl<'a> Checker<'a> {
    fn new(tree: &'a Tree, here: &'a CpuFacts, there: &'a CpuFacts, cache: &'a Cache) -> Self {
        let is_larger = there.xcr0 & !here.xcr0 != 0 || there.xstate_size > here.xstate_size;
        Self {
            tree,
            here,
            there,
            cache,
            missing: here.missing_on(there),
            area_grows: here.xcr0 != 0 && is_larger,
            found: Vec::new(),
        }
    }

    fn run(mut self, tids: Tids<'_>) -> io::Result<Vec<Found>> {
        let tree = self.tree;
        if self.here.fits(self.there) {
            return Ok(Vec::new());
        }
        for flag in arch::VDSO_FEATURES {
            if !tree.vdso.calls.is_empty() && self.missing.contains(&flag) {
                let text = format!("{flag} in an interrupted vDSO call");
                self.found.push(Found::new(&CPU_FEATURES, text));
            }
        }
        let lacks_keys = KEYS.iter().any(|flag| self.missing.contains(flag));
        for (index, image) in tree.processes.iter().enumerate() {
            if lacks_keys && image.keys.is_some_and(|own| own.allocated.get() > 1) {
                self.found
                    .push(Found::new(&CPU_FEATURES, "protection keys"));
            }
            let owner = &tree.processes[tree.memory_of(index)];
            let tid = tids(index).ok_or(io::ErrorKind::NotFound)?;
            let loader = match self.loader(owner, tid)? {
                Some(loader) => loader,
                // It runs, and has exited or called `execve` since the survey. The freeze checks again.
                None if !image.threads.iter().any(|one| Context::of(one).is_some()) => continue,
                None => {
                    let text = format!("the loader of process {} is unknown", image.pid());
                    self.found.push(Found::new(&CPU_STATE, text));
                    continue;
                }
            };
            for mapping in code_mappings(tree, image) {
                self.check_mapping(tid, mapping, &loader)?;
            }
            let layout_differs = !self.here.has_layout_of(self.there);
            for thread in image.threads.iter().filter(|_| layout_differs) {
                if let Some(text) = self.thread_obstacle(owner, tid, thread, &loader)? {
                    let text = format!("thread {} {text}", thread.tid());
                    self.found.push(Found::new(&CPU_STATE, text));
                }
            }
        }
        Ok(self.found)
    }

    /// Returns `None` if a trampoline does not lead to a size word.
    fn loader(&self, image: &Image, tid: u32) -> io::Result<Option<Loader>> {
        let (tree, mut loader) = (self.tree, Loader::default());
        for mapping in code_mappings(tree, image).filter(|one| glibc::is_loader(tree, image, one)) {
            let (start, code) = (mapping.start.get(), self.code(tid, mapping)?);
            for trampoline in code.iter().flat_map(|code| &code.trampolines) {
                let address = start.wrapping_add(trampoline.size_word);
                let size = arch::word(&read(tid, address..address.saturating_add(8))?, 0);
                if !size.is_some_and(|size| is_size_word(image, address, size)) {
                    return Ok(None);
                }
                if loader.features.is_none() {
                    let before = address.saturating_sub(CpuFeatures::REACH)..address;
                    let before = read(tid, before)?;
                    let is_whole = before.len() as u64 == CpuFeatures::REACH;
                    loader.features = CpuFeatures::find(&before).filter(|_| is_whole);
                }
                loader.trampolines.push((start, trampoline.clone()));
            }
        }
        Ok(Some(loader))
    }

    fn check_mapping(&mut self, tid: u32, mapping: &Vma, loader: &Loader) -> io::Result<()> {
        if self.missing.is_empty() && !self.area_grows {
            return Ok(());
        }
        let code = self.code(tid, mapping)?;
        let name = match self.tree.file(mapping.file.get()) {
            Some(file) if code.is_some() => file.display(),
            _ => "code generated at run time".to_owned(),
        };
        let is_glibc = glibc::is_library(&name);
        let is_used = |flag: &&str| {
            let is_ruled_out = |features: &CpuFeatures| features.rule_out(flag);
            let is_unused = KEYS.contains(flag) || loader.features.iter().any(is_ruled_out);
            let contains = |code: &Arc<Code>| code.instructions.use_flag(flag);
            !(is_glibc && is_unused) && code.as_ref().is_none_or(contains)
        };
        let used: Vec<_>;
        (used, self.missing) = self.missing.iter().copied().partition(is_used);
        if !used.is_empty() {
            let text = format!("{} in {name}", used.join(", "));
            self.found.push(Found::new(&CPU_FEATURES, text));
        }
        let is_grown = |save: u64| {
            let mut all = loader.trampolines.iter();
            all.any(|(start, one)| (*start, one.save) == (mapping.start.get(), save))
        };
        let mut saves = code.iter().flat_map(|code| {
            let of_trampolines = code.trampolines.iter().map(|one| one.save);
            of_trampolines.chain(code.instructions.saves.iter().copied())
        });
        if self.area_grows && !saves.all(is_grown) {
            let text = format!("{name} may have too small an XSAVE buffer");
            self.found.push(Found::new(&CPU_STATE, text));
            self.area_grows = false;
        }
        Ok(())
    }

    /// Says why a thread cannot go on with another XSAVE layout. Most of that is only known while it is frozen.
    fn thread_obstacle(
        &self,
        image: &Image,
        tid: u32,
        thread: &ThreadImage,
        loader: &Loader,
    ) -> io::Result<Option<&'static str>> {
        /// What `AT_MINSIGSTKSZ` adds to the XSAVE area.
        const FRAME_OVERHEAD: u64 = 944;
        let (here, there) = (self.here, self.there);
        let altstack = 1..there.sigframe_area().size + FRAME_OVERHEAD;
        if there.sigframe_area().size > here.sigframe_area().size
            && altstack.contains(&thread.thread.altstack_size.get())
        {
            return Ok(Some("has too small an alternate signal stack"));
        }
        let Some(context) = Context::of(thread) else {
            return Ok(None);
        };
        if arch::components_in_use(thread) & !(there.xcr0 | arch::LEGACY_COMPONENTS | PKRU) != 0 {
            return Ok(Some("uses registers that the destination lacks"));
        }
        let stack = read_stack(image, tid, context)?;
        // The kernel silently clears the registers of a frame that it does not understand
        // (`check_xstate_in_sigframe()`, arch/x86/kernel/fpu/signal.c).
        let mut areas = arch::SigframeArea::find(&stack, context);
        if !here.is_prefix_of(there) && areas.any(|area| area != there.sigframe_area()) {
            return Ok(Some("seems to be in a signal handler"));
        }
        let trampoline_at = |address: u64| {
            let mut all = loader.trampolines.iter();
            let found = all.find(|(start, one)| one.code.contains(&address.wrapping_sub(*start)));
            found.map(|(_, trampoline)| trampoline)
        };
        // A return address is directly below its frame, and `XRSTOR` faults on components that the CPU lacks.
        let is_foreign_frame = |offset: usize| {
            let trampoline = trampoline_at(arch::word(&stack, offset)?)?;
            let header = offset + 8 + trampoline.area as usize + arch::XSAVE_HEADER;
            let (used, compacted) = (arch::word(&stack, header)?, arch::word(&stack, header + 8)?);
            let saved = (used | compacted) & !(1 << 63);
            let is_intact = saved & !trampoline.components == 0;
            let has_moved = compacted == 0 && !here.has_offsets_of(there, used);
            Some(is_intact && (saved & !there.xcr0 != 0 || has_moved))
        };
        let mut contexts = Context::of_signal_frames(&stack).chain([context]);
        let mut top = (0..LOADER_STACK as usize).step_by(8);
        let is_in_loader = contexts.any(|one| trampoline_at(one.instruction).is_some())
            || top.any(|offset| is_foreign_frame(offset) == Some(true));
        Ok(is_in_loader.then_some("seems to be in the dynamic linker"))
    }

    /// Returns what a mapping contains, or `None` if that can change.
    fn code(&self, tid: u32, mapping: &Vma) -> io::Result<Option<Arc<Code>>> {
        let Some(file) = cache_key(self.tree, mapping) else {
            return Ok(None);
        };
        let wants_all = !self.missing.is_empty();
        for key in [(file, true), (file, wants_all)] {
            if let Some(code) = lock(self.cache).get(&key) {
                return Ok(Some(code.clone()));
            }
        }
        let bytes = read(tid, Image::range(mapping))?;
        let trampolines = Trampoline::find(&bytes);
        let is_known = |save: u64| trampolines.iter().any(|one| one.save == save);
        let decodes = wants_all || !instructions::possible_saves(&bytes).all(is_known);
        let code = Arc::new(Code {
            instructions: Instructions::decode(if decodes { &bytes } else { &[] }),
            trampolines,
        });
        let mut cache = lock(self.cache);
        if cache.len() >= CACHE_CAPACITY {
            cache.clear();
        }
        if bytes.len() as u64 == mapping.end.get() - mapping.start.get() {
            cache.insert((file, decodes), code.clone());
        }
        Ok(Some(code))
    }
}

/// Returns the executable mappings, except the vDSO's.
fn code_mappings<'a>(tree: &'a Tree, image: &'a Image) -> impl Iterator<Item = &'a Vma> {
    let is_code = |one: &&Vma| one.flags.get() & (vma::EXEC | vma::SPECIAL) == vma::EXEC;
    let all = image.vmas.iter().filter(is_code);
    all.filter(|one| retired(tree, one).is_none())
}

/// Identifies the contents of a mapping, unless they can change.
fn cache_key(tree: &Tree, mapping: &Vma) -> Option<[u64; 6]> {
    let is_fixed = mapping.flags.get() & (vma::WRITE | vma::SHARED) == 0;
    let file = &tree.file(mapping.file.get()).filter(|_| is_fixed)?.file;
    Some([
        file.device.get(),
        file.inode.get(),
        file.mtime_seconds.get() as u64,
        file.mtime_nanoseconds.get().into(),
        mapping.offset.get(),
        mapping.end.get() - mapping.start.get(),
    ])
}

/// Reads a stack from the word of its stack pointer upwards.
pub(crate) fn read_stack(image: &Image, tid: u32, context: Context) -> io::Result<Vec<u8>> {
    let start = context.stack & !7;
    let end = image.mapping_at(start).map_or(start, |one| one.end.get());
    read(tid, start..end.min(start.saturating_add(STACK)))
}

/// Reads process memory. The result may be short, because the process may be running.
fn read(tid: u32, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(procfs::path::mem(tid)).and_then(|mut memory| {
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

#[cfg(test)]
mod tests;
