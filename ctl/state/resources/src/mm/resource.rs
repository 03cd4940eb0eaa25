// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the address space. Its records are in the section of their process.

use crate::engine::prelude::*;
use pmig_compat::kernel_features;
use pmig_core::obstacle::destination;
use pmig_image::process::Image;
use pmig_sys::procfs::system::available_memory;
use pmig_wire::mm::setting;
use pmig_wire::mm::vma;

pub(crate) struct MmResource;

impl Resource for MmResource {
    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        // Locked memory is a quota, and mapped files are checked by path.
        for image in &tree.processes {
            let locked = image
                .vmas
                .iter()
                .filter(|one| one.flags.get() & vma::LOCKED != 0);
            found
                .quotas
                .lock(locked.map(|one| one.end.get().saturating_sub(one.start.get())));
        }
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs.held_files.extend(
            tree.processes
                .iter()
                .map(|image| image.process.executable.get()),
        );
    }

    fn stages(&self) -> &'static [Stage] {
        &[CheckHost(check_memory), CheckHost(check_features)]
    }
}

fn check_features(tree: &Tree, check: &mut Check<'_>) {
    let any = |has: fn(&Image) -> bool| tree.processes.iter().any(has);
    let has_guards = any(|image| !image.guards.is_empty());
    kernel_features::GUARD_REGIONS.require(has_guards, &mut check.report);
    let advises = any(|image| image.memory.settings.get() & setting::HUGE_PAGES_IF_ADVISED != 0);
    kernel_features::THP_IF_ADVISED.require(advises, &mut check.report);
}

/// Extra mappings of a vessel during restore, such as the stub's code, the control memory and a temporary one.
const OWN_MAPPINGS: usize = 4;

/// Memory that must remain available, in bytes.
const RESERVE: u64 = 32 << 20;

/// Returns the largest number of mappings that one vessel needs.
fn mappings(tree: &Tree) -> u64 {
    let most = tree.processes.iter().map(|image| image.vmas.len()).max();
    (most.unwrap_or(0) + OWN_MAPPINGS) as u64
}

/// Reports a lack of memory, and more mappings than `vm.max_map_count`.
fn check_memory(tree: &Tree, check: &mut Check<'_>) {
    if let Some(available) = available_memory()
        && check.resident.saturating_add(RESERVE) > available
    {
        let (need, have) = (check.resident >> 20, available >> 20);
        let text = format!("{need} MiB needed, {have} MiB available");
        check.report.add(&destination::NOT_ENOUGH_MEMORY, text);
    }
    if let Some(limit) = check.limit(tree, "vm/max_map_count", mappings) {
        let count = mappings(tree);
        if count > limit {
            let text = format!("{count}, the limit is {limit}");
            check.report.add(&destination::MAPPING_LIMIT, text);
        }
    }
}
