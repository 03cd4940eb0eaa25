// SPDX-License-Identifier: GPL-2.0
//! Brings a service's own unit files in `/run`: those of a transient unit, `systemctl edit --runtime` and `set-property --runtime`.
//!
//! They are not data, since they end with the boot, as does the record of what they have replaced.

use crate::systemd::drop_in::DropIn;
use crate::systemd::image::UnitFile;
use crate::systemd::image::UnitFiles;
use crate::systemd::manager::Manager;
use pmig_host::view;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::path::PathBuf;

/// systemd removes these files itself when their unit ends.
const TRANSIENT: &str = "/run/systemd/transient";
const DIRECTORIES: [&str; 3] = [
    TRANSIENT,
    "/run/systemd/system",
    "/run/systemd/system.control",
];

/// The service's drop-in until the standby's replaces it. By this the next agent finds what [`install`] has left.
pub(super) const INSTALLING: &str = "# Its unit files are arriving.\n";

/// Each path that was written, and its text before that.
type Replaced = Vec<(PathBuf, Option<String>)>;

fn record(name: &str) -> DropIn {
    DropIn::named(name, "pmig-replaced.json")
}

fn replaced(name: &str) -> io::Result<Replaced> {
    record(name)
        .text()
        .map_or(Ok(Vec::new()), |text| Ok(serde_json::from_str(&text)?))
}

/// Returns whether `path` is such a file of the service `name`.
pub(super) fn is_brought(name: &str, path: &Path) -> bool {
    DIRECTORIES.map(Path::new).iter().any(|directory| {
        path == directory.join(name)
            || path.parent() == Some(&directory.join(format!("{name}.d")))
                && path.extension().is_some_and(|ending| ending == "conf")
    })
}

/// Returns whether `unit` is transient.
pub(super) fn is_transient(unit: &UnitFiles) -> bool {
    unit.files
        .iter()
        .any(|file| file.path == Path::new(TRANSIENT).join(&unit.name))
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let path = view::on_host(path);
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(directory)?;
    atomic_file::replace(&path, text.as_bytes(), 0o644, Durability::Volatile).map(drop)
}

/// Writes the files of `unit`, and has systemd load them. A transient unit is active afterwards, without processes.
pub(super) fn install(unit: &UnitFiles) -> io::Result<()> {
    let name = &unit.name;
    if unit.files.iter().any(|file| is_brought(name, &file.path)) {
        DropIn::of(name).store(INSTALLING)?;
    }
    if is_transient(unit) {
        // Only this call makes a unit transient, and it takes no unit file. systemd reads the real one at the reload.
        let command = vec![("/usr/bin/true", vec!["true"], false)];
        let settings = [
            ("Type", "oneshot".into()),
            ("RemainAfterExit", true.into()),
            ("ExecStart", command.into()),
        ];
        Manager::System.start_transient(name, "ignore-dependencies", &settings)?;
    }
    let (mut replaced, mut has_changed) = (replaced(name)?, false);
    for UnitFile { path, text } in unit
        .files
        .iter()
        .filter(|file| is_brought(name, &file.path))
    {
        let before = fs::read_to_string(view::on_host(path)).unless_gone()?;
        if before.as_ref() == Some(text) {
            continue;
        }
        if !path.starts_with(TRANSIENT) && replaced.iter().all(|(known, _)| known != path) {
            replaced.push((path.clone(), before));
            record(name).store(&serde_json::to_string(&replaced)?)?;
        }
        write(path, text)?;
        has_changed = true;
    }
    match has_changed {
        true => Manager::System.reload()?.wait(),
        false => Ok(()),
    }
}

/// Undoes [`install`] for a service that has stopped. The caller reloads systemd.
pub(super) fn remove(name: &str) -> io::Result<()> {
    for (path, before) in replaced(name)? {
        match before {
            Some(text) => write(&path, &text)?,
            None => drop(fs::remove_file(view::on_host(&path)).unless_gone()?),
        }
    }
    record(name).unlink()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_the_service_itself_are_written() {
        for (path, expected) in [
            ("transient/a@1.service", true),
            ("system.control/a@1.service.d/50-MemoryMax.conf", true),
            ("system/a@.service", false),
            ("system/service.d/all.conf", false),
            ("system/a@1.service.d/../b.service.d/x.conf", false),
            ("generator/a@1.service", false),
        ] {
            assert_eq!(
                is_brought("a@1.service", &Path::new("/run/systemd").join(path)),
                expected,
                "{path}"
            );
        }
    }
}
