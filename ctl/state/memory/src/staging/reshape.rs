// SPDX-License-Identifier: GPL-2.0
//! Changes staged mappings without losing their pages.

use crate::staging::mappings;
use crate::staging::mappings::Kept;
use crate::staging::mappings::PROTECTION;
use crate::staging::stale;
use pmig_core::vma::to_mmap;
use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_resources::mm;
use pmig_vessels::advice::advise;
use pmig_vessels::maps;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::ops::Range;

/// Maximum bytes of one `process_vm_readv`, and calls in one list.
const COPY_BYTES: u64 = 64 << 20;
const COPY_CALLS: usize = 16;
const READ_WRITE: u64 = vma::READ | vma::WRITE;

/// Appends a `madvise` for each range.
pub fn madvise(list: &mut List, ranges: &[Range<u64>], advice: i32) {
    for range in ranges {
        let arguments = args![range.start, range.end - range.start, advice];
        list.call("madvise staged memory", libc::SYS_madvise, arguments);
    }
}

fn protect(list: &mut List, range: &Range<u64>, flags: u64) {
    let prot = to_mmap(flags & PROTECTION).map_or(0, |mapping| mapping.prot);
    let arguments = args![range.start, range.end - range.start, prot];
    list.call("protect staged memory", libc::SYS_mprotect, arguments);
}

fn unmap(list: &mut List, range: &Range<u64>) {
    let arguments = args![range.start, range.end - range.start];
    list.call("unmap staged memory", libc::SYS_munmap, arguments);
}

fn map(list: &mut List, vma: &Vma, part: &Range<u64>) -> Result<(), VesselError> {
    let (start, end) = (part.start.into(), part.end.into());
    mm::restore::map(list, &Vma { start, end, ..*vma }, None)
}

/// Appends the calls that give `kept` its new flags, and drop its pages except the `valid` ones.
pub fn update(
    vessel: &Vessel,
    list: &mut List,
    kept: &[Kept],
    valid: &[Range<u64>],
) -> Result<(), VesselError> {
    let gaps = ranges::subtract(&mappings::addresses(kept), valid);
    let stale = stale::to_drop(vessel.pid(), &gaps);
    let stale = stale.map_err(VesselError::agent("scan staged memory"))?;
    madvise(list, &stale, libc::MADV_DONTNEED);
    for Kept { vma, old_flags } in kept {
        let (range, flags) = (Image::range(vma), vma.flags.get());
        // A mapping gets `VM_ACCOUNT` by becoming writable.
        if flags & !old_flags & vma::ACCOUNT != 0 && flags & vma::WRITE == 0 {
            protect(list, &range, READ_WRITE);
        }
        if (flags ^ old_flags) & PROTECTION != 0 {
            protect(list, &range, flags);
        }
        advise(list, vma);
    }
    Ok(())
}

/// Turns the mappings `old` of a staging vessel into `new`.
pub(crate) fn reshape(
    vessel: &Vessel,
    old: &[Vma],
    new: &[Vma],
    valid: &[Range<u64>],
) -> Result<(), VesselError> {
    let kept = mappings::kept(old, new);
    let stays = mappings::addresses(&kept);
    let mut list = List::new();
    let old = ranges::join(old.iter().map(Image::range).collect());
    for range in ranges::subtract(&old, &stays) {
        unmap(&mut list, &range);
    }
    update(vessel, &mut list, &kept, valid)?;
    for vma in new {
        for part in ranges::subtract(&[Image::range(vma)], &stays) {
            map(&mut list, vma, &part)?;
        }
    }
    vessel.run_long(list)?;
    merge(vessel, new, &kept, valid)
}

/// Makes one VMA of each of `vmas` that was assembled from parts, or the program could not grow it by `mremap`.
///
/// Parts with different `anon_vma`s do not merge, and an inherited one merges with no new one
/// (`is_mergeable_anon_vma()`, mm/vma.c). So all but the largest are mapped anew, and then that too.
pub fn merge(
    vessel: &Vessel,
    vmas: &[Vma],
    kept: &[Kept],
    valid: &[Range<u64>],
) -> Result<(), VesselError> {
    let kept: Vec<Range<u64>> = kept.iter().map(|part| Image::range(&part.vma)).collect();
    let is_assembled = |vma: &Vma, parts: &[Range<u64>]| {
        let whole = Image::range(vma);
        ranges::clip(parts, &whole)
            .next()
            .is_some_and(|part| part != whole)
    };
    let mut split: Vec<&Vma> = vmas.iter().filter(|vma| is_assembled(vma, &kept)).collect();
    for spares_largest in [true, false] {
        if split.is_empty() {
            break;
        }
        let actual = maps::ranges(vessel)?;
        split.retain(|vma| is_assembled(vma, &actual));
        for vma in &split {
            let mut parts: Vec<_> = ranges::clip(&actual, &Image::range(vma)).collect();
            parts.sort_by_cached_key(|part| {
                ranges::bytes(&ranges::clip(valid, part).collect::<Vec<_>>())
            });
            parts.truncate(parts.len() - usize::from(spares_largest));
            map_anew(vessel, vma, parts, valid)?;
        }
    }
    Ok(())
}

/// Replaces `parts` of `vma`, each within one VMA, by new mappings with copies of their `valid` pages.
fn map_anew(
    vessel: &Vessel,
    vma: &Vma,
    parts: Vec<Range<u64>>,
    valid: &[Range<u64>],
) -> Result<(), VesselError> {
    const WHAT: &str = "move staged memory aside";
    let whole = Image::range(vma);
    let (size, how) = (
        whole.end - whole.start,
        libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
    );
    let scratch = vessel.call(
        WHAT,
        libc::SYS_mmap,
        args![0, size, libc::PROT_NONE, how, -1, 0],
    )? as u64;
    let aside = |address: u64| scratch + (address - whole.start);
    let mut list = List::new();
    for part in &parts {
        let (size, how) = (
            part.end - part.start,
            libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED,
        );
        list.call(
            WHAT,
            libc::SYS_mremap,
            args![part.start, size, size, how, aside(part.start)],
        );
    }
    let parts = ranges::join(parts);
    parts
        .iter()
        .try_for_each(|part| map(&mut list, vma, part))?;
    let pages = ranges::intersect(valid, &parts);
    if !pages.is_empty() {
        protect(&mut list, &(scratch..scratch + size), vma::READ);
        protect(&mut list, &whole, READ_WRITE);
    }
    vessel.run_long(list)?;
    copy(vessel, &pages, aside)?;
    let mut list = List::new();
    protect(&mut list, &whole, vma.flags.get());
    unmap(&mut list, &(scratch..scratch + size));
    // The copy may have filled the gaps with transparent huge pages, which post-copy would take for present.
    madvise(
        &mut list,
        &ranges::subtract(&parts, &pages),
        libc::MADV_DONTNEED,
    );
    vessel.run_long(list)
}

/// Has a vessel fill the ranges `to` from the addresses that `from` gives for them.
pub(crate) fn copy(
    vessel: &Vessel,
    to: &[Range<u64>],
    from: impl Fn(u64) -> u64,
) -> Result<(), VesselError> {
    const WHAT: &str = "copy staged memory";
    let pieces: Vec<Range<u64>> = ranges::pieces(to, COPY_BYTES).collect();
    for pieces in pieces.chunks(COPY_CALLS) {
        let mut list = List::new();
        let pid = list.call(WHAT, libc::SYS_getpid, args![]);
        for piece in pieces {
            let size = piece.end - piece.start;
            let [to, from] =
                [piece.start, from(piece.start)].map(|start| list.words(&[start, size]));
            list.expect(
                WHAT,
                libc::SYS_process_vm_readv,
                args![pid, to, 1, from, 1, 0],
                size,
            );
        }
        vessel.run(&list)?;
    }
    Ok(())
}
