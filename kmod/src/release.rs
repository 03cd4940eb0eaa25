// SPDX-License-Identifier: GPL-2.0

//! Checks that the running kernel is the one that the module was built for.
//!
//! Without CONFIG_MODVERSIONS a module from another build would load and misread structures. Both
//! the release and the BTF, which describes the layout of every structure, must match. That also catches an update that
//! keeps the release name but changes layouts.

use crate::kx::host;
use crate::kx::prelude::*;
use crate::sys;

/// The release that the module was built for (`UTS_RELEASE`), without a terminating NUL.
pub(crate) const BUILT_FOR: &[u8] = trim(sys::PMIG_UTS_RELEASE);

/// The same release as a NUL-terminated netlink string.
pub(crate) const RELEASE: &[u8] = sys::PMIG_UTS_RELEASE;

const fn trim(text: &'static [u8]) -> &'static [u8] {
    match text.split_last() {
        Some((0, rest)) => rest,
        _ => text,
    }
}

/// Fails unless the running kernel is the one that the module was built for.
pub(crate) fn check() -> Result {
    if host::release() != BUILT_FOR {
        pr_err!("built for another kernel release than the one that runs\n");
        return Err(ENOEXEC);
    }
    let built_for = host::btf_checksum_of_build();
    let running = host::btf_checksum().inspect_err(|_| {
        pr_err!("cannot read /sys/kernel/btf/vmlinux\n");
    })?;
    if running != built_for {
        pr_err!("built for another build of this kernel release than the one that runs\n");
        return Err(ENOEXEC);
    }
    Ok(())
}
