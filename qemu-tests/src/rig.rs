// SPDX-License-Identifier: GPL-2.0

//! Where things are: what `scripts/setup` has made, what the build has made, and where logs go.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::bail;
use anyhow::Context;
use anyhow::Result;

use crate::boot::NEWEST_KERNEL;

/// Paths that every cluster needs.
#[derive(Clone, Debug)]
pub struct Rig {
    tools: PathBuf,
    guest: PathBuf,
    target: PathBuf,
    cache: PathBuf,
    kernel: PathBuf,
}

impl Rig {
    /// Finds everything, or says what has to be run first.
    ///
    /// `PMIG_CACHE` and `PMIG_TARGET` move the two directories; `PMIG_GUEST_KERNEL` names another kernel image, such as
    /// one with debugging options, whose modules must fit the guest's.
    ///
    /// `PMIG_GUEST` names other guest files in the cache than `guest`.
    pub fn find() -> Result<Self> {
        let cache = cache()?;
        let target = match std::env::var_os("PMIG_TARGET") {
            Some(path) => PathBuf::from(path),
            None => repository()?.join("target/pmig"),
        };
        let existing = |path: PathBuf| {
            fs::canonicalize(&path)
                .with_context(|| format!("{} is missing: run scripts/setup first", path.display()))
        };
        let tools = existing(cache.join("tools"))?;
        let guest = existing(cache.join(std::env::var_os("PMIG_GUEST").unwrap_or("guest".into())))?;
        let kernel = match std::env::var_os("PMIG_GUEST_KERNEL") {
            Some(path) => existing(PathBuf::from(path))?,
            None => guest.join("vmlinuz"),
        };
        fs::create_dir_all(&target).with_context(|| target.display().to_string())?;
        let target = existing(target)?;
        if !target.join("guest-runner").exists() {
            bail!(
                "{} is missing: run scripts/build first",
                target.join("guest-runner").display()
            );
        }
        Ok(Self {
            tools,
            guest,
            target,
            cache: existing(cache)?,
            kernel,
        })
    }

    /// Takes the root file system and the initramfs from another directory of the cache.
    pub(crate) fn with_guest_files(self, name: &str) -> Result<Self> {
        let path = self.cache.join(name);
        let guest = fs::canonicalize(&path)
            .with_context(|| format!("{} is missing: scripts/test builds it", path.display()))?;
        Ok(Self { guest, ..self })
    }

    /// The build products, which guests see as /pmig.
    pub fn products(&self) -> &Path {
        &self.target
    }

    /// A directory for logs: `target/pmig/logs/<name>`, emptied.
    pub fn fresh_logs(&self, name: &str) -> Result<PathBuf> {
        let path = self.target.join("logs").join(name);
        if path.exists() {
            fs::remove_dir_all(&path).with_context(|| path.display().to_string())?;
        }
        fs::create_dir_all(&path).with_context(|| path.display().to_string())?;
        Ok(path)
    }

    pub fn cache(&self) -> &Path {
        &self.cache
    }

    pub fn kernel(&self) -> &Path {
        &self.kernel
    }

    pub fn root_image(&self) -> PathBuf {
        self.guest.join("root.ext4")
    }

    pub fn runner(&self) -> PathBuf {
        self.target.join("guest-runner")
    }

    pub fn initramfs(&self) -> PathBuf {
        self.guest.join("initramfs.cpio")
    }

    /// A program of the tools chroot, run outside of it with that chroot's own loader and libraries. So it sees this
    /// machine's files, and its process is one that can be killed by its number.
    pub fn tool(&self, program: &str) -> Command {
        let library = self.tools.join("usr/lib/x86_64-linux-gnu");
        let mut command = Command::new(
            self.tools
                .join("usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2"),
        );
        let mut path = OsString::from(&library);
        path.push(":");
        path.push(self.tools.join("usr/lib"));
        command.arg("--library-path").arg(path);
        command.arg(self.tools.join(program));
        command.env("QEMU_MODULE_DIR", library.join("qemu"));
        command
    }

    /// Where QEMU finds firmware.
    pub fn firmware(&self) -> [PathBuf; 2] {
        [
            self.tools.join("usr/share/qemu"),
            self.tools.join("usr/share/seabios"),
        ]
    }
}

/// Returns the factor that `PMIG_TIMEOUT_SCALE` sets.
pub fn scale() -> u32 {
    static SCALE: OnceLock<u32> = OnceLock::new();
    *SCALE.get_or_init(|| {
        let scale = std::env::var("PMIG_TIMEOUT_SCALE").ok();
        scale
            .and_then(|scale| scale.parse().ok())
            .unwrap_or(1)
            .max(1)
    })
}

/// A time on this rig: longer where `PMIG_TIMEOUT_SCALE` says so, for kernels with debugging options or busy machines.
pub fn scaled(time: Duration) -> Duration {
    time * scale()
}

/// How long to wait for what takes `time` at most on a machine that has nothing else to do. Only what never comes is waited
/// for so long: emulated guests on a busy machine take several times as long, and may stand still for seconds.
pub fn patience(time: Duration) -> Duration {
    time * scale().max(4)
}

/// Memory that each guest has besides what a test asks for, `PMIG_GUEST_EXTRA_MEMORY` in MiB: kernels with debugging
/// options need it for themselves.
pub fn extra_memory_mib() -> u32 {
    let extra = std::env::var("PMIG_GUEST_EXTRA_MEMORY").ok();
    extra.and_then(|extra| extra.parse().ok()).unwrap_or(0)
}

/// Returns a name for a kernel that stays true when `scripts/setup` chooses a later series.
pub(crate) fn kernel_label(name: &str) -> Result<String> {
    if name != NEWEST_KERNEL {
        return Ok(name.to_owned());
    }
    let release = fs::read_to_string(cache()?.join("guest/release"));
    let release = release.context("run scripts/setup first")?;
    let series = Vec::from_iter(release.split(['.', '+', '-']).take(2)).join(".");
    let flavour = std::env::var("DEBUG_KIND").unwrap_or("cloud".to_owned());
    Ok(format!("{series}-{flavour}"))
}

fn cache() -> Result<PathBuf> {
    Ok(
        match ["PMIG_CACHE", "XDG_CACHE_HOME"].map(std::env::var_os) {
            [Some(path), _] => PathBuf::from(path),
            [_, Some(path)] => PathBuf::from(path).join("pmig"),
            _ => home()?.join(".cache/pmig"),
        },
    )
}

fn home() -> Result<PathBuf> {
    std::env::var_os("HOME")
        .map(PathBuf::from)
        .context("HOME is not set")
}

/// The repository: from where this is run, the first directory upwards that looks like it.
pub(crate) fn repository() -> Result<PathBuf> {
    let here = std::env::current_dir()?;
    for directory in here.ancestors() {
        if directory.join("qemu-tests/Cargo.toml").exists() && directory.join("scripts").is_dir() {
            return Ok(directory.to_owned());
        }
    }
    bail!("run this inside the repository, or set PMIG_TARGET");
}
