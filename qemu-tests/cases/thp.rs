// SPDX-License-Identifier: GPL-2.0

//! Transparent huge pages in a guest.

use anyhow::Result;
use qemu_tests::Guest;

/// The rt flavour has no transparent huge pages.
pub(crate) fn has_thp(guest: &Guest) -> Result<bool> {
    Ok(guest
        .run("test -d /sys/kernel/mm/transparent_hugepage")?
        .success())
}

/// How many pages khugepaged has collapsed since the boot. It wakes every ten seconds, and a pre-copy sends those pages again.
pub(crate) fn collapsed_pages(guest: &Guest) -> Result<u64> {
    if !has_thp(guest)? {
        return Ok(0);
    }
    let huge = guest.get_text("/sys/kernel/mm/transparent_hugepage/khugepaged/pages_collapsed")?;
    Ok(huge.trim().parse::<u64>()? * 512)
}
