// SPDX-License-Identifier: GPL-2.0
//! Keeps a `RuntimeDirectory=` that another service uses. systemd removes it when any of them stops.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Properties;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::path::PathBuf;

const PROPERTY: &str = "RuntimeDirectory";

/// Returns the lines of a drop-in for the service `name`, which pmig may stop.
pub(super) fn settings(name: &str) -> io::Result<&'static str> {
    let unit = properties(Some(name), PROPERTY)?;
    let own = word(&unit, PROPERTY);
    if !own.is_empty() {
        for other in Manager::of(name).services(&["active", "activating", "reloading"])? {
            if other != name
                && contains_any(own, word(&properties(Some(&other), PROPERTY)?, PROPERTY))
            {
                return Ok("[Service]\nRuntimeDirectoryPreserve=yes\n");
            }
        }
    }
    Ok("")
}

/// Returns a file in the `RuntimeDirectory=` of a user's service, or in the directory of its name beside that. Only its sockets
/// and its PID file would be restored.
pub(super) fn stranded_file(name: &str) -> io::Result<Option<PathBuf>> {
    let manager = Manager::of(name);
    if manager == Manager::System {
        return Ok(None);
    }
    let unit = properties(Some(name), "RuntimeDirectory,PIDFile")?;
    let _user = manager.assume()?;
    first_stranded(name, &unit, &manager.runtime_root())
}

fn first_stranded(name: &str, unit: &Properties, root: &Path) -> io::Result<Option<PathBuf>> {
    let named = unit_name::split(name).1.trim_end_matches(".service");
    for directory in word(unit, PROPERTY).split_whitespace().chain([named]) {
        let directory = root.join(directory);
        let entries = match fs::read_dir(view::on_host(&directory)).unless_gone() {
            // A socket or a PID file has that name.
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => None,
            entries => entries?,
        };
        for entry in entries.into_iter().flatten() {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            if !entry.file_type()?.is_socket() && path != Path::new(word(unit, "PIDFile")) {
                return Ok(Some(path));
            }
        }
    }
    Ok(None)
}

/// Returns whether removing the directories `own` would remove one of `others`.
fn contains_any(own: &str, others: &str) -> bool {
    others.split_whitespace().any(|other| {
        own.split_whitespace()
            .any(|removed| Path::new(other).starts_with(removed))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_in_the_directory_of_the_services_name_is_stranded() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let file = root.path().join("sync/state");
        fs::create_dir(root.path().join("sync"))?;
        fs::write(&file, "closed")?;
        let stranded = |name| first_stranded(name, &Properties::default(), root.path());
        assert_eq!(stranded("user@1000/sync.service")?, Some(file));
        assert_eq!(stranded("user@1000/other.service")?, None);
        fs::write(root.path().join("other"), "1234")?;
        assert_eq!(stranded("user@1000/other.service")?, None);
        Ok(())
    }

    #[test]
    fn a_directory_is_shared_with_the_services_in_or_below_it() {
        for (others, is_shared) in [
            ("x php", true),
            ("php/pool", true),
            ("php8 a", false),
            ("", false),
        ] {
            assert_eq!(contains_any("a/b php", others), is_shared, "{others}");
        }
    }
}
