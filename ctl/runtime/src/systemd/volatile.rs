// SPDX-License-Identifier: GPL-2.0
//! Brings a service's own unit files in `/run`: those of a transient unit, `systemctl edit --runtime` and `set-property --runtime`.
//!
//! They are not data, since they end with the boot, as does the record of what they have replaced.

use crate::systemd::drop_in::DropIn;
use crate::systemd::image::UnitFile;
use crate::systemd::image::UnitFiles;
use crate::systemd::manager::Manager;
use crate::systemd::paths;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::path::PathBuf;

/// The service's drop-in until the standby's replaces it. By this the next agent finds what [`install`] has left.
pub(super) const INSTALLING: &str = "# Its unit files are arriving.\n";

/// Each path that was written, and its text before that.
type Replaced = Vec<(PathBuf, Option<String>)>;

/// Returns the unit file that the service `name` has if it is transient. systemd removes that itself when the unit ends.
fn transient_file(name: &str) -> PathBuf {
    let directory = Manager::of(name).runtime_root().join("systemd/transient");
    directory.join(unit_name::local(name))
}

fn record(name: &str) -> DropIn {
    DropIn::named(name, "pmig-replaced.json")
}

fn replaced(name: &str) -> io::Result<Replaced> {
    record(name)
        .text()?
        .map_or(Ok(Vec::new()), |text| Ok(serde_json::from_str(&text)?))
}

/// Returns whether `path` is such a file of the service `name`.
pub(super) fn is_brought(name: &str, path: &Path) -> bool {
    let (units, name) = (Manager::of(name).runtime_units(), unit_name::local(name));
    let (transient, control) = (
        units.with_file_name("transient"),
        units.with_extension("control"),
    );
    [transient, units, control].iter().any(|directory| {
        path == directory.join(name)
            || path.parent() == Some(&directory.join(format!("{name}.d")))
                && path.extension().is_some_and(|ending| ending == "conf")
    })
}

/// Returns whether `unit` is transient.
pub(super) fn is_transient(unit: &UnitFiles) -> bool {
    unit.files
        .iter()
        .any(|file| file.path == transient_file(&unit.name))
}

/// Gives a file of `manager` this `text`, or removes it.
fn write(manager: Manager, path: &Path, text: Option<&str>) -> io::Result<()> {
    let (_user, path) = (manager.assume()?, view::on_host(path));
    let Some(text) = text else {
        return fs::remove_file(path).unless_gone().map(drop);
    };
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(directory)?;
    atomic_file::replace(&path, text.as_bytes(), 0o644, Durability::Volatile).map(drop)
}

/// Writes the files of `unit`, and has systemd load them. A transient unit is active afterwards, without processes.
pub(super) fn install(unit: &UnitFiles) -> io::Result<()> {
    let (name, manager) = (&unit.name, Manager::of(&unit.name));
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
        manager.start_transient(name, "ignore-dependencies", &settings)?;
    }
    let (mut replaced, mut has_changed) = (replaced(name)?, false);
    for UnitFile { path, text } in unit
        .files
        .iter()
        .filter(|file| is_brought(name, &file.path))
    {
        let before = manager
            .assume()
            .and_then(|_user| paths::read_text(&view::on_host(path)))?;
        if before.as_ref() == Some(text) {
            continue;
        }
        let is_transient = path.starts_with(transient_file(name).with_file_name(""));
        if !is_transient && replaced.iter().all(|(known, _)| known != path) {
            replaced.push((path.clone(), before));
            record(name).store(&serde_json::to_string(&replaced)?)?;
        }
        write(manager, path, Some(text))?;
        has_changed = true;
    }
    match has_changed {
        true => manager.reload()?.wait(),
        false => Ok(()),
    }
}

/// Undoes [`install`] for a service that has stopped. The caller reloads systemd.
pub(super) fn remove(name: &str) -> io::Result<()> {
    for (path, before) in replaced(name)? {
        write(Manager::of(name), &path, before.as_deref())?;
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
