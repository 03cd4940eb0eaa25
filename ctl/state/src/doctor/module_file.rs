// SPDX-License-Identifier: GPL-2.0
//! Finds out why `pmig.ko` is not loaded, without loading it.

use pmig_sys::command;
use std::fs;
use std::path::Path;

/// The kernel series that the module builds for, one a line.
const SERIES: &str = include_str!("../../../../kmod/audit/series");

/// A cause and its remedy.
pub(super) type Advice = (String, String);

/// What decides whether a kernel has a module, and loads it.
#[derive(Clone, Debug, Default)]
struct Installation {
    release: String,
    /// The kernel's `.config`, if it can be found.
    config: Option<String>,
    has_headers: bool,
    has_dkms: bool,
    failed_build: Option<Advice>,
    /// `None` without a module, and empty for an unsigned one.
    signer: Option<String>,
    requires_signature: bool,
    /// The text of `/proc/keys`, which shows the kernel's keys only to root.
    keys: Option<String>,
}

/// Explains why the running kernel, Linux `release`, has no module loaded.
pub(super) fn why_not_loaded(release: &str) -> Advice {
    let read = |path: &str| fs::read_to_string(path).ok();
    let modinfo = command::run(&["/sbin/modinfo", "-F", "signer", "pmig"]).ok();
    Installation {
        release: release.to_owned(),
        config: read(&format!("/boot/config-{release}"))
            .or_else(|| read(&format!("/lib/modules/{release}/config"))),
        has_headers: Path::new(&format!("/lib/modules/{release}/build")).exists(),
        has_dkms: Path::new("/var/lib/dkms/pmig").exists(),
        failed_build: failed_build(release),
        signer: modinfo.map(|signer| signer.trim().to_owned()),
        requires_signature: read("/sys/module/module/parameters/sig_enforce")
            .is_some_and(|value| value.trim() == "Y")
            || read("/sys/kernel/security/lockdown").is_some_and(|mode| !mode.contains("[none]")),
        keys: read("/proc/keys").filter(|_| nix::unistd::geteuid().is_root()),
    }
    .explain()
}

/// Returns why the last build by pmig-dkms for Linux `release` failed, if it did (packaging/dkms/kernel-hook).
pub(super) fn failed_build(release: &str) -> Option<Advice> {
    read_build_log(Path::new(&format!("/var/lib/pmig-dkms/{release}.log")))
}

fn read_build_log(path: &Path) -> Option<Advice> {
    let log = fs::read(path).ok()?;
    let log = String::from_utf8_lossy(&log);
    Some((
        format!("pmig-dkms could not build it: {}", log.lines().next()?),
        format!(
            "correct that, and run dpkg-reconfigure pmig-dkms; the log is {}",
            path.display()
        ),
    ))
}

impl Installation {
    fn explain(&self) -> Advice {
        if let Some(reason) = self.unsupported() {
            let series: Vec<&str> = SERIES.lines().collect();
            return (
                format!("Linux {} {reason}", self.release),
                format!(
                    "boot Linux {}, and install the module for that",
                    series.join(" or ")
                ),
            );
        }
        let Some(signer) = self.signer.as_deref() else {
            return self.why_missing();
        };
        let (cause, remedy) = match &self.keys {
            _ if self.requires_signature && signer.is_empty() => (
                "it is unsigned, and the kernel requires a signature (Secure Boot)".to_owned(),
                "install pmig-dkms and this kernel's headers instead: DKMS signs it with this machine's key",
            ),
            None if self.requires_signature => (
                format!("it is signed by \"{signer}\", and only root sees whether that key is enrolled"),
                "run pmigctl doctor as root",
            ),
            Some(keys) if self.requires_signature && !keys.contains(signer) => (
                format!("the kernel rejects its signature, since the key \"{signer}\" is not enrolled (Secure Boot)"),
                "mokutil --import /var/lib/dkms/mok.pub, reboot, and choose Enroll MOK on the console",
            ),
            _ => ("it is installed".to_owned(), "modprobe pmig; the kernel log says why it does not load"),
        };
        (cause, remedy.to_owned())
    }

    /// Returns why there can be no module for this kernel.
    fn unsupported(&self) -> Option<&'static str> {
        let series: Vec<&str> = self.release.split(['.', '+', '-']).take(2).collect();
        let lacks_btf =
            |config: &String| !config.lines().any(|line| line == "CONFIG_DEBUG_INFO_BTF=y");
        if !SERIES.lines().any(|known| known == series.join(".")) {
            Some("is of a series that pmig does not support")
        } else if self.config.as_ref().is_some_and(lacks_btf) {
            Some("is built without CONFIG_DEBUG_INFO_BTF, which the module needs")
        } else {
            None
        }
    }

    fn why_missing(&self) -> Advice {
        let release = &self.release;
        let cause = format!("none is installed for Linux {release}");
        let dkms = format!("install linux-headers-{release} and pmig-dkms, from scripts/package");
        let remedy = match &self.failed_build {
            _ if !release.contains("+deb") => {
                "pmig's packages are for Debian's kernels: run make and make install in its source"
                    .to_owned()
            }
            _ if self.has_dkms && !self.has_headers => {
                format!("install linux-headers-{release}: pmig-dkms then builds it")
            }
            Some((reason, remedy)) => return (format!("{cause}; {reason}"), remedy.clone()),
            None if self.has_dkms => "dpkg-reconfigure pmig-dkms builds it".to_owned(),
            // The prebuilt module is unsigned.
            None if self.requires_signature => dkms,
            None => {
                format!("{dkms}; or pmig-module-{release}, from scripts/package --kernel {release}")
            }
        };
        (cause, remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series() -> &'static str {
        SERIES.lines().next().expect("a series")
    }

    fn supported() -> Installation {
        Installation {
            release: format!("{}.1+deb13-amd64", series()),
            config: Some("CONFIG_DEBUG_INFO_BTF=y\n".into()),
            ..Installation::default()
        }
    }

    #[test]
    fn a_signature_matters_only_where_it_is_enforced() {
        let keys = Some("asymmetri own key: 1f");
        for (signer, requires_signature, keys, cause) in [
            (None, true, keys, "none is installed for Linux"),
            (Some(""), true, keys, "it is unsigned"),
            (Some("other key"), true, keys, "the kernel rejects"),
            (Some("other key"), false, keys, "it is installed"),
            (Some("own key"), true, keys, "it is installed"),
            (Some("own key"), true, None, "it is signed by"),
        ] {
            let host = Installation {
                signer: signer.map(Into::into),
                requires_signature,
                keys: keys.map(Into::into),
                ..supported()
            };
            let found = host.explain().0;
            assert!(found.starts_with(cause), "{found}");
        }
    }

    #[test]
    fn no_package_is_advised_for_an_unsupported_kernel() {
        let without_btf = Some("# CONFIG_DEBUG_INFO_BTF is not set\n".into());
        for (release, config, reason) in [
            ("6.1.0-28-amd64".to_owned(), None, "series"),
            (format!("{}0.1+deb13-amd64", series()), None, "series"),
            (supported().release, without_btf, "CONFIG_DEBUG_INFO_BTF"),
        ] {
            let host = Installation {
                release,
                config,
                ..supported()
            };
            let (cause, remedy) = host.explain();
            assert!(cause.contains(reason), "{cause}");
            assert!(remedy.starts_with(&format!("boot Linux {}", series())));
            assert!(!remedy.contains("pmig-"), "{remedy}");
        }
    }

    #[test]
    fn another_distribution_builds_from_source() {
        let host = Installation {
            release: format!("{}.1-generic", series()),
            signer: None,
            ..supported()
        };
        assert!(host.explain().1.contains("make install"));
    }

    #[test]
    fn a_missing_module_gets_the_step_that_is_missing() {
        let mut host = supported();
        let prebuilt = format!("pmig-module-{}", host.release);
        assert!(host.explain().1.contains(&prebuilt));
        host.requires_signature = true;
        assert!(!host.explain().1.contains("pmig-module"));
        host.has_dkms = true;
        assert!(host.explain().1.starts_with("install linux-headers-"));
        host.has_headers = true;
        assert!(host.explain().1.starts_with("dpkg-reconfigure pmig-dkms"));

        let log = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&log, b"the download failed\nmake: \xff\n").expect("written");
        host.failed_build = read_build_log(log.path());
        let (cause, remedy) = host.explain();
        assert!(cause.ends_with("build it: the download failed"), "{cause}");
        assert!(remedy.ends_with(&*log.path().to_string_lossy()), "{remedy}");
    }
}
