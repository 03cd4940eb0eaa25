// SPDX-License-Identifier: GPL-2.0
//! The temporary drop-in with which pmig overrides the settings of a service during its migration.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Reload;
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
pub const MANAGED: &str = "/run/systemd/system";

/// Name of our drop-in. Drop-ins apply in lexical order, and the last one wins.
pub const DROP_IN: &str = "zz-pmig.conf";

/// The timeout of a paused watchdog. systemd takes only `*.conf` for a drop-in.
pub(super) const WATCHDOG: &str = "pmig-watchdog";

/// Begins a comment in the drop-in of a service, which names a trigger that pmig starts. The next agent finds it there.
pub(super) const STARTS: &str = "# Starts ";
/// The drop-in of such a trigger, which is still fenced. A socket may listen on an address that has yet to arrive.
const TRIGGER: &str = "[Unit]\nConditionPathExists=\n";
const SOCKET: &str = "[Socket]\nFreeBind=yes\n";

/// A temporary drop-in that overrides the settings of a service.
#[derive(Debug)]
#[must_use]
pub struct DropIn {
    name: String,
    file: PathBuf,
}

impl DropIn {
    /// Refers to the drop-in of the service `name`, whether or not it exists.
    pub fn of(name: &str) -> Self {
        Self::named(name, DROP_IN)
    }

    /// Like [`Self::of`], for another file, which only [`Self::store`] and [`Self::unlink`] handle.
    pub(super) fn named(name: &str, file: &str) -> Self {
        let directory = Path::new(MANAGED).join(format!("{name}.d"));
        Self {
            name: name.to_owned(),
            file: view::on_host(&directory.join(file)),
        }
    }

    /// Returns the content of the drop-in, or `None` if it does not exist.
    pub fn text(&self) -> Option<String> {
        fs::read_to_string(&self.file).ok()
    }

    /// Returns whether the drop-in is known not to exist.
    pub fn is_absent(&self) -> bool {
        matches!(self.file.try_exists(), Ok(false))
    }

    /// Returns the services that have such a drop-in, or a paused watchdog.
    pub fn all() -> Vec<String> {
        let entries = fs::read_dir(view::on_host(Path::new(MANAGED)));
        let entries = entries.into_iter().flatten().flatten();
        let settled = entries.filter(|entry| {
            [DROP_IN, WATCHDOG]
                .iter()
                .any(|file| entry.path().join(file).exists())
        });
        let name = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            name.strip_suffix(".d")
                .filter(|unit| unit.ends_with(".service"))
                .map(str::to_owned)
        };
        settled.filter_map(name).collect()
    }

    /// Writes the drop-in, and waits until it is in force.
    pub fn set(self, text: &str) -> io::Result<Self> {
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
            .then(|| Manager::System.reload())
            .transpose()
    }

    /// Writes the file, without a reload.
    pub(super) fn store(&self, text: &str) -> io::Result<()> {
        if let Some(directory) = self.file.parent() {
            fs::create_dir_all(directory)?;
        }
        // Another reload must not see half of it.
        atomic_file::replace(&self.file, text.as_bytes(), 0o666, Durability::Volatile).map(drop)
    }

    /// Removes the file, without a reload.
    pub(super) fn unlink(&self) -> io::Result<()> {
        fs::remove_file(&self.file).unless_gone()?;
        if let Some(directory) = self.file.parent() {
            // The directory may hold other drop-ins.
            let _ = fs::remove_dir(directory);
        }
        Ok(())
    }

    /// Returns the triggers that it [names](STARTS).
    pub(super) fn triggers(&self) -> io::Result<Vec<String>> {
        let text = fs::read_to_string(&self.file)
            .unless_gone()?
            .unwrap_or_default();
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

    fn is_loaded(&self) -> io::Result<bool> {
        let found = properties(Some(&self.name), "DropInPaths")?;
        Ok(word(&found, "DropInPaths").contains(DROP_IN))
    }

    /// Removes the drop-in, and waits until the service has its own settings.
    pub fn forget(self) {
        self.await_removal(self.remove());
    }

    /// Removes the drop-in without waiting for the reload.
    pub fn forget_in_background(self) {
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
            .then(|| Manager::System.reload())
            .transpose()
    }

    fn await_removal(&self, reload: io::Result<Option<Reload>>) {
        if let Err(error) = reload.and_then(|reload| reload.map_or(Ok(()), Reload::wait)) {
            tracing::warn!(%error, service = self.name, "cannot remove the drop-in of a service");
        }
    }
}
