// SPDX-License-Identifier: GPL-2.0
//! Noticing writes without a userfaultfd (Documentation/admin-guide/mm/soft-dirty.rst). The marks cannot be read and cleared in one step, so
//! they are cleared once: there is one round, and what is written to from its beginning on is sent in the end.

use super::rounds::scan;
use crate::image::ADDRESS_END;
use crate::procfs;
use crate::sys::pagemap;
use crate::sys::pagemap::Wanted;
use std::fs;
use std::io;

/// Pages that nobody has written to since [`clear`].
pub(super) const CLEAN: Wanted = Wanted {
    none: pagemap::OWN.none | pagemap::SOFT_DIRTY,
    ..pagemap::OWN
};

/// Begins with a frozen process.
pub(super) fn clear(pid: u32) -> io::Result<()> {
    let dirty = Wanted {
        all: pagemap::SOFT_DIRTY,
        ..pagemap::OWN
    };
    // Without CONFIG_MEM_SOFT_DIRTY all pages are clean, even those of this program.
    if scan(std::process::id(), Some(0..ADDRESS_END), &dirty)?.is_empty() {
        return Err(io::Error::other("the kernel does not mark written pages"));
    }
    ensure_reliable(pid)?;
    fs::write(format!("/proc/{pid}/clear_refs"), "4")
}

/// Fails if marks of the process may get lost: it clears them itself, as some collectors of garbage do, or its pages are merged with others
/// (`replace_page()`, mm/ksm.c).
pub(super) fn ensure_reliable(pid: u32) -> io::Result<()> {
    let links = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let mut paths = links.flat_map(|link| fs::read_link(link.path()));
    let merged = procfs::read_to_string(format!("/proc/{pid}/ksm_merging_pages"));
    if paths.any(|path| path.ends_with("clear_refs"))
        || merged.is_ok_and(|count| count.trim() != "0")
    {
        return Err(io::Error::other("its marks of written pages may get lost"));
    }
    Ok(())
}
