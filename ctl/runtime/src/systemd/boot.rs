// SPDX-License-Identifier: GPL-2.0
//! Whether a unit starts at boot. `systemctl is-enabled` does not tell for one that a generator, an init script or another unit pulls in.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use pmig_host::view;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::gone::UnlessGone;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::path::PathBuf;

const CONFIGURATION: &str = "/etc/systemd/system";
/// The properties that name the units whose start pulls in another.
const PARENTS: &str = "WantedBy,RequiredBy,BoundBy,UpheldBy";

/// Returns whether the default target pulls in `unit`.
pub fn starts(unit: &str) -> io::Result<bool> {
    let default = properties(Some("default.target"), "Id")?;
    // systemd knows a new link only after a reload.
    let mut rest = vec![unit.to_owned()];
    for entry in fs::read_dir(view::on_host(Path::new(CONFIGURATION)))? {
        let directory = entry?.path();
        if directory.join(unit).is_symlink() {
            rest.extend(
                directory
                    .file_stem()
                    .map(|parent| parent.to_string_lossy().into_owned()),
            );
        }
    }
    let mut seen = BTreeSet::new();
    while let Some(name) = rest.pop() {
        if name == word(&default, "Id") || ["default.target", "multi-user.target"].contains(&&*name)
        {
            return Ok(true);
        }
        // A template has no properties.
        if !name.contains("@.") && seen.insert(name.clone()) {
            let parents = properties(Some(&name), PARENTS)?;
            rest.extend(
                parents
                    .values()
                    .flat_map(|list| list.split_whitespace())
                    .map(str::to_owned),
            );
        }
    }
    Ok(false)
}

fn link(unit: &str) -> PathBuf {
    view::on_host(
        &Path::new(CONFIGURATION)
            .join("multi-user.target.wants")
            .join(unit),
    )
}

/// Makes `unit` start at boot, like `systemctl add-wants`, which refuses a generated unit. Enabling what pulls it in on
/// another host could start other units too.
pub fn add(unit: &str) -> io::Result<()> {
    if starts(unit)? {
        return Ok(());
    }
    let link = link(unit);
    fs::create_dir_all(link.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    symlink(
        word(&properties(Some(unit), "FragmentPath")?, "FragmentPath"),
        &link,
    )?;
    link.ancestors().take(2).try_for_each(sync_directory)?;
    Manager::System.reload()?.wait()
}

/// Undoes [`add`].
pub fn remove(unit: &str) -> io::Result<()> {
    match fs::remove_file(link(unit)).unless_gone()? {
        Some(()) => sync_directory(&link(unit)),
        None => Ok(()),
    }
}
