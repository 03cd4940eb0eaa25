// SPDX-License-Identifier: GPL-2.0

//! The kernel that the next boot starts.

use anyhow::Context;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::command;
use pmig_sys::kexec;
use pmig_sys::procfs;
use pmig_sys::stored;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::path::Path;

const BOOT: &str = "/boot";
const IMAGE: &str = "vmlinuz-";

/// Orders releases as boot loaders do: by their numbers, and a release candidate before its release.
fn version(release: &str) -> (Vec<u64>, bool, Vec<u64>) {
    let numbers = |text: &str| {
        Vec::from_iter(
            text.split(|letter: char| !letter.is_ascii_digit())
                .filter_map(|word| word.parse().ok()),
        )
    };
    let end = release.find(|letter: char| !letter.is_ascii_digit() && letter != '.');
    let (upstream, rest) = release.split_at(end.unwrap_or(release.len()));
    let mut upstream = numbers(upstream);
    upstream.resize(3, 0);
    (
        upstream,
        !rest.starts_with("-rc") && !rest.starts_with("~rc"),
        numbers(rest),
    )
}

/// Returns the release of the newest kernel in /boot. Without any, a hypervisor provides the running one.
pub(super) fn newest() -> io::Result<String> {
    let images = stored::entries(Path::new(BOOT))?;
    let releases = images
        .iter()
        .filter_map(|path| path.file_name()?.to_str()?.strip_prefix(IMAGE));
    match releases.max_by_key(|release| version(release)) {
        Some(release) => Ok(release.to_owned()),
        None => Ok(nix::sys::utsname::uname()?
            .release()
            .to_string_lossy()
            .into_owned()),
    }
}

/// Fails unless that kernel can load the module.
pub(super) fn require_module(release: &str) -> Result<(), Failure> {
    // Unlike --dry-run, it does not take the loaded module for an answer.
    command::run(&["/sbin/modprobe", "--show-depends", "--set-version", release, "pmig"]).map(drop).map_err(|_| {
        let text = format!("the next kernel, {release}, has no module pmig: install linux-headers-{release} and pmig-dkms, or name another with --kernel");
        Failure::new(FailureCode::ModuleNotLoaded, text)
    })
}

/// Opens its image and its initramfs, without which it may not find the root file system.
pub(super) fn files(release: &str) -> anyhow::Result<[File; 2]> {
    let open = |name: String| {
        File::open(Path::new(BOOT).join(&name))
            .with_context(|| format!("--kexec needs {BOOT}/{name}"))
    };
    let initrd =
        open(format!("initramfs-{release}.img")).or_else(|_| open(format!("initrd.img-{release}")));
    Ok([open(format!("{IMAGE}{release}"))?, initrd?])
}

/// Loads it for kexec, with the command line of the running one.
pub(super) fn load(release: &str) -> anyhow::Result<()> {
    let ([image, initrd], line) = (files(release)?, procfs::read_to_string("/proc/cmdline")?);
    kexec::load(&image, &initrd, &CString::new(line.trim_end())?)
        .with_context(|| format!("cannot load {release} for --kexec"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_sort_as_in_the_boot_menu() {
        let sorted = [
            "6.1.0-9-amd64",
            "6.1.0-37-amd64",
            "6.12.9+deb13-amd64",
            "6.12.48+deb13-amd64",
            "7.3-rc5-amd64",
            "7.3+deb13-amd64",
            "7.3.1+deb13-amd64",
        ];
        assert!(sorted
            .map(version)
            .is_sorted_by(|earlier, later| earlier < later));
    }
}
