// SPDX-License-Identifier: GPL-2.0
//! Reads the sysctls of a namespace, and finds those that this kernel lacks.

use nix::dir::Dir;
use nix::fcntl::openat;
use nix::fcntl::OFlag;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use nix::sys::stat::fstat;
use nix::sys::stat::Mode;
use pmig_host::view;
use pmig_host::view::Namespace;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::parallel;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The kernel logs a read of these. Their `_ms` twins have the same values.
const DEPRECATED: [&str; 2] = ["base_reachable_time", "retrans_time"];

/// The sysctls that network namespaces have gained since Linux 6.12, with their defaults.
const ADDED: [(&str, &str); 13] = [
    ("net/core/bypass_prot_mem", "0"),
    ("net/core/tstamp_allow_data", "1"),
    ("net/core/txq_reselection_ms", "1000"),
    ("net/ipv4/icmp_errors_extension_mask", "0"),
    ("net/ipv4/ip_local_port_step_width", "0"),
    ("net/ipv4/tcp_comp_sack_rtt_percent", "33"),
    ("net/ipv4/tcp_ecn_option", "2"),
    ("net/ipv4/tcp_ecn_option_beacon", "3"),
    ("net/ipv4/tcp_rcvbuf_low_rtt", "1000"),
    // Off, which is the default of some builds.
    ("net/ipv4/tcp_rcvbuf_low_rtt", "0"),
    ("net/ipv4/tcp_rto_max_ms", "120000"),
    ("net/ipv4/tcp_tw_reuse_delay", "1000"),
    ("net/ipv6/conf/lo/force_forwarding", "0"),
];

/// Returns the name that a per-device sysctl has for `lo`, which exists in every namespace.
fn of_loopback(name: &str) -> String {
    match name.split('/').collect::<Vec<_>>()[..] {
        ["net", family, table, _, leaf] => format!("net/{family}/{table}/lo/{leaf}"),
        _ => name.to_owned(),
    }
}

/// Returns whether a kernel that lacks this sysctl may go without it.
pub(crate) fn is_optional(name: &str, value: &str) -> bool {
    ADDED.contains(&(&of_loopback(name), value))
}

/// Names those of `settings` that are needed, and missing in the calling thread's network namespace.
pub(crate) fn missing(settings: &[&(String, String)]) -> io::Result<Vec<String>> {
    let root = view::on_host(Path::new(procfs::path::SYSCTLS));
    let mut found = Vec::new();
    for (name, value) in settings {
        if !is_optional(name, value) && !root.join(of_loopback(name)).try_exists()? {
            found.push(format!("the sysctl {name} = {value}"));
        }
    }
    Ok(found)
}

/// Reads the sysctls at `paths`, files or directories relative to `/proc/sys`, as the calling thread sees them.
/// Read-only ones are skipped.
pub fn settings(paths: &[String]) -> io::Result<Vec<(String, String)>> {
    // A network namespace has 600, which are read during the freeze.
    let all = parallel::map(paths, |path| settings_at(&names::unescape_path(path)));
    Ok(all.into_iter().collect::<io::Result<Vec<_>>>()?.concat())
}

fn settings_at(path: &Path) -> io::Result<Vec<(String, String)>> {
    let Some(top) = File::open(Path::new(procfs::path::SYSCTLS).join(path)).unless_unreadable()?
    else {
        return Ok(Vec::new());
    };
    let named = |path: &Path, value| (names::escape(path.as_os_str().as_bytes()), value);
    if !top.metadata()?.is_dir() {
        return Ok(Vec::from_iter(value(top)?.map(|value| named(path, value))));
    }
    let mut found = Vec::new();
    for entry in Dir::from_fd(top.try_clone()?.into())? {
        let entry = entry?;
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if !DEPRECATED.iter().any(|own| name == *own) {
            let value = value_in(top.as_fd(), name)?;
            found.extend(value.map(|value| named(&path.join(name), value)));
        }
    }
    Ok(found)
}

fn value_in(directory: BorrowedFd<'_>, name: &OsStr) -> io::Result<Option<String>> {
    let file = openat(directory, name, OFlag::O_CLOEXEC, Mode::empty());
    let file = file.map_err(io::Error::from).unless_unreadable()?;
    file.map_or(Ok(None), |file| value(file.into()))
}

/// Returns the value of a sysctl that can be set, and has one line.
fn value(file: File) -> io::Result<Option<String>> {
    let mode = fstat(&file)?.st_mode;
    if mode & libc::S_IFMT != libc::S_IFREG || mode & 0o600 != 0o600 {
        return Ok(None);
    }
    // Some cannot be read before they are set.
    let text = procfs::text_of(&file).unless_unreadable()?;
    let text = text.map(|text| text.trim().to_owned());
    Ok(text.filter(|text| text.lines().count() <= 1))
}

/// Creates a namespace with the sysctls of `image`.
pub(crate) fn fresh(
    kind: CloneFlags,
    image: &NamespaceImage,
    prepare: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<Namespace> {
    pmig_sys::setns::aside(|| {
        unshare(kind)?;
        prepare()?;
        settle(&image.settings)?;
        Ok((kind, pmig_sys::setns::file("thread-self", kind)?.into()))
    })
}

/// Restores how a device generates IPv6 addresses. It must still be down, since the kernel generates them when it comes
/// up.
pub(crate) fn identify(name: &str, settings: &[(String, String)]) -> io::Result<()> {
    // In this order, because writing `stable_secret` changes `addr_gen_mode`.
    ["stable_secret", "addr_gen_mode"]
        .map(|own| format!("net/ipv6/conf/{name}/{own}"))
        .iter()
        .try_for_each(|own| settle(settings.iter().filter(|(name, _)| name == own)))
}

/// Applies sysctls in the namespaces of the calling thread.
pub(crate) fn settle<'a>(
    settings: impl IntoIterator<Item = &'a (String, String)>,
) -> io::Result<()> {
    for (name, value) in settings {
        let file = Path::new(procfs::path::SYSCTLS).join(names::unescape_path(name));
        // One sysctl may have changed others, and some cannot be read before they are set.
        let now = procfs::read_to_string(&file).unwrap_or_default();
        let set = match now.trim() == value {
            true => Ok(()),
            false if is_optional(name, value) && !file.try_exists()? => Ok(()),
            false => fs::write(&file, names::unescape(value)),
        };
        set.map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netns;
    use nix::sched::unshare;
    use nix::sched::CloneFlags;
    use pmig_host::report::Report;
    use pmig_image::namespaces::NamespaceImage;
    use pmig_image::tree::Tree;

    fn image(settings: &[(&str, &str)]) -> NamespaceImage {
        NamespaceImage {
            settings: settings
                .iter()
                .map(|&(name, value)| (name.into(), value.into()))
                .collect(),
            ..NamespaceImage::default()
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_missing_sysctl_is_skipped_only_at_its_default() -> io::Result<()> {
        pmig_sys::setns::aside(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            for (name, value) in settings(&ADDED.map(|(name, _)| name.to_owned()))? {
                assert!(is_optional(&name, &value), "{name} = {value}");
            }
            let name = "net/ipv6/conf/absent/force_forwarding";
            let error = settle(&image(&[(name, "1")]).settings).expect_err("missing");
            assert!(error.to_string().starts_with(name), "{error}");
            settle(&image(&[(name, "0")]).settings)
        })
    }

    #[test]
    #[ignore = "needs root"]
    fn admission_names_a_sysctl_that_a_new_namespace_lacks() {
        let settings = [
            ("net/core/bypass_prot_mem", "0"),
            ("net/ipv4/conf/absent/rp_filter", "1"),
            ("net/core/netdev_budget", "7"),
        ];
        let tree = Tree {
            network: Some(image(&settings)),
            ..Tree::default()
        };
        let mut report = Report::default();
        netns::prepare::check_sysctls(&tree, &mut report);
        assert_eq!(report.0.len(), 1);
        assert_eq!(report.0[0].code, "kernel-feature");
        assert!(report.0[0].message.ends_with("net/core/netdev_budget = 7"));
    }

    #[test]
    fn namespaces_are_compared_by_the_sysctls_of_both_kernels() {
        let (old, new) = (image(&[("a", "1")]), image(&[("a", "1"), ("b", "0")]));
        assert!(old.is_like(&new) && new.is_like(&old));
        assert!(!new.is_like(&image(&[("a", "2")])));
    }
}
