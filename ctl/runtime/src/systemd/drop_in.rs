// SPDX-License-Identifier: GPL-2.0
//! The temporary drop-in with which pmig overrides the settings of a service during its migration.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Reload;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::thread;

/// Exists if systemd manages the host (`sd_booted(3)`). Its contents last until the next boot.
pub(crate) const MANAGED: &str = "/run/systemd/system";

/// Name of our drop-in. Drop-ins apply in lexical order, and the last one wins.
pub(crate) const DROP_IN: &str = "zz-pmig.conf";

/// The timeout of a paused watchdog. systemd takes only `*.conf` for a drop-in.
pub(super) const WATCHDOG: &str = "pmig-watchdog";

/// Marks a user's service that has arrived with its unit. It leaves with that, even if it has been disabled meanwhile.
pub(super) const ARRIVED: &str = "pmig-arrived";

/// Begins a comment in the drop-in of a service, which names a trigger that pmig starts. The next agent finds it there.
pub(super) const STARTS: &str = "# Starts ";
/// The drop-in of such a trigger, which is still fenced. A socket may listen on an address that has yet to arrive.
const TRIGGER: &str = "[Unit]\nConditionPathExists=\n";
const SOCKET: &str = "[Socket]\nFreeBind=yes\n";

/// A temporary drop-in that overrides the settings of a service.
#[derive(Debug)]
#[must_use]
pub(crate) struct DropIn {
    name: String,
    /// In a directory of root, which is named for the service.
    file: PathBuf,
    /// The copy that a user's manager reads. pmig does not.
    copy: Option<PathBuf>,
}

fn store(file: &Path, text: &str) -> io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    // Another reload must not see half of it.
    atomic_file::replace(file, text.as_bytes(), 0o666, Durability::Volatile).map(drop)
}

fn unlink(file: &Path) -> io::Result<()> {
    fs::remove_file(file).unless_gone()?;
    // The directory may hold other drop-ins.
    let _ = file.parent().map(fs::remove_dir);
    Ok(())
}

/// Returns the services that have a drop-in or a paused watchdog in `directory`. Their names begin with `prefix`.
fn services_in(directory: &Path, prefix: &str) -> Vec<String> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let has = |file: &&str| entry.path().join(file).exists();
        match name.strip_suffix(".d") {
            Some(unit) if unit.ends_with(".service") && [DROP_IN, WATCHDOG].iter().any(has) => {
                all.push(unit.to_owned())
            }
            None if name.starts_with("user@") => {
                all.extend(services_in(&entry.path(), &format!("{name}/")))
            }
            _ => {}
        }
    }
    all
}

impl DropIn {
    /// Refers to the drop-in of the service `name`, whether or not it exists.
    pub(crate) fn of(name: &str) -> Self {
        Self::named(name, DROP_IN)
    }

    /// Like [`Self::of`], for another file, which only [`Self::store`] and [`Self::unlink`] handle.
    pub(super) fn named(name: &str, file: &str) -> Self {
        let directory = Path::new(MANAGED).join(format!("{name}.d"));
        let manager = Manager::of(name);
        let copy = (manager != Manager::System && file.ends_with(".conf")).then(|| {
            let path = format!("{}.d/{file}", unit_name::local(name));
            view::on_host(&manager.runtime_units().join(path))
        });
        Self {
            name: name.to_owned(),
            file: view::on_host(&directory.join(file)),
            copy,
        }
    }

    /// Returns the content of the drop-in, or `None` if it does not exist.
    pub(crate) fn text(&self) -> io::Result<Option<String>> {
        fs::read_to_string(&self.file).unless_gone()
    }

    /// Returns whether the drop-in is known not to exist.
    pub(crate) fn is_absent(&self) -> bool {
        matches!(self.file.try_exists(), Ok(false))
    }

    /// Returns the services that have such a drop-in, or a paused watchdog.
    pub(crate) fn all() -> Vec<String> {
        services_in(&view::on_host(Path::new(MANAGED)), "")
    }

    /// Writes the drop-in, and waits until it is in force.
    pub(crate) fn set(self, text: &str) -> io::Result<Self> {
        match self
            .write(text)
            .and_then(|reload| reload.map_or(Ok(()), Reload::wait))
        {
            Ok(()) => Ok(self),
            Err(error) => {
                self.forget();
                Err(error)
            }
        }
    }

    /// Writes the drop-in. Returns the reload that puts it in force, unless systemd has read it anyway: an inactive unit
    /// that nothing refers to is loaded anew for each use.
    fn write(&self, text: &str) -> io::Result<Option<Reload>> {
        let had_another = self.is_loaded()?;
        self.unlink_triggers()?;
        self.store(text)?;
        let triggers = self.triggers()?;
        for trigger in &triggers {
            let socket = if trigger.ends_with(".socket") {
                SOCKET
            } else {
                ""
            };
            Self::of(trigger).store(&[TRIGGER, socket].concat())?;
        }
        (had_another || !triggers.is_empty() || !self.is_loaded()?)
            .then(|| Manager::of(&self.name).reload())
            .transpose()
    }

    /// Writes the file, without a reload.
    pub(super) fn store(&self, text: &str) -> io::Result<()> {
        store(&self.file, text)?;
        let _user = Manager::of(&self.name).assume()?;
        self.copy.iter().try_for_each(|copy| store(copy, text))
    }

    /// Removes the file, without a reload.
    pub(super) fn unlink(&self) -> io::Result<()> {
        if let Some(copy) = &self.copy {
            let _user = Manager::of(&self.name).assume()?;
            unlink(copy)?;
        }
        unlink(&self.file)
    }

    /// Returns the triggers that it [names](STARTS).
    pub(super) fn triggers(&self) -> io::Result<Vec<String>> {
        let text = self.text()?.unwrap_or_default();
        Ok(text
            .lines()
            .filter_map(|line| line.strip_prefix(STARTS))
            .map(str::to_owned)
            .collect())
    }

    fn unlink_triggers(&self) -> io::Result<()> {
        self.triggers()?
            .iter()
            .try_for_each(|trigger| Self::of(trigger).unlink())
    }

    pub(super) fn is_loaded(&self) -> io::Result<bool> {
        let found = properties(Some(&self.name), "DropInPaths")?;
        Ok(word(&found, "DropInPaths").contains(DROP_IN))
    }

    /// Removes the drop-in, and waits until the service has its own settings.
    pub(crate) fn forget(self) {
        self.await_removal(self.remove());
    }

    /// Removes the drop-in without waiting for the reload.
    pub(crate) fn forget_in_background(self) {
        let reload = self.remove();
        // Without the thread, only a failure goes unreported.
        let _ = thread::Builder::new().spawn(move || self.await_removal(reload));
    }

    /// Removes the drop-in and those of its triggers, without a reload.
    pub(super) fn withdraw(&self) -> io::Result<()> {
        self.unlink_triggers()?;
        self.unlink()
    }

    fn remove(&self) -> io::Result<Option<Reload>> {
        self.withdraw()?;
        self.is_loaded()
            .unwrap_or(true)
            .then(|| Manager::of(&self.name).reload())
            .transpose()
    }

    fn await_removal(&self, reload: io::Result<Option<Reload>>) {
        if let Err(error) = reload.and_then(|reload| reload.map_or(Ok(()), Reload::wait)) {
            tracing::warn!(%error, service = self.name, "cannot remove the drop-in of a service");
        }
    }
}
