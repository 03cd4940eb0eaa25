// SPDX-License-Identifier: GPL-2.0
//! Whether a unit starts at boot. `systemctl is-enabled` does not tell for one that a generator, an init script or another unit pulls in.
//!
//! If the destination would not start such a unit, it gets a link in `multi-user.target.wants` until it leaves.

use crate::systemd::manager::parse;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The properties that name the units whose start pulls in another.
const PARENTS: &str = "WantedBy,RequiredBy,BoundBy,UpheldBy";

/// Returns whether the default target pulls in `unit`.
pub fn starts(unit: &str) -> io::Result<bool> {
    let manager = Manager::of(unit);
    let default = properties(Some(&manager.unit("default.target")), "Id")?;
    // systemd knows a new link only after a reload.
    let mut rest = vec![unit.to_owned()];
    let (units, user) = (
        view::on_host(&manager.persistent_units()?),
        manager.assume()?,
    );
    for entry in fs::read_dir(units).unless_gone()?.into_iter().flatten() {
        let directory = entry?.path();
        if directory.join(unit_name::local(unit)).is_symlink() {
            let parent = directory.file_stem();
            rest.extend(parent.map(|parent| manager.unit(&parent.to_string_lossy())));
        }
    }
    drop(user);
    let mut seen = BTreeSet::new();
    while let Some(name) = rest.pop() {
        if name == word(&default, "Id")
            || ["default.target", "multi-user.target"].contains(&unit_name::local(&name))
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

fn link(unit: &str) -> io::Result<PathBuf> {
    let manager = Manager::of(unit);
    let wants = match manager {
        Manager::System => "multi-user.target.wants",
        Manager::User(_) => "default.target.wants",
    };
    let directory = manager.persistent_units()?.join(wants);
    Ok(view::on_host(&directory.join(unit_name::local(unit))))
}

/// Makes `unit` start at boot, like `systemctl add-wants`, which refuses a generated unit. Enabling what pulls it in on
/// another host could start other units too.
pub fn add(unit: &str) -> io::Result<()> {
    if starts(unit)? {
        return Ok(());
    }
    let (link, found) = (link(unit)?, properties(Some(unit), "FragmentPath")?);
    let user = Manager::of(unit).assume()?;
    fs::create_dir_all(link.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    symlink(word(&found, "FragmentPath"), &link)?;
    link.ancestors().take(2).try_for_each(sync_directory)?;
    drop(user);
    Manager::of(unit).reload()?.wait()
}

/// Undoes [`add`].
pub fn remove(unit: &str) -> io::Result<()> {
    let (link, _user) = (link(unit)?, Manager::of(unit).assume()?);
    match fs::remove_file(&link).unless_gone()? {
        Some(()) => sync_directory(&link),
        None => Ok(()),
    }
}

/// Starts a system unit, and waits as long as a boot may take for it and for all that it is ordered after.
pub fn await_start(unit: &str) -> io::Result<()> {
    const LIMIT: Duration = Duration::from_secs(15 * 60);
    command::run_within(
        Command::new("systemctl").args(["start", "--", unit]),
        unit,
        LIMIT,
    )
    .map(drop)
}

/// Fails while a program holds a lock against a shutdown, as apt does while dpkg runs (systemd-inhibit(1)).
pub fn require_no_inhibitor() -> io::Result<()> {
    // logind has a file for each lock.
    for path in stored::entries(Path::new("/run/systemd/inhibit"))?
        .iter()
        .filter(|path| path.extension().is_none())
    {
        let lock = parse(&fs::read_to_string(path).unless_gone()?.unwrap_or_default());
        if word(&lock, "MODE") == "block" && word(&lock, "WHAT").contains("shutdown") {
            let (who, why) = (word(&lock, "WHO"), word(&lock, "WHY"));
            return Err(io::Error::other(format!(
                "{who} inhibits a shutdown ({why}): wait until it has ended"
            )));
        }
    }
    Ok(())
}
