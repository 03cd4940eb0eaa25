// SPDX-License-Identifier: GPL-2.0
//! The layout of the vvar pages.

pub(in crate::kx) use layout::*;

#[cfg(HAS_VDSO_PAGES)]
mod layout {
    use crate::sys::btf;
    use kernel::page::PAGE_SIZE;

    pub(in crate::kx) use btf::vdso_clock as Clock;
    pub(in crate::kx) use btf::vdso_time_data as TimeData;

    /// How many of them the vDSO reads without a fallback.
    pub(in crate::kx) const PAGES: usize = btf::VDSO_RNG_PAGE_OFFSET as usize + 1;
    /// The offset of the host's page while that of a time namespace is first.
    pub(in crate::kx) const MOVED_PAGE: usize = btf::VDSO_TIMENS_PAGE_OFFSET as usize * PAGE_SIZE;
    /// The offset of [`TimeData`] in the host's page.
    pub(in crate::kx) const TIME_DATA: usize = 0;
    /// The offset of the first [`Clock`] in that.
    pub(in crate::kx) const CLOCK: usize = core::mem::offset_of!(TimeData, clock_data);

    /// Returns the offset of `vdso_rng_data`, given that of the host's page.
    pub(in crate::kx) const fn rng_data(_host: usize) -> usize {
        btf::VDSO_RNG_PAGE_OFFSET as usize * PAGE_SIZE
    }
}

/// As arch/x86/entry/vdso/vdso-layout.lds.S and arch/x86/include/asm/vvar.h have it in 6.12.
#[cfg(HAS_VVAR_OFFSETS)]
mod layout {
    use crate::sys::btf;
    use kernel::page::PAGE_SIZE;

    pub(in crate::kx) use btf::vdso_data as Clock;
    pub(in crate::kx) use btf::vdso_data as TimeData;

    pub(in crate::kx) const PAGES: usize = 4;
    pub(in crate::kx) const MOVED_PAGE: usize = 3 * PAGE_SIZE;
    pub(in crate::kx) const TIME_DATA: usize = 128;
    pub(in crate::kx) const CLOCK: usize = 0;

    pub(in crate::kx) const fn rng_data(host: usize) -> usize {
        host.wrapping_add(640)
    }
}
