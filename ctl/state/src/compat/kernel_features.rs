// SPDX-License-Identifier: GPL-2.0
//! Probes the features that only some of the supported kernels have.
//!
//! Hosts exchange this list instead of comparing versions. A resource refuses state that needs a missing feature.

use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::procfs;
use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

fn has_sysctl(name: &str) -> bool {
    Path::new(&procfs::path::sysctl(name)).exists()
}

pub(crate) fn has_aio() -> bool {
    has_sysctl("fs/aio-max-nr")
}

/// Returns the names of the features of this kernel. They are part of the protocol.
pub(crate) fn probe() -> BTreeSet<String> {
    const SO_RIGHTS_NOTRUNC: i32 = 85;
    let option = |name| {
        net::set_option(
            UnixDatagram::unbound()?.as_fd(),
            (libc::SOL_SOCKET, name),
            &0i32.to_ne_bytes(),
        )
    };
    let all = [
        ("AIO", has_aio()),
        ("AppArmor", Path::new("/sys/module/apparmor").exists()),
        ("io_uring", has_sysctl("kernel/io_uring_disabled")),
        (
            "transparent huge pages",
            Path::new("/sys/kernel/mm/transparent_hugepage").exists(),
        ),
        ("fchroot", process::has_fchroot()),
        ("SO_RIGHTS_NOTRUNC", option(SO_RIGHTS_NOTRUNC).is_ok()),
    ];
    all.into_iter()
        .filter(|(_, has)| *has)
        .map(|(name, _)| name.to_owned())
        .collect()
}
