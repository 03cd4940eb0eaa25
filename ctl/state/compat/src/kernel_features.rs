// SPDX-License-Identifier: GPL-2.0
//! Probes the features that only some of the supported kernels have.
//!
//! Hosts exchange this list instead of comparing versions. A resource refuses state that needs a missing feature.

use linux_raw_sys::net as options;
use pmig_core::obstacle::destination::KERNEL_FEATURE;
use pmig_host::report::Report;
use pmig_sys::gone::UnlessGone;
use pmig_sys::memory;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::procfs;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::OnceLock;

/// A feature of the kernel.
#[derive(Clone, Copy)]
pub struct Feature {
    name: &'static str,
    pub is_here: fn() -> io::Result<bool>,
}

impl Feature {
    const fn new(name: &'static str, is_here: fn() -> io::Result<bool>) -> Self {
        Self { name, is_here }
    }

    /// Refuses processes that need it if this host lacks it. Returns whether they need it and can have it.
    pub fn require(self, is_needed: bool, report: &mut Report) -> bool {
        is_needed && require(self.name, (self.is_here)(), report)
    }
}

/// Refuses unless the `probe` has found the feature `name`. Returns whether it has.
pub fn require(name: &str, probe: io::Result<bool>, report: &mut Report) -> bool {
    let is_here = report.checked(name, probe);
    if is_here == Some(false) {
        report.add(&KERNEL_FEATURE, name.to_owned());
    }
    is_here == Some(true)
}

pub const AIO: Feature = Feature::new("AIO", || has_sysctl("fs/aio-max-nr"));
pub const GUARD_REGIONS: Feature =
    Feature::new("MADV_GUARD_INSTALL", || Ok(memory::has_guard_regions()));
pub const PASS_RIGHTS: Feature = Feature::new("SO_PASSRIGHTS", || {
    static IS_HERE: OnceLock<bool> = OnceLock::new();
    if let Some(known) = IS_HERE.get() {
        return Ok(*known);
    }
    let is_here = has_option(libc::AF_UNIX, (libc::SOL_SOCKET, options::SO_PASSRIGHTS))?;
    Ok(*IS_HERE.get_or_init(|| is_here))
});
pub const PIDFD_STATUS: Feature = Feature::new("PIDFD_INFO_EXIT", || {
    let own = process::pidfd_open(std::process::id())?;
    Ok(process::has_pidfd_info(own.as_fd()))
});
pub const RESTORE_TIMER_IDS: Feature = Feature::new("PR_TIMER_CREATE_RESTORE_IDS", || {
    Ok(process::has_timer_restore_ids())
});
pub const THP_IF_ADVISED: Feature = Feature::new("PR_THP_DISABLE_EXCEPT_ADVISED", || {
    is_supported("THP_EXCEPT_ADVISED")
});
/// The module has neither of these if its kernel was configured without them.
pub const RINGS: Feature = Feature::new("io_uring in the loaded pmig module", || {
    is_supported("io_uring")
});
pub const DOMAINS: Feature = Feature::new("Landlock in the loaded pmig module", || {
    is_supported("Landlock")
});

/// Returns whether a mapping without `VM_MAYBE_GUARD` may have guard regions, as in Linux 6.18.
pub fn has_unmarked_guards() -> io::Result<bool> {
    Ok((GUARD_REGIONS.is_here)()? && !is_supported("VM_MAYBE_GUARD")?)
}

/// The options of IP sockets that migrate and are newer than Linux 6.12.
pub const SOCKET_OPTIONS: [(&str, (i32, u32)); 4] = [
    (
        "SO_RCVPRIORITY",
        (libc::SOL_SOCKET, options::SO_RCVPRIORITY),
    ),
    ("TCP_RTO_MAX_MS", (libc::SOL_TCP, options::TCP_RTO_MAX_MS)),
    ("TCP_RTO_MIN_US", (libc::SOL_TCP, options::TCP_RTO_MIN_US)),
    (
        "TCP_DELACK_MAX_US",
        (libc::SOL_TCP, options::TCP_DELACK_MAX_US),
    ),
];

fn has_sysctl(name: &str) -> io::Result<bool> {
    Path::new(&procfs::path::sysctl(name)).try_exists()
}

/// Asks the module, whose build has probed the kernel's source (kmod/src/kx/compat/probes.mk).
/// Without a module, nothing is known to be unsupported.
pub fn is_supported(name: &str) -> io::Result<bool> {
    let all = fs::read_to_string("/sys/module/pmig/parameters/unsupported").unless_gone()?;
    Ok(all.is_none_or(|all| all.split_whitespace().all(|other| other != name)))
}

/// Returns whether the kernel knows a socket option, from the `result` of using it.
fn is_known<T>(result: io::Result<T>) -> io::Result<bool> {
    match result {
        Err(error) if error.raw_os_error() == Some(libc::ENOPROTOOPT) => Ok(false),
        result => result.map(|_| true),
    }
}

pub fn has_option(family: i32, (level, name): (i32, u32)) -> io::Result<bool> {
    let read = net::socket(family, libc::SOCK_STREAM, 0)
        .and_then(|socket| net::number_option(socket.as_fd(), (level, name as i32)));
    is_known(read)
}

/// Only `setsockopt` knows this option (`unix_setsockopt()`, net/unix/af_unix.c).
fn has_rights_notrunc() -> io::Result<bool> {
    const SO_RIGHTS_NOTRUNC: (i32, i32) = (libc::SOL_SOCKET, 85);
    let set = net::socket(libc::AF_UNIX, libc::SOCK_STREAM, 0)
        .and_then(|socket| net::set_option(socket.as_fd(), SO_RIGHTS_NOTRUNC, &[0; 4]));
    is_known(set)
}

/// Returns the names of the features that hosts compare, which are part of the protocol.
/// A further one would count as lacking on a host of an earlier release.
pub fn probe() -> io::Result<BTreeSet<String>> {
    let all = [
        AIO,
        Feature::new("AppArmor", || {
            Path::new("/sys/module/apparmor").try_exists()
        }),
        Feature::new("io_uring", || has_sysctl("kernel/io_uring_disabled")),
        Feature::new("transparent huge pages", || {
            Path::new("/sys/kernel/mm/transparent_hugepage").try_exists()
        }),
        Feature::new("fchroot", || Ok(process::has_fchroot())),
        Feature::new("SO_RIGHTS_NOTRUNC", has_rights_notrunc),
    ];
    let mut names = BTreeSet::new();
    for feature in all {
        if (feature.is_here)()? {
            names.insert(feature.name.to_owned());
        }
    }
    Ok(names)
}
