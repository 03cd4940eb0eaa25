// SPDX-License-Identifier: GPL-2.0
//! The temporary drop-in with which pmig overrides the settings of a service during its migration.

use crate::host::view;
use crate::runtime::systemd::manager::Manager;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Exists if systemd manages the host (`sd_booted(3)`). Its contents last until the next boot.
pub(crate) const MANAGED: &str = "/run/systemd/system";

/// Name of our drop-in. Drop-ins apply in lexical order, and the last one wins.
pub(crate) const DROP_IN: &str = "zz-pmig.conf";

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
        let directory = Path::new(MANAGED).join(format!("{name}.d"));
        Self {
            name: name.to_owned(),
            file: view::on_host(&directory.join(DROP_IN)),
        }
    }

    /// Returns the content of the drop-in, or `None` if it does not exist.
    pub(crate) fn text(&self) -> Option<String> {
        fs::read_to_string(&self.file).ok()
    }

    /// Returns the services that have such a drop-in.
    pub fn all() -> Vec<String> {
        let entries = fs::read_dir(view::on_host(Path::new(MANAGED)));
        let entries = entries.into_iter().flatten().flatten();
        let settled = entries.filter(|entry| entry.path().join(DROP_IN).exists());
        let name = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            name.strip_suffix(".d").map(str::to_owned)
        };
        settled.filter_map(name).collect()
    }

    /// Writes the drop-in and reloads systemd.
    pub fn set(self, text: &str) -> io::Result<Self> {
        if let Some(directory) = self.file.parent() {
            fs::create_dir_all(directory)?;
        }
        fs::write(&self.file, text)?;
        match Manager::System.reload() {
            Ok(()) => Ok(self),
            Err(error) => {
                self.forget();
                Err(error)
            }
        }
    }

    /// Removes the drop-in and reloads systemd.
    pub fn forget(self) {
        let removed = match fs::remove_file(&self.file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        if let Some(directory) = self.file.parent() {
            // The directory may hold other drop-ins.
            let _ = fs::remove_dir(directory);
        }
        let reloaded = removed.and_then(|()| Manager::System.reload());
        if let Err(error) = reloaded {
            tracing::warn!(%error, service = self.name, "cannot remove the drop-in of a service");
        }
    }
}
