// SPDX-License-Identifier: GPL-2.0
//! Where a manager keeps its files. A user decides where those of his lead, so they are accessed only with his rights.

use crate::systemd::manager::Manager;
use crate::systemd::manager::NOGROUP;
use pmig_host::process::CGROUPS;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_sys::credentials;
use pmig_sys::credentials::CredentialsGuard;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::credentials::Privileges;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// The load path of the system manager, by falling precedence (systemd.unit(5)).
const LOAD_PATH: [&str; 12] = [
    "/etc/systemd/system.control",
    "/run/systemd/system.control",
    "/run/systemd/transient",
    "/run/systemd/generator.early",
    "/etc/systemd/system",
    "/etc/systemd/system.attached",
    "/run/systemd/system",
    "/run/systemd/system.attached",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/run/systemd/generator.late",
];
/// The settings that make systemd create directories, and where: for the system, and in a user's home (systemd.exec(5)).
pub const DIRECTORIES: [(&str, &str, &str); 4] = [
    ("StateDirectory", "/var/lib", ".local/state"),
    ("CacheDirectory", "/var/cache", ".cache"),
    ("LogsDirectory", "/var/log", ".local/state/log"),
    ("ConfigurationDirectory", "/etc", ".config"),
];
/// No unit file, environment file or credential is larger (`READ_FULL_BYTES_MAX`, src/basic/fileio.c).
const MAX_FILE_BYTES: u64 = 64 << 20;

/// Reads a file, and does not wait for the writer of a FIFO. Returns `None` if it does not exist.
pub(super) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut options = File::options();
    options
        .read(true)
        .custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY);
    let Some(file) = options.open(path).unless_gone()? else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

/// Like [`read`], for text.
pub(super) fn read_text(path: &Path) -> io::Result<Option<String>> {
    Ok(read(path)?.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
}

impl Manager {
    /// Has the calling thread access files with the rights of the manager's user.
    pub(super) fn assume(self) -> io::Result<CredentialsGuard> {
        let Self::User(uid) = self else {
            return credentials::assume(None);
        };
        let runtime = fs::symlink_metadata(view::on_host(&self.runtime_root())).unless_gone()?;
        credentials::assume(Some(&FileCredentials {
            uid,
            gid: runtime.map_or(NOGROUP, |directory| directory.gid()),
            privileges: Privileges::None,
            ..FileCredentials::default()
        }))
    }

    /// Returns `/run`, or the user's `$XDG_RUNTIME_DIR`.
    pub(super) fn runtime_root(self) -> PathBuf {
        match self {
            Self::System => "/run".into(),
            Self::User(uid) => format!("/run/user/{uid}").into(),
        }
    }

    /// Returns the word by which its directories and configuration files are named.
    pub(super) fn scope(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::User(_) => "user",
        }
    }

    /// Returns the unit directory of `systemctl edit --runtime`.
    pub(super) fn runtime_units(self) -> PathBuf {
        self.runtime_root().join("systemd").join(self.scope())
    }

    /// Returns the unit directory of `systemctl edit` and `enable`.
    pub(super) fn persistent_units(self) -> io::Result<PathBuf> {
        let first = self.load_path()?.into_iter().next();
        let control = first.ok_or(io::ErrorKind::InvalidData)?;
        Ok(control.with_file_name(self.scope()))
    }

    /// Returns its unit directories, by falling precedence.
    pub(super) fn load_path(self) -> io::Result<Vec<PathBuf>> {
        Ok(match self {
            Self::System => LOAD_PATH.map(PathBuf::from).into(),
            Self::User(_) => Vec::from_iter(self.list("UnitPath")?.into_iter().map(PathBuf::from)),
        })
    }

    /// Returns the home of a user's manager.
    pub fn home(self) -> io::Result<Option<PathBuf>> {
        if self == Self::System {
            return Ok(None);
        }
        let variables = self.list("Environment")?;
        let home = variables.iter().find_map(|line| line.strip_prefix("HOME="));
        let home = home.ok_or_else(|| io::Error::other("the user's systemd has no $HOME"))?;
        Ok(Some(home.into()))
    }

    /// Returns the unit settings that make it create directories, each with its base.
    pub(super) fn directory_roots(self) -> io::Result<Vec<(&'static str, PathBuf)>> {
        let home = self.home()?;
        let roots = DIRECTORIES.map(|(setting, of_system, in_home)| match &home {
            Some(home) => (setting, home.join(in_home)),
            None => (setting, of_system.into()),
        });
        let runtime = ("RuntimeDirectory", self.runtime_root());
        Ok(Vec::from_iter([runtime].into_iter().chain(roots)))
    }

    /// Returns whether a user's manager runs. In doubt it does, so that what needs it fails instead of being skipped.
    pub fn is_running(self) -> bool {
        let Self::User(uid) = self else {
            return true;
        };
        let cgroup = format!("{CGROUPS}{}", unit_name::manager_cgroup(uid));
        [cgroup.into(), self.runtime_root().join("systemd/private")]
            .iter()
            .all(|path: &PathBuf| view::on_host(path).try_exists().unwrap_or(true))
    }
}
