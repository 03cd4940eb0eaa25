// SPDX-License-Identifier: GPL-2.0

//! Captures the address space: its layout, auxiliary vector and VMAs.

use crate::kx::bpf::MapRef;
use crate::kx::mm::Mm;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::vdso;
use crate::resources::files::Files;
use crate::resources::records::Records;
use crate::sys;
use kernel::bindings;
use pmig_wire::mm::setting;
use pmig_wire::mm::vma;
use pmig_wire::mm::Memory;
use pmig_wire::mm::ProtectionKeys;
use pmig_wire::mm::Vma;
use pmig_wire::mm::LOCK_FUTURE;
use pmig_wire::mm::LOCK_ON_FAULT;
use pmig_wire::vdso::VvarWord;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Returns the per-mm settings in wire format.
fn settings(mm: &Mm) -> u32 {
    let found = mm.mm_settings();
    let mut all = 0;
    for (mask, ours) in [
        (1 << bindings::MMF_HAS_MDWE, setting::DENY_WRITE_EXECUTE),
        (
            1 << bindings::MMF_HAS_MDWE_NO_INHERIT,
            setting::DENY_WRITE_EXECUTE_ALONE,
        ),
        (sys::PMIG_MM_NO_THP, setting::NO_HUGE_PAGES),
        (sys::PMIG_MM_THP_IF_ADVISED, setting::HUGE_PAGES_IF_ADVISED),
        (1 << bindings::MMF_VM_MERGE_ANY, setting::MERGE),
    ] {
        if found.flags & mask != 0 {
            all |= ours;
        }
    }
    // The `*_READY` bit of each membarrier registration (kernel/sched/membarrier.c).
    for (bit, ours) in [
        (0, setting::BARRIER_PRIVATE),
        (2, setting::BARRIER_GLOBAL),
        (4, setting::BARRIER_SYNC_CORE),
        (6, setting::BARRIER_RSEQ),
    ] {
        if found.membarrier & (1 << bit) != 0 {
            all |= ours;
        }
    }
    all
}

/// Captures the address space, and adds the mapped files to `files`.
pub(crate) fn capture(records: &mut Records, mm: &Mm, files: &mut Files) -> Result {
    let mappings = mm.mappings()?;
    let bounds = mm.boundaries();
    let is_special = |flags: u64| flags & vma::SPECIAL != 0;
    let first = mappings.iter().find(|mapping| is_special(mapping.flags));
    let last = mappings
        .iter()
        .rev()
        .find(|mapping| is_special(mapping.flags));
    let mut lock_flags = 0;
    if bounds.locks_future {
        lock_flags |= LOCK_FUTURE;
    }
    if bounds.locks_on_fault {
        lock_flags |= LOCK_ON_FAULT;
    }
    let memory = Memory {
        start_code: U64::new(bounds.start_code),
        end_code: U64::new(bounds.end_code),
        start_data: U64::new(bounds.start_data),
        end_data: U64::new(bounds.end_data),
        start_brk: U64::new(bounds.start_brk),
        brk: U64::new(bounds.brk),
        start_stack: U64::new(bounds.start_stack),
        arg_start: U64::new(bounds.arg_start),
        arg_end: U64::new(bounds.arg_end),
        env_start: U64::new(bounds.env_start),
        env_end: U64::new(bounds.env_end),
        vvar_start: U64::new(first.map_or(0, |mapping| mapping.start)),
        vdso_start: U64::new(if first.is_some() { bounds.vdso } else { 0 }),
        vdso_end: U64::new(last.map_or(0, |mapping| mapping.end)),
        map_base: U64::new(bounds.map_base),
        lock_flags: U32::new(lock_flags),
        settings: U32::new(settings(mm)),
    };
    records.add_with_tail(&memory, &mm.auxv()?)?;
    let found = mm.mm_settings();
    if found.protection_keys != 0 {
        records.add(&ProtectionKeys {
            allocated: U16::new(found.protection_keys),
            execute_only: U16::new(found.execute_only_key),
        })?;
    }
    for mapping in mappings {
        let is_map = mapping.file.as_ref().and_then(MapRef::of).is_some();
        let (file, extra) = match mapping.file {
            Some(file) => files.mapped(file)?,
            None => (0, 0),
        };
        let own = match extra {
            // Its pages are ordinary ones, and migrate with the map's contents (array_map_mmap(),
            // kernel/bpf/arraymap.c).
            _ if is_map => mapping.flags & !vma::DEVICE,
            // The file is kernel-internal; the program sees anonymous memory.
            vma::SHARED_ANONYMOUS => mapping.flags & !vma::FILE,
            // Its pages are ordinary ones that the ring keeps (io_region_mmap() of io_uring/memmap.c).
            vma::RING => mapping.flags & !vma::DEVICE,
            // It is created and destroyed with its AIO context.
            vma::AIO => mapping.flags & !vma::FILE,
            _ => mapping.flags,
        };
        let record = Vma {
            start: U64::new(mapping.start),
            end: U64::new(mapping.end),
            offset: U64::new(mapping.offset),
            flags: U64::new(own | extra),
            file: U32::new(file),
            page_shift: mapping.page_shift,
            protection_key: mapping.protection_key,
            reserved: [0; 2],
        };
        if let Some(own) = &mapping.policy {
            let mut policy = own.record();
            policy.start = record.start;
            policy.end = record.end;
            records.add_with_tail(&policy, own.nodes())?;
        }
        records.add(&record)?;
    }
    Ok(())
}

/// Captures the vvar pages of a frozen task. All processes of a tree have the same, as they share a time namespace.
pub(crate) fn vvar(records: &mut Records, task: &Task) -> Result {
    let words = vdso::constant_vvar(task)?;
    let offsets = (0..u32::MAX).step_by(size_of::<u64>());
    for (offset, value) in offsets.zip(words.iter()).filter(|(_, value)| **value != 0) {
        records.add(&VvarWord {
            offset: U32::new(offset),
            value: U64::new(*value),
        })?;
    }
    Ok(())
}
