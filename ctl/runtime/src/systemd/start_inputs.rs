// SPDX-License-Identifier: GPL-2.0
//! What systemd takes from its host at each start of a service, besides the unit: files that the unit names, and the manager's
//! defaults and environment. The restored processes keep the source's, so a difference would show only at the next restart.
//!
//! The defaults are compared as they are configured. As properties, some follow the host's memory, such as `DefaultTasksMax=`.

use crate::systemd::image::InputFile;
use crate::systemd::image::StartInputs;
use crate::systemd::image::UnitFiles;
use crate::systemd::manager::Manager;
use crate::systemd::paths;
use pmig_host::workload::Workload;
use pmig_sys::gone::UnlessGone;
use pmig_sys::setns;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Where `system.conf`, `user.conf` and their drop-ins are, by falling precedence (systemd-system.conf(5)).
const CONFIGURATION: [&str; 4] = [
    "/etc/systemd",
    "/run/systemd",
    "/usr/local/lib/systemd",
    "/usr/lib/systemd",
];
/// How the defaults that act on a service begin, after `Default`.
const DEFAULTS: [&str; 8] = [
    "Environment",
    "Limit",
    "OOM",
    "Restart",
    "Standard",
    "StartLimit",
    "TasksMax",
    "Timeout",
];
/// How the variables begin that describe a host or a login, and that the manager, PAM or a desktop sets.
const HOST_VARIABLES: [&str; 15] = [
    "DBUS_",
    "DISPLAY=",
    "GPG_AGENT_INFO=",
    "GSM_",
    "GTK_",
    "LANG=",
    "LANGUAGE=",
    "LC_",
    "PATH=",
    "QT_",
    "SHELL=",
    "SSH_",
    "WAYLAND_",
    "XAUTHORITY=",
    "XDG_",
];
/// Where in his home a user sets variables of his manager.
const USER_VARIABLES: &str = ".config/environment.d";
/// A directory of credentials may contain a symlink to itself.
const MAX_DEPTH: usize = 8;

fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).unless_gone()?.into_iter().flatten();
    let mut paths: Vec<_> = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<_>>()?;
    paths.sort();
    Ok(paths)
}

/// Returns the digest of a regular file, or of the names and contents in a directory.
fn digest(path: &Path, depth: usize) -> io::Result<Option<String>> {
    let mut hasher = blake3::Hasher::new();
    match fs::metadata(path).unless_unreadable()? {
        Some(status) if status.is_file() => match paths::read(path).unless_unreadable()? {
            Some(Some(bytes)) => _ = hasher.update(&bytes),
            _ => return Ok(None),
        },
        Some(status) if status.is_dir() && depth < MAX_DEPTH => {
            for child in entries(path)? {
                let line = format!("{:?} {:?}\n", child.file_name(), digest(&child, depth + 1)?);
                hasher.update(line.as_bytes());
            }
        }
        _ => return Ok(None),
    }
    Ok(Some(hasher.finalize().to_string()))
}

/// Returns the defaults that the file `name` and its drop-ins set in `directories`, without their prefix.
fn defaults_in(directories: &[PathBuf], name: &str) -> io::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for directory in directories {
        if let Some(text) = paths::read_text(&directory.join(name))? {
            files.entry(None).or_insert(text);
        }
        for path in entries(&directory.join(format!("{name}.d")))? {
            if path.extension().is_some_and(|ending| ending == "conf") {
                let text = paths::read_text(&path)?.unwrap_or_default();
                let name = path.file_name().map(ToOwned::to_owned);
                files.entry(name).or_insert(text);
            }
        }
    }
    let mut defaults = BTreeMap::<String, String>::new();
    for text in files.values() {
        for line in text.replace("\\\n", " ").lines() {
            let setting = line.trim().strip_prefix("Default");
            let Some((key, value)) = setting.and_then(|setting| setting.split_once('=')) else {
                continue;
            };
            let (key, value) = (key.trim(), value.trim());
            if value.is_empty() {
                defaults.remove(key);
            } else if key == "Environment" {
                defaults.entry(key.into()).or_default().extend([value, " "]);
            } else if DEFAULTS.iter().any(|start| key.starts_with(start)) {
                defaults.insert(key.into(), value.into());
            }
        }
    }
    Ok(defaults)
}

/// Runs `work` with the rights of `manager` in the host's namespaces. It gets the manager's defaults.
fn with_defaults<T: Send>(
    manager: Manager,
    work: impl FnOnce(BTreeMap<String, String>) -> io::Result<T> + Send,
) -> io::Result<T> {
    let of_user = manager.home()?.map(|home| home.join(".config/systemd"));
    let directories = Vec::from_iter(of_user.into_iter().chain(CONFIGURATION.map(PathBuf::from)));
    setns::outside(|| {
        let _user = manager.assume()?;
        work(defaults_in(
            &directories,
            &format!("{}.conf", manager.scope()),
        )?)
    })
}

/// Returns the variables among `assignments` that an administrator may have set for services, with digests: they may be secrets.
fn variables(assignments: &[String]) -> BTreeMap<String, String> {
    let is_hosts = |line: &&String| HOST_VARIABLES.iter().any(|start| line.starts_with(start));
    let pairs = assignments
        .iter()
        .filter(|line| !is_hosts(line))
        .filter_map(|line| line.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), blake3::hash(value.as_bytes()).to_string()))
        .collect()
}

/// Returns whether `unit` has its own value in place of the default `key`.
fn overrides(unit: &UnitFiles, key: &str) -> bool {
    let lines = unit.files.iter().flat_map(|file| file.settings());
    let mut keys = lines.filter_map(|line| Some(line.split_once('=')?.0.trim()));
    keys.any(|set| match set {
        // It adds to the default.
        "Environment" => false,
        "TimeoutSec" => ["TimeoutStartSec", "TimeoutStopSec"].contains(&key),
        _ => set.trim_end_matches("Sec") == key.trim_end_matches("Sec"),
    })
}

impl StartInputs {
    /// Reads those of the service `name`.
    pub(super) fn read(name: &str) -> io::Result<Self> {
        let manager = Manager::of(name);
        let credentials: Vec<(String, String)> =
            manager.value(name, "Service", "LoadCredential")?;
        let mut environment: Vec<(String, bool)> =
            manager.value(name, "Service", "EnvironmentFiles")?;
        // The unit's own commands often write those that are elsewhere.
        environment.retain(|(path, _)| path.starts_with("/etc/"));
        let named = credentials.into_iter().map(|(_, source)| source);
        let named = named.chain(environment.into_iter().map(|(path, _)| path));
        let mut paths = Vec::from_iter(named.map(PathBuf::from).filter(|path| path.is_absolute()));
        paths.extend(manager.home()?.map(|home| home.join(USER_VARIABLES)));
        let environment = variables(&manager.environment()?);
        with_defaults(manager, |defaults| {
            let mut files = Vec::new();
            for path in paths {
                files.push(InputFile {
                    target: fs::canonicalize(&path).unless_unreadable()?,
                    digest: digest(&path, 0)?,
                    path,
                });
            }
            Ok(Self {
                files,
                defaults,
                environment,
            })
        })
    }

    /// Returns a variable that a manager with these `assignments` would set differently, or not at all.
    fn changed_variable(&self, assignments: &[String]) -> Option<String> {
        let present = variables(assignments);
        let mut names = self.environment.keys().chain(present.keys());
        names
            .find(|name| self.environment.get(*name) != present.get(*name))
            .cloned()
    }

    /// On the destination: names one in which `unit` would differ from the source's.
    pub(super) fn difference(
        &self,
        unit: &UnitFiles,
        workload: &Workload,
    ) -> io::Result<Option<String>> {
        let (name, manager) = (&unit.name, Manager::of(&unit.name));
        let is_settled = |path: &PathBuf| {
            workload.items.iter().any(|item| item.covers(path))
                || workload.left.iter().any(|left| path.starts_with(left))
        };
        // `--leave-dir` has chosen the destination's variables.
        let is_chosen =
            |file: &InputFile| file.path.ends_with(USER_VARIABLES) && is_settled(&file.path);
        let changed = match self.files.iter().any(is_chosen) {
            true => None,
            false => self.changed_variable(&manager.environment()?),
        };
        with_defaults(manager, |defaults| {
            for file in &self.files {
                if !is_settled(file.target.as_ref().unwrap_or(&file.path))
                    && digest(&file.path, 0)? != file.digest
                {
                    let path = file.path.display();
                    return Ok(Some(format!(
                        "{name} (systemd gives it {path}, which differs: copy that, or add --leave-dir {path})"
                    )));
                }
            }
            let mut keys = self.defaults.keys().chain(defaults.keys());
            let differs = |key: &&String| {
                self.defaults.get(*key) != defaults.get(*key) && !overrides(unit, key)
            };
            let scope = manager.scope();
            let default = keys.find(differs).map(|key| {
                format!(
                    "{name} (Default{key}=: see systemd-analyze cat-config systemd/{scope}.conf)"
                )
            });
            Ok(default.or(changed.map(|variable| {
                format!("{name} (its manager's ${variable}: make it equal on both hosts with systemctl --{scope} set-environment or unset-environment)")
            })))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::systemd::image::UnitFile;

    #[test]
    fn defaults_apply_in_the_order_of_systemd() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        for (path, text) in [
            (
                "etc/system.conf",
                "#DefaultTasksMax=15%\nDefaultLimitCORE=1\nDefaultEnvironment=A=1",
            ),
            ("usr/system.conf", "DefaultTasksMax=5"),
            (
                "etc/system.conf.d/b.conf",
                "DefaultEnvironment = B=2\nDefaultIPAccounting=yes",
            ),
            ("usr/system.conf.d/b.conf", "DefaultRestartSec=5"),
            ("usr/system.conf.d/a.conf", "DefaultLimitCORE=2"),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent"))?;
            fs::write(path, text)?;
        }
        let directories = ["etc", "usr"].map(|name| root.path().join(name));
        let expected = [("Environment", "A=1 B=2 "), ("LimitCORE", "2")];
        assert_eq!(
            defaults_in(&directories, "system.conf")?,
            expected
                .map(|(key, value)| (key.into(), value.into()))
                .into()
        );
        Ok(())
    }

    #[test]
    fn a_default_does_not_matter_to_a_unit_with_its_own_value() {
        let unit = UnitFiles {
            files: vec![UnitFile {
                path: "/etc/systemd/system/a.service".into(),
                text: "LimitNOFILE=9\nTimeoutSec=5\nEnvironment=A=1".into(),
            }],
            ..UnitFiles::default()
        };
        let keys = ["LimitNOFILE", "TimeoutStopSec", "Environment", "LimitCORE"];
        assert_eq!(
            keys.map(|key| overrides(&unit, key)),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_variable_of_the_manager_must_be_equal_unless_it_describes_the_host() {
        let list = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        let inputs = StartInputs {
            environment: variables(&list("LANG=C PATH=/bin PROXY=a=b")),
            ..StartInputs::default()
        };
        for (destination, expected) in [
            ("LANG=de PROXY=a=b XDG_SEAT=1", None),
            ("PROXY=a=b OTHER=1", Some("OTHER")),
            ("LANG=C PATH=/bin PROXY=a=c", Some("PROXY")),
            ("LANG=C PATH=/bin", Some("PROXY")),
        ] {
            let changed = inputs.changed_variable(&list(destination));
            assert_eq!(changed.as_deref(), expected, "{destination}");
        }
    }
}
