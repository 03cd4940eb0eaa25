// SPDX-License-Identifier: GPL-2.0
//! Cleanup lists for host-wide objects that would outlive the vessels. The objects are removed on abort, or by the next
//! agent after a crash.

use crate::restorer::error::VesselError;
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::fs;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// Directory of the lists. A reboot clears it along with the objects.
const DIRECTORY: &str = "/proc/self/root/run/pmig";

/// An object that belongs to the host rather than to a process.
pub(crate) trait HostObject: Serialize + DeserializeOwned {
    /// Prefix of the list's file name. The restore helper's PID follows.
    const LIST: &'static str;

    /// Removes the object if it still exists.
    fn remove(&self);
}

/// The created objects of one kind. They are removed on drop, unless they were released.
#[derive(Debug)]
pub(crate) struct CleanupList<T: HostObject> {
    all: Vec<T>,
    /// The on-disk list for the next agent, in case this one dies.
    list: Option<PathBuf>,
}

impl<T: HostObject> Default for CleanupList<T> {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            list: None,
        }
    }
}

impl<T: HostObject> CleanupList<T> {
    /// Records an object that the restore helper with PID `restore_helper` has created.
    pub(crate) fn add(&mut self, restore_helper: u32, object: T) -> Result<(), VesselError> {
        let list = Path::new(DIRECTORY).join(format!("{}{restore_helper}", T::LIST));
        let what = || VesselError::agent(format!("write to {}", list.display()));
        let line = serde_json::to_string(&object).map_err(|error| what()(error.into()));
        // Pushed first, so that it is removed even if the write fails.
        self.all.push(object);
        let mut options = OpenOptions::new();
        let file = options.append(true).create(true).mode(0o600).open(&list);
        writeln!(file.map_err(what())?, "{}", line?).map_err(what())?;
        self.list = Some(list);
        Ok(())
    }

    /// Deletes the on-disk list, so that the next agent leaves the objects alone.
    pub(crate) fn hand_over(&mut self) {
        if let Some(list) = self.list.take() {
            forget(&list);
        }
    }

    /// Keeps the objects for good.
    pub(crate) fn release(&mut self) {
        self.all.clear();
        self.hand_over();
    }

    /// Removes the objects.
    pub(crate) fn remove(&mut self) {
        self.all.drain(..).for_each(|object| object.remove());
        self.hand_over();
    }
}

impl<T: HostObject> Drop for CleanupList<T> {
    fn drop(&mut self) {
        self.remove();
    }
}

fn forget(list: &Path) {
    if let Err(error) = fs::remove_file(list) {
        tracing::warn!(list = %list.display(), %error, "cannot remove a cleanup list");
    }
}

/// Removes the objects of an agent that died during a migration. Its vessels died with it.
pub(crate) fn clean_up<T: HostObject>() {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let is_list = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(T::LIST);
    for entry in entries.filter(is_list) {
        let text = fs::read_to_string(entry.path()).unwrap_or_default();
        // The last line may be truncated; its object is then leaked.
        let objects = text
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok());
        objects.for_each(|object: T| object.remove());
        forget(&entry.path());
    }
}
