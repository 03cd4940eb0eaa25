// SPDX-License-Identifier: GPL-2.0
//! Restores the address space layout: the mappings and their attributes, without page contents.

use crate::aio;
use crate::engine::fdstore::FdStore;
use crate::io_uring;
use crate::sysv;
use libc::MADV_MERGEABLE;
use libc::MADV_UNMERGEABLE;
use linux_raw_sys::general;
use pmig_compat::arch;
use pmig_core::vma::to_mmap;
use pmig_core::vma::MAP_ANONYMOUS;
use pmig_core::vma::MAP_FIXED_NOREPLACE;
use pmig_core::vma::MAP_HUGE_SHIFT;
use pmig_core::vma::PROT_READ;
use pmig_core::vma::PROT_WRITE;
use pmig_host::error::VesselError;
use pmig_image::limits::ADDRESS_END;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_sys::pagemap;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_vessels::advice::advise;
use pmig_vessels::advice::length;
use pmig_vessels::advice::name;
use pmig_vessels::maps::maps;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::syscall_list::What;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::setting;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::mm::LOCK_FUTURE;
use pmig_wire::mm::LOCK_ON_FAULT;
use std::ops::Range;
use std::os::fd::OwnedFd;

/// Number of system calls after which a list of mappings is executed.
const BATCH: usize = 8192;
const NO_FILE: u64 = u64::MAX;
const MADV_GUARD_INSTALL: i32 = general::MADV_GUARD_INSTALL as i32;
const SYS_MSEAL: libc::c_long = general::__NR_mseal as libc::c_long;

fn has(one: &Vma, flags: u64) -> bool {
    one.flags.get() & flags != 0
}

/// Returns whether this is a private hugetlb mapping, anonymous or file-backed.
fn is_private_huge(one: &Vma) -> bool {
    has(one, vma::HUGETLB) && !has(one, vma::SHARED)
}

/// Appends the calls that map `one`, backed by the fd `file`.
pub fn map(list: &mut List, one: &Vma, file: Option<u32>) -> Result<(), VesselError> {
    let unsupported = |_| VesselError::Unsupported {
        object: format!("{} with the flags {:#x}", name(one), one.flags.get()),
    };
    let mapping = to_mmap(one.flags.get()).map_err(unsupported)?;
    let size = u32::from(one.page_shift) << MAP_HUGE_SHIFT;
    let mut flags = mapping.flags | MAP_FIXED_NOREPLACE | size;
    if file.is_some() {
        // Shared anonymous memory is backed by a file too.
        flags &= !MAP_ANONYMOUS;
    }
    // The module can write to huge pages only through a writable mapping; `finish` restores the protection.
    let prot = match is_private_huge(one) {
        true => mapping.prot | PROT_READ | PROT_WRITE,
        false => mapping.prot,
    };
    let is_huge = has(one, vma::HUGETLB);
    let at_first = if is_huge && file.is_some() {
        // Mapping beyond the end for writing would extend the file (hugetlbfs_file_mmap(), fs/hugetlbfs/inode.c).
        prot & !PROT_WRITE
    } else if has(one, vma::ACCOUNT) && !is_huge && !has(one, vma::EXEC | vma::SHARED) {
        // A mapping that was once writable keeps `VM_ACCOUNT`, and does not merge with neighbours that lack it.
        prot | PROT_WRITE
    } else {
        prot
    };
    let descriptor = file.map_or(NO_FILE, u64::from);
    // The offset of anonymous memory is meaningless.
    let offset = file.map_or(0, |_| one.offset.get());
    let (start, size) = (one.start.get(), length(one));
    let arguments = args![start, size, at_first, flags, descriptor, offset];
    let what = What::Mapping("map");
    list.expect(what, libc::SYS_mmap, arguments, start);
    if prot != at_first {
        let what = What::Mapping("protect");
        list.call(what, libc::SYS_mprotect, args![start, size, prot]);
    }
    advise(list, one);
    Ok(())
}

/// Appends the call that maps the vDSO unless it was inherited. This must come first: the address is only a hint, which
/// the kernel honours while nothing is mapped nearby.
fn map_vdso(list: &mut List, image: &Image, parent: Option<&Image>) {
    let start = image.memory.vvar_start.get();
    if start != 0 && !parent.is_some_and(|parent| has_same_vdso(image, parent)) {
        list.call(
            "map the vdso",
            arch::MAP_VDSO.0,
            args![arch::MAP_VDSO.1, start],
        );
    }
}

fn has_same_vdso(image: &Image, other: &Image) -> bool {
    let place = |image: &Image| (image.memory.vvar_start, image.memory.vdso_end);
    place(image) == place(other)
}

/// Returns the calls that unmap what a vessel has inherited, directly or not, but does not share with `parent`:
/// everything except the sorted ranges `kept`, the stub and an identical vDSO. They also drop the inherited pages whose
/// contents differ.
pub fn part(vessel: &Vessel, image: &Image, parent: Option<&Image>, kept: &[Range<u64>]) -> List {
    let mut stays: Vec<Range<u64>> = kept.to_vec();
    stays.push(vessel.stub());
    if parent.is_some_and(|parent| has_same_vdso(image, parent)) {
        stays.push(image.memory.vvar_start.get()..image.memory.vdso_end.get());
    }
    stays.retain(|range| !range.is_empty());
    stays.sort_by_key(|range| range.start);
    let mut list = List::new();
    let mut from = 0;
    for range in stays
        .iter()
        .chain(std::iter::once(&(ADDRESS_END..ADDRESS_END)))
    {
        if from < range.start {
            let arguments = args![from, range.start - from];
            list.call("unmap inherited mappings", libc::SYS_munmap, arguments);
        }
        from = from.max(range.end);
    }
    for range in image.inherited.iter().flatten() {
        let (start, end) = (range.start.get(), range.end.get());
        const MADV_DONTNEED: u64 = libc::MADV_DONTNEED as u64;
        let arguments = args![start, end.saturating_sub(start), MADV_DONTNEED];
        list.call("drop pages", libc::SYS_madvise, arguments);
    }
    list
}

/// Creates all mappings except the sorted ranges `kept`, which are inherited.
pub fn map_all(
    vessel: &Vessel,
    image: &Image,
    store: &FdStore,
    kept: &[Range<u64>],
) -> Result<(), VesselError> {
    io_uring::restore::map(vessel, image, store)?;
    let mut list = List::new();
    aio::restore::reserve(&mut list, image);
    let apart = vma::SPECIAL | vma::SYSV | vma::RING | vma::AIO;
    for one in image.vmas.iter().filter(|one| !has(one, apart)) {
        let file = match has(one, vma::FILE | vma::SHARED_ANONYMOUS) {
            true => Some(store.fd_to_map(one)?),
            false => None,
        };
        for part in ranges::subtract(&[Image::range(one)], kept) {
            let mut piece = *one;
            let before = part.start.saturating_sub(one.start.get());
            piece.start.set(part.start);
            piece.end.set(part.end);
            piece.offset.set(one.offset.get().saturating_add(before));
            map(&mut list, &piece, file)?;
        }
        if list.len() >= BATCH {
            vessel.run(&std::mem::take(&mut list))?;
        }
    }
    vessel.run(&list)?;
    sysv::restore::attach(vessel, image, &store.states.get())
}

/// Sets the `mm_struct` boundaries, the auxiliary vector and the executable with `PR_SET_MM_MAP`, and maps the vDSO.
/// The calls of `list` come first. `executable` is an fd of the vessel.
pub fn set_boundaries(
    vessel: &Vessel,
    mut list: List,
    image: &Image,
    parent: Option<&Image>,
    executable: Option<u32>,
) -> Result<(), VesselError> {
    const PR_SET_MM: u64 = libc::PR_SET_MM as u64;
    const PR_SET_MM_MAP: u64 = libc::PR_SET_MM_MAP as u64;
    const SIZE: usize = 104;
    let memory = &image.memory;
    let numbers = [
        memory.start_code,
        memory.end_code,
        memory.start_data,
        memory.end_data,
        memory.start_brk,
        memory.brk,
        memory.start_stack,
        memory.arg_start,
        memory.arg_end,
        memory.env_start,
        memory.env_end,
    ];
    let mut words: Vec<u64> = numbers.iter().map(|number| number.get()).collect();
    words.push(0);
    // The record has all of the source's `saved_auxv`, and that of an older kernel is shorter.
    let entries = image
        .auxv
        .chunks(16)
        .position(|entry| entry.starts_with(&[0; 8]));
    let size = entries.map_or(image.auxv.len(), |count| {
        (16 * (count + 1)).min(image.auxv.len())
    }) as u64;
    words.push(size | u64::from(executable.unwrap_or(u32::MAX)) << 32);
    const WHAT: &str = "set the boundaries of the address space";
    let set_as = |opener: Opener, list: &mut List| {
        let (auxv, map) = (list.data(&image.auxv), list.words(&words));
        opener.begin(list);
        let call = list.attempt(
            WHAT,
            libc::SYS_prctl,
            args![PR_SET_MM, PR_SET_MM_MAP, map, SIZE],
        );
        opener.end(list);
        if opener == Opener::Root {
            map_vdso(list, image, parent);
        }
        if size != 0 {
            let address = list.address_of(auxv, vessel.list_address());
            list.set_word(map, 88, address);
        }
        Ok::<_, VesselError>(vessel.run(list)?.of(call))
    };
    let mut result = set_as(Opener::Root, &mut list)?;
    // A file server that squashes root lets only the user execute his program.
    if result == -i64::from(libc::EACCES) && Opener::of(image) != Opener::Root {
        result = set_as(Opener::of(image), &mut List::new())?;
    }
    if result < 0 {
        return Err(VesselError::call(WHAT, result));
    }
    Ok(())
}

const PR_SET_THP_DISABLE: u64 = libc::PR_SET_THP_DISABLE as u64;
const PR_SET_MDWE: u64 = libc::PR_SET_MDWE as u64;
const PR_SET_MEMORY_MERGE: u64 = libc::PR_SET_MEMORY_MERGE as u64;

/// Restores the transparent huge page setting, which must precede the contents.
pub fn choose(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let mut list = List::new();
    set_thp(&mut list, image);
    vessel.run(&list).map(drop)
}

/// Appends the call of [`choose`].
pub fn set_thp(list: &mut List, image: &Image) {
    const PR_THP_DISABLE_EXCEPT_ADVISED: u64 = 2;
    let settings = image.memory.settings.get();
    // Children inherit the setting, so it is always set.
    let (disable, how) = match settings & (setting::NO_HUGE_PAGES | setting::HUGE_PAGES_IF_ADVISED)
    {
        0 => (0, 0),
        setting::NO_HUGE_PAGES => (1, 0),
        _ => (1, PR_THP_DISABLE_EXCEPT_ADVISED),
    };
    let arguments = args![PR_SET_THP_DISABLE, disable, how, 0, 0];
    list.call("set PR_SET_THP_DISABLE", libc::SYS_prctl, arguments);
}

/// Disables transparent huge pages until [`choose`].
pub fn hold_huge_pages(vessel: &Vessel) -> Result<(), VesselError> {
    let arguments = args![PR_SET_THP_DISABLE, 1, 0, 0, 0];
    vessel.call("disable transparent huge pages", libc::SYS_prctl, arguments)?;
    Ok(())
}

/// Creates a userfaultfd for a vessel's memory, and moves it to the agent.
pub fn supply(vessel: &Vessel) -> Result<OwnedFd, VesselError> {
    let arguments = args![libc::O_CLOEXEC | libc::O_NONBLOCK];
    let number = vessel.call("create a userfaultfd", libc::SYS_userfaultfd, arguments)?;
    let name = (vessel.pid(), number as u32);
    let copy = process::copy_descriptor(name).map_err(VesselError::agent("copy a userfaultfd"))?;
    vessel.call("close a userfaultfd", libc::SYS_close, args![number])?;
    Ok(copy)
}

/// Appends the `membarrier` registrations.
fn register(list: &mut List, settings: u32) {
    // `MEMBARRIER_CMD_REGISTER_*` of include/uapi/linux/membarrier.h.
    for (ours, command) in [
        (setting::BARRIER_GLOBAL, 1u64 << 2),
        (setting::BARRIER_PRIVATE, 1 << 4),
        (setting::BARRIER_SYNC_CORE, 1 << 6),
        (setting::BARRIER_RSEQ, 1 << 8),
    ] {
        if settings & ours != 0 {
            let what = "register for membarrier";
            list.call(what, libc::SYS_membarrier, args![command, 0, 0]);
        }
    }
}

/// Appends the KSM settings. `PR_SET_MEMORY_MERGE` marks all eligible mappings, and the program may have unmarked some.
fn merge(list: &mut List, image: &Image) {
    let all = image.memory.settings.get() & setting::MERGE != 0;
    if all {
        let arguments = args![PR_SET_MEMORY_MERGE, 1, 0, 0, 0];
        list.call("enable KSM", libc::SYS_prctl, arguments);
    }
    for one in image.vmas.iter().filter(|one| !has(one, vma::SPECIAL)) {
        let advice = match has(one, vma::MERGEABLE) {
            true => MADV_MERGEABLE,
            false if all => MADV_UNMERGEABLE,
            false => continue,
        };
        let what = What::Mapping("madvise");
        let arguments = args![one.start.get(), length(one), advice];
        list.call(what, libc::SYS_madvise, arguments);
    }
}

/// Appends the guard regions. Installing one discards its pages, so they follow the contents, and precede `mlock`,
/// which forbids it.
fn guard(list: &mut List, image: &Image) {
    for one in &image.guards {
        let (start, end) = (one.start.get(), one.end.get());
        let what = format!("install the guard region {start:x}-{end:x}");
        let arguments = args![start, end.saturating_sub(start), MADV_GUARD_INSTALL];
        list.call(what, libc::SYS_madvise, arguments);
    }
}

/// Appends the calls that must follow the contents: hugetlb protections, KSM, guard regions and `mlock`.
pub fn finish(list: &mut List, image: &Image) {
    for one in &image.vmas {
        let (start, size) = (one.start.get(), length(one));
        if is_private_huge(one) {
            let prot = to_mmap(one.flags.get()).map_or(0, |mapping| mapping.prot);
            if prot & (PROT_READ | PROT_WRITE) != (PROT_READ | PROT_WRITE) {
                let what = What::Mapping("protect");
                list.call(what, libc::SYS_mprotect, args![start, size, prot]);
            }
        }
    }
    merge(list, image);
    guard(list, image);
    for one in image.vmas.iter().filter(|one| has(one, vma::LOCKED)) {
        const MLOCK_ONFAULT: u64 = libc::MLOCK_ONFAULT as u64;
        let how = if has(one, vma::LOCK_ON_FAULT) {
            MLOCK_ONFAULT
        } else {
            0
        };
        let what = What::Mapping("lock");
        let arguments = args![one.start.get(), length(one), how];
        // As for the program itself, a page that cannot be faulted in is not an error.
        let is_touchable = has(one, vma::READ | vma::WRITE | vma::EXEC)
            && !has(one, vma::MAYBE_GUARD | vma::PROTECTION_KEY);
        if is_touchable {
            list.call(what, libc::SYS_mlock2, arguments);
        } else {
            list.attempt(what, libc::SYS_mlock2, arguments);
        }
    }
    register(list, image.memory.settings.get());
    let future = image.memory.lock_flags.get();
    if future & LOCK_FUTURE != 0 {
        const MCL_FUTURE: u64 = libc::MCL_FUTURE as u64;
        const MCL_ONFAULT: u64 = libc::MCL_ONFAULT as u64;
        let on_fault = if future & LOCK_ON_FAULT != 0 {
            MCL_ONFAULT
        } else {
            0
        };
        list.call(
            "lock future mappings",
            libc::SYS_mlockall,
            args![MCL_FUTURE | on_fault],
        );
    }
}

/// Restores the LDT entries, which all threads share. Each is a `struct user_desc`.
pub fn segment(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    const WRITE: u64 = 0x11;
    let mut list = List::new();
    for one in image.segments.iter().filter(|one| one.tid.get() == 0) {
        let parts = [one.number, one.base, one.limit, one.flags];
        let bytes = parts.map(|part| part.get().to_le_bytes()).concat();
        let place = list.data(&bytes);
        let what = format!("set LDT entry {}", one.number.get());
        // `modify_ldt` returns 32 bits, so an errno looks like a positive result.
        let arguments = args![WRITE, place, bytes.len()];
        list.expect(what, libc::SYS_modify_ldt, arguments, 0);
    }
    vessel.run(&list)?;
    Ok(())
}

/// Appends `mseal` and `PR_SET_MDWE`, which forbid later changes to mappings.
pub fn seal(list: &mut List, image: &Image) {
    for one in image
        .vmas
        .iter()
        .filter(|one| has(one, vma::SEALED) && !has(one, vma::SPECIAL))
    {
        let what = What::Mapping("seal");
        list.call(what, SYS_MSEAL, args![one.start.get(), length(one), 0]);
    }
    let settings = image.memory.settings.get();
    if settings & setting::DENY_WRITE_EXECUTE != 0 {
        // PR_MDWE_REFUSE_EXEC_GAIN and PR_MDWE_NO_INHERIT.
        let alone = settings & setting::DENY_WRITE_EXECUTE_ALONE != 0;
        let how = if alone { 1 | 2 } else { 1 };
        let what = "set PR_SET_MDWE";
        list.call(what, libc::SYS_prctl, args![PR_SET_MDWE, how, 0, 0, 0]);
    }
}

/// Merges adjacent ranges.
fn join(ranges: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut joined: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => joined.push(range),
        }
    }
    joined
}

/// Checks that the vessel's mappings cover exactly the ranges of the image, apart from the stub.
///
/// Only the vDSO was not mapped at a fixed address, so its place and the total size tell. A listing costs more than all else
/// that a small process needs, and is left to name the difference.
pub fn verify(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let failed = || VesselError::agent("read the vessel's mappings");
    let (pid, vdso) = (vessel.pid(), image.memory.vdso_start.get());
    let mut all = Vec::from_iter(image.vmas.iter().map(Image::range));
    all.push(vessel.stub());
    if procfs::maps::total_size(pid).map_err(failed())? == ranges::bytes(&all)
        && (vdso == 0 || pagemap::is_vdso_at(pid, vdso).map_err(failed())?)
    {
        return Ok(());
    }
    let maps = maps(pid).map_err(failed())?;
    let found = maps
        .iter()
        .find(|(_, name)| name == "[vdso]")
        .map_or(0, |(range, _)| range.start);
    if found != vdso {
        return Err(VesselError::Misplaced {
            start: found,
            end: found,
        });
    }
    let stub = vessel.stub();
    let inside = |range: &Range<u64>| range.start >= stub.start && range.end <= stub.end;
    let are = join(
        maps.into_iter()
            .map(|(range, _)| range)
            .filter(|range| !inside(range)),
    );
    let must = join(image.vmas.iter().map(Image::range));
    if are == must {
        return Ok(());
    }
    let odd = are.iter().find(|range| !must.contains(range));
    let missing = must.iter().find(|range| !are.contains(range));
    let range = missing.or(odd).cloned().unwrap_or_default();
    Err(VesselError::Misplaced {
        start: range.start,
        end: range.end,
    })
}
