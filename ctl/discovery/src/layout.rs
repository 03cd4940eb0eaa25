// SPDX-License-Identifier: GPL-2.0
//! What a path is for, by the file system hierarchy.

use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// The operating system, the host's identity, its logs, or pmig's own files.
    Host,
    /// A directory that has a subdirectory for each program, such as `/var/lib`.
    Parent,
    /// A directory that usually has many users, but may have been given to one, such as `/srv`.
    Communal,
    /// Below `/tmp` or `/var/tmp`.
    Temporary,
    /// It may be a workload's.
    Data,
}

#[rustfmt::skip]
const PARENTS: &[&str] = &[
    "/", "/etc", "/etc/credstore", "/etc/default", "/etc/init.d", "/etc/opt", "/etc/pam.d", "/etc/pki", "/etc/ssh", "/etc/ssl",
    "/etc/ssl/certs", "/etc/ssl/private", "/etc/sysconfig", "/etc/systemd/system", "/tmp", "/usr/local",
    "/usr/local/bin", "/usr/local/etc", "/usr/local/games", "/usr/local/lib", "/usr/local/libexec", "/usr/local/sbin",
    "/usr/local/share", "/usr/local/var", "/var", "/var/cache", "/var/cache/private", "/var/db",
    "/var/lib", "/var/lib/misc", "/var/lib/private", "/var/local", "/var/opt", "/var/spool", "/var/tmp",
];
const COMMUNAL: &[&str] = &[
    "/home",
    "/media",
    "/mnt",
    "/opt",
    "/root",
    "/srv",
    "/var/backups",
];
/// The host's entries in each directory. A final `*` matches any ending.
#[rustfmt::skip]
const HOST: &[(&str, &[&str])] = &[
    ("/", &["bin", "boot", "dev", "efi", "lib", "lib32", "lib64", "libx32", "proc", "run", "sbin", "snap", "sys", "usr"]),
    ("/etc/", &[
        "alternatives", "apparmor*", "apt", "ca-certificates*", "crypttab", "dbus-1", "dpkg", "environment", "fstab",
        "group", "gshadow", "host.conf", "hostid", "hostname", "hosts", "hosts.*", "krb5.conf", "krb5.keytab", "ld.so.*",
        "locale.*", "localtime", "login.defs", "machine-id", "mtab", "netplan", "network", "nsswitch.conf",
        "os-release", "passwd", "pmig", "protocols", "resolv.conf", "security", "selinux", "services", "shadow",
        "shells", "sssd", "subgid", "subuid", "sudoers*", "systemd", "timezone", "udev",
    ]),
    ("/etc/default/", &["locale", "pmig"]),
    ("/etc/pam.d/", &["common-*"]),
    ("/etc/ssh/", &["ssh_host_*"]),
    // Each host generates its own pair, which several services use.
    ("/etc/ssl/certs/", &["ca-certificates.crt", "ssl-cert-snakeoil.pem"]),
    ("/etc/ssl/private/", &["ssl-cert-snakeoil.key"]),
    ("/var/", &["empty", "lock", "log", "run"]),
    ("/var/cache/", &["apt", "debconf", "ldconfig", "nscd"]),
    ("/var/lib/", &[
        "apt", "containerd", "containers", "dbus", "docker", "dpkg", "incus", "lxc", "lxcfs", "pam", "pmig", "rpm",
        "sss", "sudo", "systemd", "ucf", "wtmpdb",
    ]),
];
/// What the administrator fills, within the host's directories.
const LOCAL: &[&str] = &[
    "/usr/local/",
    "/etc/systemd/system/",
    "/etc/systemd/system.control/",
];

/// Classifies an absolute, normalized path.
pub(crate) fn classify(path: &Path) -> Class {
    let path = &*path.to_string_lossy();
    let is_listed = |(directory, entries): &(&str, &[&str])| {
        let name = path
            .strip_prefix(*directory)
            .and_then(|rest| rest.split('/').next());
        name.is_some_and(|name| {
            entries.iter().any(|entry| match entry.as_bytes() {
                [prefix @ .., b'*'] => name.as_bytes().starts_with(prefix),
                _ => name == *entry,
            })
        })
    };
    let is_local = || LOCAL.iter().any(|prefix| path.starts_with(prefix));
    if PARENTS.contains(&path) {
        Class::Parent
    } else if COMMUNAL.contains(&path) {
        Class::Communal
    } else if (HOST.iter().any(is_listed) && !is_local()) || path.contains("/.pmig-") {
        Class::Host
    } else if path.starts_with("/tmp/") || path.starts_with("/var/tmp/") {
        Class::Temporary
    } else {
        Class::Data
    }
}

/// Returns whether the search for unclaimed data reads anything at or below `path`.
pub(crate) fn may_hold_data(path: &Path) -> bool {
    classify(path) != Class::Host || path.starts_with("/usr")
}

/// Returns the outermost directory of `path`, or `path` itself, that may be a workload's.
pub(crate) fn top(path: &Path) -> Option<&Path> {
    path.ancestors()
        .take_while(|ancestor| classify(ancestor) == Class::Data)
        .last()
}

/// Returns whether `path` is a directory of a package in which administrators also put files, such as a default web root.
pub(crate) fn is_shared_content(path: &Path) -> bool {
    path.parent()
        .is_some_and(|parent| parent.starts_with("/usr/share"))
}

/// Returns whether `path` is, or is within, the directory of one program in `/usr`, which may keep data there.
pub(crate) fn is_in_program_directory(path: &Path) -> bool {
    const OF_THE_HOST: [&str; 4] = ["firmware", "modules", "systemd", "udev"];
    let is_within = |rest: &Path| {
        let program = rest.iter().next().unwrap_or_default().to_string_lossy();
        !program.is_empty() && !OF_THE_HOST.contains(&&*program) && !program.contains("-linux-")
    };
    let below = |parent: &str| path.strip_prefix(parent).ok();
    is_shared_content(path)
        || ["/usr/lib", "/usr/libexec"]
            .into_iter()
            .filter_map(below)
            .any(is_within)
}

pub(crate) fn is_configuration(path: &Path) -> bool {
    path.starts_with("/etc") || path.starts_with("/usr/local/etc")
}

/// Returns the last component; empty unless it is UTF-8.
pub(crate) fn name_of(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default()
}
