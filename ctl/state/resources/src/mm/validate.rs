// SPDX-License-Identifier: GPL-2.0
//! Validates the address space of a process: layout, mappings, guard regions, protection keys, NUMA policies, page
//! ranges.

use pmig_core::validate::map_base;
use pmig_image::cow::in_common;
use pmig_image::error::ImageError;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::mm::setting;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::mm::KEY_COUNT;
use pmig_wire::pages::PageRange;
use pmig_wire::record::Kind;
use pmig_wire::PAGE_SIZE;
use std::cell::LazyCell;
use std::ops::Range;

/// Maximum size of the auxiliary vector (`AT_VECTOR_SIZE`, with headroom).
const MAX_AUXV_BYTES: usize = 1024;
/// End of the user address space with five-level page tables.
const USER_END: u64 = 1 << 56;

pub(crate) fn memory(tree: &Tree, image: &Image) -> Result<(), ImageError> {
    if image.auxv.len() > MAX_AUXV_BYTES || !image.auxv.len().is_multiple_of(8) {
        return invalid(
            Kind::Memory,
            0,
            "the auxiliary vector has an impossible length",
        );
    }
    let boundaries = &image.memory;
    if boundaries.settings.get() & !setting::ALL != 0 {
        return invalid(Kind::Memory, 0, "unknown settings");
    }
    if map_base(boundaries).is_err() {
        return invalid(Kind::Memory, 0, "invalid mmap base");
    }
    let vdso = [
        boundaries.vvar_start,
        boundaries.vdso_start,
        boundaries.vdso_end,
    ];
    if !vdso.is_sorted_by_key(|address| address.get()) {
        return invalid(Kind::Memory, 0, "the vdso is out of order");
    }
    let mut end = 0;
    for one in &image.vmas {
        let (start, stop, flags) = (one.start.get(), one.end.get(), one.flags.get());
        if start >= stop || stop > USER_END {
            return invalid(
                Kind::Vma,
                start,
                "the mapping is empty or outside user addresses",
            );
        }
        if start % PAGE_SIZE != 0 || stop % PAGE_SIZE != 0 || one.offset.get() % PAGE_SIZE != 0 {
            return invalid(Kind::Vma, start, "the mapping is not a range of pages");
        }
        if start < end {
            return invalid(Kind::Vma, start, "the mappings are not in order or overlap");
        }
        end = stop;
        if one.offset.get().checked_add(stop - start).is_none() {
            return invalid(Kind::Vma, start, "the offset is too large");
        }
        let backed = flags & (vma::FILE | vma::SHARED_ANONYMOUS) != 0;
        if backed {
            resolve(tree, Kind::Vma, start, one.file.get())?;
        } else if one.file.get() != 0 {
            return invalid(Kind::Vma, start, "an anonymous mapping names a file");
        }
        if flags & vma::SHARED_ANONYMOUS != 0 && flags & vma::SHARED == 0 {
            return invalid(Kind::Vma, start, "shared anonymous memory is not shared");
        }
        let has_key = flags & vma::PROTECTION_KEY != 0;
        if one.protection_key >= KEY_COUNT || has_key != (one.protection_key != 0) {
            return invalid(Kind::Vma, start, "invalid protection key");
        }
    }
    Ok(())
}

/// Checks that each guard region lies within one mapping that may have guard regions.
pub(crate) fn guards(image: &Image) -> Result<(), ImageError> {
    let mut end = 0;
    for one in &image.guards {
        let (start, stop) = (one.start.get(), one.end.get());
        if start >= stop || start % PAGE_SIZE != 0 || stop % PAGE_SIZE != 0 {
            return invalid(Kind::GuardRegion, start, "it is not a range of pages");
        }
        if start < end {
            return invalid(Kind::GuardRegion, start, "they are not in order or overlap");
        }
        end = stop;
        let inside = image.mapping_at(start).is_some_and(|within| {
            stop <= within.end.get() && within.flags.get() & vma::MAYBE_GUARD != 0
        });
        if !inside {
            return invalid(
                Kind::GuardRegion,
                start,
                "it is not within a mapping that may have guard regions",
            );
        }
    }
    Ok(())
}

pub(crate) fn keys(image: &Image) -> Result<(), ImageError> {
    let Some(keys) = &image.keys else {
        let mut used = image.vmas.iter().filter(|one| one.protection_key != 0);
        return match used.next() {
            None => Ok(()),
            Some(_) => Err(ImageError::Missing(Kind::ProtectionKeys)),
        };
    };
    let (allocated, own) = (keys.allocated.get(), keys.execute_only.get());
    if allocated & 1 == 0 {
        return invalid(Kind::ProtectionKeys, 0, "the key 0 is not allocated");
    }
    if own >= KEY_COUNT.into() || allocated >> own & 1 == 0 {
        let reason = "the execute-only key is not allocated";
        return invalid(Kind::ProtectionKeys, own.into(), reason);
    }
    Ok(())
}

/// Checks that each NUMA policy is valid and belongs to a thread or a whole mapping.
pub(crate) fn policies(image: &Image) -> Result<(), ImageError> {
    let tids = LazyCell::new(|| image.tids());
    let mut last = None;
    for one in &image.policies {
        let policy = &one.policy;
        let (start, end, tid) = (policy.start.get(), policy.end.get(), policy.tid.get());
        let object = if tid == 0 { start } else { tid.into() };
        let wrong = |reason| invalid(Kind::MemoryPolicy, object, reason);
        if last.replace((tid, start)) == Some((tid, start)) {
            return Err(ImageError::Duplicate(Kind::MemoryPolicy, object));
        }
        if tid == 0 {
            let is_whole = image.mapping_at(start).is_some_and(|of| {
                Image::range(of) == (start..end) && of.flags.get() & vma::POLICY != 0
            });
            if !is_whole {
                return wrong("it belongs to no mapping");
            }
        } else if !tids.contains(&tid) || start != 0 || end != 0 {
            return wrong("it belongs to no thread");
        }
        if let Some(reason) = one.flaw() {
            return wrong(reason);
        }
    }
    Ok(())
}

/// Checks that the ranges excluded from inheritance lie within what the process maps like its parent.
pub(crate) fn inherited(tree: &Tree, image: &Image) -> Result<(), ImageError> {
    let Some(ranges) = &image.inherited else {
        return Ok(());
    };
    let pid = u64::from(image.pid());
    let parent = tree
        .place_of(image.process.parent_pid.get())
        .and_then(|place| tree.processes.get(tree.memory_of(place)));
    let Some(parent) = parent.filter(|_| image.sharing.memory.get() == 0) else {
        return invalid(Kind::Inherited, pid, "no parent to inherit pages from");
    };
    let common = in_common(parent, image);
    let mut end = 0;
    for range in ranges {
        let (from, to) = (range.start.get(), range.end.get());
        let first = common.partition_point(|part| part.end <= from);
        let is_inside = common
            .get(first)
            .is_some_and(|part| part.start <= from && to <= part.end);
        let is_pages = from % PAGE_SIZE == 0 && to % PAGE_SIZE == 0 && from < to;
        if !is_pages || from < end || !is_inside {
            return invalid(
                Kind::Inherited,
                from,
                "the range is not mapped alike in parent and child",
            );
        }
        end = to;
    }
    Ok(())
}

/// Checks that the pages left to post-copy lie in mappings that are eligible for it.
pub(crate) fn left_behind(tree: &Tree, place: usize, image: &Image) -> Result<(), ImageError> {
    let all = &image.left_behind;
    let Some(first) = all.first() else {
        return Ok(());
    };
    let is_good = |one: &PageRange| {
        let (start, end) = (one.start.get(), one.end.get());
        start < end && start % PAGE_SIZE == 0 && end % PAGE_SIZE == 0
    };
    let is_sorted = all.is_sorted_by(|one, next| one.end.get() <= next.start.get());
    let mappings = ranges::join(tree.supplied(place));
    if !is_sorted || !all.iter().all(is_good) || !ranges::subtract(all, &mappings).is_empty() {
        let reason = "the pages are not eligible for post-copy";
        return invalid(Kind::LeftBehind, first.start.get(), reason);
    }
    Ok(())
}

/// Checks that pre-copied pages lie in private mappings without huge pages; all others are transferred differently.
pub(crate) fn sent_ahead(image: &Image) -> Result<(), ImageError> {
    let private = image.vmas.iter();
    let private = private.filter(|one| one.flags.get() & vma::SHARED == 0 && one.page_shift == 0);
    let private: Vec<Range<u64>> = private.map(Image::range).collect();
    let mut end = 0;
    for range in &image.sent_ahead {
        let (from, to) = (range.start.get(), range.end.get());
        let is_pages = from % PAGE_SIZE == 0 && to % PAGE_SIZE == 0 && from < to;
        // A range may span adjacent mappings.
        let first = private.partition_point(|part| part.end <= from);
        let mut reached = from;
        for part in private.get(first..).unwrap_or_default() {
            if part.start > reached || reached >= to {
                break;
            }
            reached = part.end;
        }
        if !is_pages || from < end || reached < to {
            return invalid(
                Kind::SentAhead,
                from,
                "the range is not within private mappings",
            );
        }
        end = to;
    }
    Ok(())
}

/// Checks that each mapping flagged with a NUMA policy has a policy record.
pub(crate) fn complete_policies(image: &Image) -> Result<(), ImageError> {
    let has = |one: &&Vma| one.flags.get() & vma::POLICY != 0;
    let described = |one: &Vma| image.policy(0, one.start.get()).is_some();
    match image.vmas.iter().filter(has).all(described) {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::MemoryPolicy)),
    }
}
