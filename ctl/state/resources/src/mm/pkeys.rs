// SPDX-License-Identifier: GPL-2.0
//! Restores memory protection keys: each key is allocated, execute-only or free as on the source.

use pmig_core::vma::to_mmap;
use pmig_core::vma::PROT_EXEC;
use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::vma;
use pmig_wire::mm::ProtectionKeys;
use pmig_wire::mm::Vma;
use pmig_wire::mm::KEY_COUNT;
use pmig_wire::PAGE_SIZE;

/// Returns whether the kernel assigns its execute-only key to this mapping.
fn is_execute_only(one: &Vma) -> bool {
    one.flags.get() & (vma::READ | vma::WRITE | vma::EXEC) == vma::EXEC
}

/// Returns the keys of a process that uses any, or that has execute-only mappings.
fn used(image: &Image) -> Option<&ProtectionKeys> {
    let uses = |one: &Vma| one.protection_key != 0 || is_execute_only(one);
    image
        .keys
        .as_ref()
        .filter(|keys| keys.allocated.get() != 1 || image.vmas.iter().any(uses))
}

/// Returns whether `key` is allocated.
fn has(keys: &ProtectionKeys, key: u8) -> bool {
    keys.allocated.get() >> key & 1 != 0
}

/// Allocates all keys, so that the kernel takes none for execute-only mappings and any key can be assigned, even one
/// that the program has freed. Keys inherited from the creating vessel are freed first.
pub fn take(vessel: &Vessel, tree: &Tree, image: &Image) -> Result<(), VesselError> {
    if !tree.processes.iter().any(|image| used(image).is_some()) {
        return Ok(());
    }
    let mut list = List::new();
    for key in 1..KEY_COUNT {
        let what = format!("free the protection key {key}");
        list.attempt(what, libc::SYS_pkey_free, args![u32::from(key)]);
    }
    if used(image).is_some() {
        for key in 1..KEY_COUNT {
            let what = format!("allocate the protection key {key}");
            list.expect(what, libc::SYS_pkey_alloc, args![0, 0], key.into());
        }
    }
    vessel.run(&list)?;
    Ok(())
}

/// Assigns keys to mappings, lets the kernel allocate its execute-only key, and frees the keys that the program has not
/// allocated. All processes must exist, so that none inherits this state.
pub fn finish(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let Some(keys) = used(image) else {
        return Ok(());
    };
    let mut list = List::new();
    for one in image.vmas.iter().filter(|one| one.protection_key != 0) {
        let prot = to_mmap(one.flags.get()).map_or(0, |mapping| mapping.prot);
        let (start, end) = (one.start.get(), one.end.get());
        list.call(
            format!("give mapping {start:x}-{end:x} its protection key"),
            libc::SYS_pkey_mprotect,
            args![
                start,
                end.saturating_sub(start),
                prot,
                u32::from(one.protection_key)
            ],
        );
    }
    vessel.run_long(list)?;
    let mut list = List::new();
    let own = keys.execute_only.get();
    if own != 0 {
        // The kernel takes the only free key for the first execute-only mapping.
        let what = "allocate the execute-only protection key";
        list.call(what, libc::SYS_pkey_free, args![u32::from(own)]);
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        let arguments = args![0, PAGE_SIZE, PROT_EXEC, flags, -1, 0];
        let place = list.call(what, libc::SYS_mmap, arguments);
        let full = -i64::from(libc::ENOSPC);
        list.expect(what, libc::SYS_pkey_alloc, args![0, 0], full as u64);
        list.call(what, libc::SYS_munmap, args![place, PAGE_SIZE]);
    }
    for key in (1..KEY_COUNT).filter(|key| !has(keys, *key)) {
        let what = format!("free the protection key {key}");
        list.call(what, libc::SYS_pkey_free, args![u32::from(key)]);
    }
    vessel.run(&list)?;
    Ok(())
}
