// SPDX-License-Identifier: GPL-2.0
//! Checks that the destination has the CPU features that the processes use, and makes room for its registers.
//!
//! A program can query CPUID at any time, and what it concluded cannot be observed: PostgreSQL chooses some functions at
//! their first call. So code is assumed to use every feature for which it has instructions, and generated code all
//! features. The exception is glibc, whose conclusions [can be read](super::glibc).

use crate::arch;
use crate::arch::Context;
use crate::cpu::CpuFacts;
use crate::cpu::PKRU;
use crate::elf;
use crate::glibc;
use crate::glibc::CpuFeatures;
use crate::glibc::Trampoline;
use crate::instructions;
use crate::instructions::Instructions;
use pmig_core::obstacle::destination::CPU_FEATURES;
use pmig_core::obstacle::destination::CPU_STATE;
use pmig_host::found::Found;
use pmig_host::view;
use pmig_image::process::Image;
use pmig_image::thread::ThreadImage;
use pmig_image::tree::Tree;
use pmig_image::vdso::retired;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::PAGE_SIZE;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::ops::Range;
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

/// Maximum number of bytes of code that are searched in one process. A user can map a sparse file of any size.
const MAX_CODE: u64 = 8 << 30;
/// Code is read in chunks of this size, each followed by enough to hold a trampoline that begins in it.
const CHUNK: usize = 1 << 20;
const OVERLAP: usize = 1 << 10;

/// What a mapping of a file contains.
#[derive(Default)]
struct Code {
    /// Whether any of it could be read.
    is_readable: bool,
    trampolines: Vec<Trampoline>,
    /// Whether any bytes outside of the trampolines look like `XSAVE`.
    may_save: bool,
    /// `None` unless they were needed.
    instructions: Option<Instructions>,
}

/// By file and range.
type Cache = Mutex<BTreeMap<[u64; 6], Arc<Code>>>;

/// Returns the host TID through which the memory of the process at an index is accessed.
type Tids<'a> = &'a dyn Fn(usize) -> Option<u32>;

/// The vessels of a tree, by index. They have their mappings, and have not sealed them yet.
pub trait Vessels {
    fn tid(&self, index: usize) -> Option<u32>;
    /// Waits for the page if post-copy has yet to deliver it.
    fn read_word(&self, index: usize, address: u64) -> io::Result<u64>;
    /// Writes to a private `mapping` that is readable and not executable, even if it is read-only.
    fn write_word(&self, index: usize, mapping: &Vma, address: u64, word: u64) -> io::Result<()>;
}

/// Returns the obstacles to moving the processes from this host's CPU `here` to the CPU `there`.
pub fn check(tree: &Tree, here: &CpuFacts, there: &CpuFacts) -> io::Result<Vec<Found>> {
    // Avoids reading the code again while the processes are frozen.
    static CACHE: Cache = Mutex::new(BTreeMap::new());
    let tids = |index: usize| tree.processes.get(index).map(Image::host_tid);
    let mut has_moved = false;
    for process in &tree.processes {
        has_moved = has_moved || view::own_time_namespace(process.host_tid())?.is_some();
    }
    Checker::new(tree, here, there, has_moved, &CACHE).run(&tids)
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
    tids: &dyn Fn(usize) -> Option<u32>,
) -> io::Result<Vec<Found>> {
    // Its inode numbers are those of another host.
    let cache = Cache::default();
    let mut checker = Checker::new(tree, then, now, false, &cache);
    // A checkpoint gets no benefit of the doubt if components move or vanish.
    checker.may_overflow |= !then.is_prefix_of(now) && then.saves_more_on(now, u64::MAX);
    checker.run(tids)
}

/// Raises the frame sizes of the loader in each vessel, if it saves more on the CPU `now` than on the CPU `then`.
///
/// They are those of the CPU on which the program has started, and `XSAVE` would write beyond them.
pub fn grow_loader_frames(
    tree: &Tree,
    then: &CpuFacts,
    now: &CpuFacts,
    vessels: &dyn Vessels,
) -> io::Result<()> {
    let cache = Cache::default();
    for (index, image) in tree.processes.iter().enumerate() {
        if tree.memory_of(index) != index || !frames_grow(tree, image, then, now) {
            continue;
        }
        if is_too_large(loader_mappings(tree, image)) {
            return Err(io::Error::other("it has too much code to search"));
        }
        let tid = vessels.tid(index).ok_or(io::ErrorKind::NotFound)?;
        for mapping in loader_mappings(tree, image) {
            let Some(code) = Code::of(tree, tid, mapping, &cache, &|_| false)? else {
                continue;
            };
            if !code.is_readable {
                return Err(io::Error::other("its code cannot be read"));
            }
            let all = code.trampolines.iter();
            for trampoline in all.filter(|one| then.saves_more_on(now, one.components)) {
                let unknown = || io::Error::other("its size word is unknown");
                let address = mapping.start.get().wrapping_add(trampoline.size_word);
                let data = image.mapping_at(address).ok_or_else(unknown)?;
                let (size, needed) = (
                    vessels.read_word(index, address)?,
                    trampoline.frame_size(now),
                );
                if !is_size_word(image, address, size) {
                    return Err(unknown());
                }
                if (1..needed).contains(&size) {
                    vessels.write_word(index, data, address, needed)?;
                }
            }
        }
    }
    Ok(())
}

/// Returns whether the loader of a process may need larger frames. This reads no code.
fn frames_grow(tree: &Tree, image: &Image, then: &CpuFacts, now: &CpuFacts) -> bool {
    // The loader can also be run as the program.
    let is_dynamic = || {
        glibc::interpreter(image).is_some()
            || loader_mappings(tree, image).any(|one| glibc::is_named(tree, one, &[glibc::LOADER]))
    };
    then.saves_more_on(now, glibc::SAVED_BY_BINDING)
        || then.saves_more_on(now, glibc::SAVED_BY_TLS) && is_dynamic()
}

/// Returns whether `XSAVE` can write more on `there`, and so beyond a buffer that pmig cannot enlarge.
fn saves_more(here: &CpuFacts, there: &CpuFacts) -> bool {
    // Not `xcr0`, which is also reported as 0 for a CPU that has XSAVE but no AVX.
    here.features.contains("xsave") && here.saves_more_on(there, u64::MAX)
}

/// Like [`saves_more`] for generated code, which is only suspected of such a buffer.
///
/// XSAVEC omits unused components, so a CPU that only adds to one with XSAVEC is accepted, unless the process
/// `has_moved` and may have started without it. So is one that only adds PKRU or AMX, which few programs save.
fn may_overflow(here: &CpuFacts, there: &CpuFacts, has_moved: bool) -> bool {
    let adds_vectors = there.xcr0 & !here.xcr0 & glibc::SAVED_BY_BINDING != 0;
    let only_adds = here.missing_on(there).is_empty();
    saves_more(here, there)
        && (!only_adds || adds_vectors && (has_moved || !here.features.contains("xsavec")))
}

/// Returns whether a word can be the frame size of a trampoline. That is 0 if the program has started without XSAVE,
/// and does not use the trampoline.
fn is_size_word(image: &Image, address: u64, size: u64) -> bool {
    let is_data = |one: &Vma| one.flags.get() & (vma::SHARED | vma::EXEC | vma::READ) == vma::READ;
    address.is_multiple_of(8)
        && image.mapping_at(address).is_some_and(is_data)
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
    /// The results of [`saves_more`] and [`may_overflow`], until an obstacle says so.
    saves_more: bool,
    may_overflow: bool,
    found: Vec<Found>,
}

/// The loader of one process.
#[derive(Default)]
struct Loader {
    /// With the address of their mapping.
    trampolines: Vec<(u64, Trampoline)>,
    features: Option<CpuFeatures>,
    /// The ISA level for which libc is compiled.
    isa_needed: Option<u32>,
}

impl<'a> Checker<'a> {
    fn new(
        tree: &'a Tree,
        here: &'a CpuFacts,
        there: &'a CpuFacts,
        has_moved: bool,
        cache: &'a Cache,
    ) -> Self {
        Self {
            tree,
            here,
            there,
            cache,
            missing: here.missing_on(there),
            saves_more: saves_more(here, there),
            may_overflow: may_overflow(here, there, has_moved),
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
            let grows = frames_grow(tree, owner, self.here, self.there);
            if self.searches_all() && is_too_large(code_mappings(tree, image))
                || grows && is_too_large(loader_mappings(tree, owner))
            {
                let text = format!(
                    "process {} has more than {} GiB of code to search",
                    image.pid(),
                    MAX_CODE >> 30
                );
                self.found.push(Found::new(&CPU_STATE, text));
                continue;
            }
            let loader = match self.loader(owner, tid)? {
                Some(loader) => loader,
                // Nothing is written to it, and nothing is ruled out.
                None if !grows => Loader::default(),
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

    /// Returns whether all code has to be searched, and not only the loader's.
    fn searches_all(&self) -> bool {
        !self.missing.is_empty() || self.saves_more || self.may_overflow
    }

    /// Returns `None` if its code cannot be searched, or a trampoline does not lead to a size word.
    fn loader(&self, image: &Image, tid: u32) -> io::Result<Option<Loader>> {
        let (tree, mut loader) = (self.tree, Loader::default());
        if is_too_large(loader_mappings(tree, image)) {
            return Ok(None);
        }
        for mapping in loader_mappings(tree, image) {
            let Some(code) = Code::of(tree, tid, mapping, self.cache, &|_| false)? else {
                continue;
            };
            if !code.is_readable {
                return Ok(None);
            }
            let start = mapping.start.get();
            for trampoline in &code.trampolines {
                let address = start.wrapping_add(trampoline.size_word);
                let size = arch::word(&read(tid, address..address.saturating_add(8))?, 0);
                if !size.is_some_and(|size| is_size_word(image, address, size)) {
                    return Ok(None);
                }
                // The table of a static program says nothing about a libc that it loads later.
                if loader.features.is_none() && glibc::is_named(tree, mapping, &[glibc::LOADER]) {
                    let before = address.saturating_sub(CpuFeatures::REACH)..address;
                    let before = read(tid, before)?;
                    let is_whole = before.len() as u64 == CpuFeatures::REACH;
                    loader.features = CpuFeatures::find(&before).filter(|_| is_whole);
                }
                loader.trampolines.push((start, trampoline.clone()));
            }
        }
        let mut all = image.vmas.iter();
        if let Some(first) = all.find(|one| glibc::is_named(tree, one, &[glibc::LIBC])) {
            let start = first.start.get();
            loader.isa_needed = elf::isa_needed(&read(tid, start..start + PAGE_SIZE)?);
        }
        Ok(Some(loader))
    }

    fn check_mapping(&mut self, tid: u32, mapping: &Vma, loader: &Loader) -> io::Result<()> {
        if !self.searches_all() {
            return Ok(());
        }
        let decodes = |code: &Code| !self.missing.is_empty() || code.may_save;
        let code = Code::of(self.tree, tid, mapping, self.cache, &decodes)?;
        let name = match self.tree.file(mapping.file.get()) {
            Some(file) if code.is_some() => file.display(),
            _ => "code generated at run time".to_owned(),
        };
        let is_glibc = code.is_some() && glibc::is_named(self.tree, mapping, &glibc::LIBRARIES);
        let is_used = |flag: &&str| {
            let is_ruled_out = |features: &CpuFeatures| features.rule_out(flag, loader.isa_needed);
            let is_unused = KEYS.contains(flag) || loader.features.iter().any(is_ruled_out);
            let contains =
                |code: &Arc<Code>| code.instructions.iter().any(|all| all.use_flag(flag));
            !(is_glibc && is_unused) && code.as_ref().is_none_or(contains)
        };
        let used: Vec<_>;
        (used, self.missing) = self.missing.iter().copied().partition(is_used);
        if !used.is_empty() {
            let text = format!("{} in {name}", used.join(", "));
            self.found.push(Found::new(&CPU_FEATURES, text));
        }
        let mut starts = loader.trampolines.iter().map(|(start, _)| *start);
        let is_loader = starts.any(|start| start == mapping.start.get());
        // Generated code can come to contain XSAVE at any time.
        let overflows = code.map_or(self.may_overflow, |code| {
            let has_own_buffer = code.instructions.iter().any(|all| all.has_other_save)
                || !is_loader && !code.trampolines.is_empty();
            has_own_buffer && (self.saves_more || self.may_overflow)
        });
        if overflows {
            let text = format!("{name} may have too small an XSAVE buffer");
            self.found.push(Found::new(&CPU_STATE, text));
            (self.saves_more, self.may_overflow) = (false, false);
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
            let reserved = stack.get(header + 16..header + 64)?;
            let is_intact = saved & !trampoline.components == 0
                && (compacted == 0 || compacted >> 63 != 0)
                && reserved.iter().all(|byte| *byte == 0);
            let has_moved = compacted == 0 && !here.has_offsets_of(there, used);
            Some(is_intact && (saved & !there.xcr0 != 0 || has_moved))
        };
        // Up to XSAVE the frame must be large enough, and after it its contents must be understood.
        let is_at_risk = |address: u64| {
            loader.trampolines.iter().any(|(start, one)| {
                let offset = address.wrapping_sub(*start);
                one.code.contains(&offset)
                    && match offset <= one.save {
                        true => here.saves_more_on(there, one.components),
                        false => !here.has_offsets_of(there, one.components),
                    }
            })
        };
        let mut contexts = Context::of_signal_frames(&stack).chain([context]);
        let mut top = (0..LOADER_STACK as usize).step_by(8);
        let is_in_loader = contexts.any(|one| is_at_risk(one.instruction))
            || may_be_called_by_loader(thread)
                && top.any(|offset| is_foreign_frame(offset) == Some(true));
        Ok(is_in_loader.then_some("seems to be in the dynamic linker"))
    }
}

/// Returns false for a thread in a system call that neither symbol lookup nor `malloc` makes. A frame of the loader on
/// its stack is stale, and would stay there as long as the thread waits.
fn may_be_called_by_loader(thread: &ThreadImage) -> bool {
    let Some(call) = arch::Syscall::of(thread) else {
        return true;
    };
    match call.number {
        // Their locks. Condition variables and `pthread_join` use `FUTEX_WAIT_BITSET`.
        libc::SYS_futex => matches!(
            call.second as i32 & !libc::FUTEX_PRIVATE_FLAG,
            libc::FUTEX_WAIT | libc::FUTEX_WAKE
        ),
        // `malloc` reads settings from procfs and sysfs, which never blocks.
        libc::SYS_read => call.result > 0,
        libc::SYS_openat
        | libc::SYS_close
        | libc::SYS_sched_getaffinity
        | libc::SYS_getrandom
        | libc::SYS_brk
        | libc::SYS_mmap
        | libc::SYS_mremap
        | libc::SYS_munmap
        | libc::SYS_mprotect
        | libc::SYS_madvise => true,
        _ => false,
    }
}

impl Code {
    /// Returns what a mapping contains, or `None` if that can change. `decodes` says whether its instructions are needed.
    fn of(
        tree: &Tree,
        tid: u32,
        mapping: &Vma,
        cache: &Cache,
        decodes: &dyn Fn(&Self) -> bool,
    ) -> io::Result<Option<Arc<Self>>> {
        let Some(key) = cache_key(tree, mapping) else {
            return Ok(None);
        };
        let is_enough = |code: &&Arc<Self>| code.instructions.is_some() || !decodes(code);
        if let Some(code) = lock(cache).get(&key).filter(is_enough) {
            return Ok(Some(code.clone()));
        }
        let (mut code, mut saves) = (Self::default(), Vec::new());
        let mut is_whole = for_each_chunk(tid, mapping, |bytes, offset, length| {
            let chunk = offset..offset + length as u64;
            code.is_readable = true;
            // Any beyond the maximum count as other uses of XSAVE.
            let found =
                Trampoline::find(bytes, offset).filter(|one| chunk.contains(&one.code.start));
            for one in found.take(Trampoline::MAX_COUNT - saves.len()) {
                saves.push(one.save);
                code.trampolines.push(one);
            }
            let mut possible = instructions::possible_saves(bytes).map(|save| offset + save);
            code.may_save |= possible.any(|save| chunk.contains(&save) && !saves.contains(&save));
            length
        })?;
        if decodes(&code) {
            let all = code.instructions.insert(Instructions::default());
            is_whole &= for_each_chunk(tid, mapping, |bytes, offset, length| {
                all.decode(bytes, offset, length, &saves)
            })?;
        }
        let (code, mut cache) = (Arc::new(code), lock(cache));
        if cache.len() >= CACHE_CAPACITY {
            cache.clear();
        }
        if is_whole {
            cache.insert(key, code.clone());
        }
        Ok(Some(code))
    }
}

/// Calls `visit` with each chunk and its overlap, its offset in the mapping and its length. That returns how many bytes
/// it has consumed. Returns whether the whole mapping could be read.
fn for_each_chunk(
    tid: u32,
    mapping: &Vma,
    mut visit: impl FnMut(&[u8], u64, usize) -> usize,
) -> io::Result<bool> {
    let (range, mut address) = (Image::range(mapping), mapping.start.get());
    while address < range.end {
        let bytes = read(
            tid,
            address..range.end.min(address + (CHUNK + OVERLAP) as u64),
        )?;
        if bytes.is_empty() {
            return Ok(false);
        }
        address += visit(&bytes, address - range.start, bytes.len().min(CHUNK)) as u64;
    }
    Ok(true)
}

/// Returns whether the mappings that would be read exceed [`MAX_CODE`].
fn is_too_large<'a>(mappings: impl Iterator<Item = &'a Vma>) -> bool {
    let fixed = mappings.filter(|one| is_fixed(one));
    fixed
        .map(|one| one.end.get() - one.start.get())
        .sum::<u64>()
        > MAX_CODE
}

/// Returns whether a mapping is of a file, and its contents cannot change.
fn is_fixed(mapping: &Vma) -> bool {
    mapping.file.get() != 0 && mapping.flags.get() & (vma::WRITE | vma::SHARED) == 0
}

/// Returns the executable mappings of the process's loader.
fn loader_mappings<'a>(tree: &'a Tree, image: &'a Image) -> impl Iterator<Item = &'a Vma> {
    code_mappings(tree, image).filter(move |one| glibc::is_loader(tree, image, one))
}

/// Returns the executable mappings, except the vDSO's.
fn code_mappings<'a>(tree: &'a Tree, image: &'a Image) -> impl Iterator<Item = &'a Vma> {
    let is_code = |one: &&Vma| one.flags.get() & (vma::EXEC | vma::SPECIAL) == vma::EXEC;
    let all = image.vmas.iter().filter(is_code);
    all.filter(|one| retired(tree, one).is_none())
}

/// Identifies the contents of a mapping, unless they can change.
fn cache_key(tree: &Tree, mapping: &Vma) -> Option<[u64; 6]> {
    let file = &tree
        .file(mapping.file.get())
        .filter(|_| is_fixed(mapping))?
        .file;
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
