// SPDX-License-Identifier: GPL-2.0
//! Keeps systemd from starting a service whose data is not on this host. It needs neither the agent nor the module.
//!
//! A persistent drop-in makes the start conditional on the absence of a marker, which is switched without a reload.
//! Unlike a mask, an unmet condition fails neither dependent units nor package upgrades.
//!
//! The drop-in of a user's service is in `/etc/systemd/user`, since his home may be shared with the new host, and is no place
//! for root to write. So it applies to every user's unit of that name, and finds the marker by the manager's UID.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::fs::File;
use std::fs::Permissions;
use std::io;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::path::PathBuf;

/// The unit directory of fences. Those in `/etc/systemd/system` would migrate with the service's own drop-ins.
pub const FENCES: &str = "/etc/systemd/system.attached";
/// The stem of the drop-in. It sorts before the standby's, which resets the condition.
const CONDITION: &str = "zz-pmig-fence";
const DESCRIPTION: &str = "zz-pmig-moved.conf";
/// Empty, unless it says [`Fenced::Arriving`].
const MARKER: &str = "moved-by-pmig";

/// Why a service cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fenced {
    /// Another host owns it, or may.
    Away,
    /// Only processes that pmig brings may run: their data is being replicated to this host, or they have left it in place.
    Arriving,
}

/// The fence of a service or of one of its triggers, which need not exist.
#[derive(Debug)]
pub struct Fence {
    /// The directory of its marker.
    directory: PathBuf,
    /// The drop-in with the condition.
    drop_in: PathBuf,
    /// The marker, as the condition names it.
    marker: PathBuf,
}

fn write(file: &Path, text: &str) -> io::Result<()> {
    // A new mtime would make systemd ask for a reload.
    if fs::read(file)
        .unless_gone()?
        .is_some_and(|old| old == text.as_bytes())
    {
        return sync_directory(file);
    }
    // A user's manager must be able to read it, whatever the umask.
    atomic_file::replace_with(file, 0o644, Durability::Full, |new| {
        new.set_permissions(Permissions::from_mode(0o644))?;
        new.write_all(text.as_bytes())
    })
    .map(drop)
}

/// Creates `directory` and its ancestors durably, so that all users can search them.
fn create(directory: &Path) -> io::Result<()> {
    if !directory.try_exists()? {
        directory.parent().map_or(Ok(()), create)?;
        fs::create_dir_all(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o755))?;
    }
    sync_directory(directory)
}

impl Fence {
    /// Refers to the fence of `unit` in the unit directory `root`.
    pub fn new(root: &Path, unit: &str) -> io::Result<Self> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b":-_.\\@".contains(&byte);
        // The drop-ins of `a-.service` and `a@.service` apply to other units.
        let suffixes = [".service", ".socket", ".timer", ".path"];
        let (user, local) = unit_name::split(unit);
        match suffixes
            .iter()
            .find_map(|suffix| local.strip_suffix(suffix))
        {
            Some(stem) if stem.bytes().all(is_valid) && !stem.ends_with(['-', '@']) => {
                let directory = root.join(format!("{unit}.d"));
                let (drop_in, marker) = match user {
                    None => (
                        directory.join(format!("{CONDITION}.conf")),
                        directory.join(MARKER),
                    ),
                    Some(uid) => (
                        root.with_file_name(format!("user/{local}.d/{CONDITION}-{uid}.conf")),
                        root.join(format!("user@%U/{local}.d/{MARKER}")),
                    ),
                };
                Ok(Self {
                    directory,
                    drop_in,
                    marker,
                })
            }
            _ => Err(io::Error::other(format!(
                "{unit:?} is not the name of a service or its trigger"
            ))),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        view::on_host(&self.directory.join(name))
    }

    /// Returns why the service cannot start, if so.
    pub fn state(&self) -> io::Result<Option<Fenced>> {
        let marker = fs::metadata(self.file(MARKER)).unless_gone()?;
        Ok(marker.map(|marker| {
            if marker.len() == 0 {
                Fenced::Away
            } else {
                Fenced::Arriving
            }
        }))
    }

    /// Writes the condition, which is in force from the next reload.
    pub fn prepare(&self) -> io::Result<()> {
        let drop_in = view::on_host(&self.drop_in);
        create(&view::on_host(&self.directory))?;
        drop_in.parent().map_or(Ok(()), create)?;
        write(
            &drop_in,
            &format!(
                "# See `pmigctl set-aside --help`.\n[Unit]\nConditionPathExists=!{}\n",
                self.marker.display()
            ),
        )
    }

    /// Closes a prepared fence durably.
    pub fn close(&self, reason: Fenced) -> io::Result<()> {
        match reason {
            Fenced::Away => {
                File::create(self.file(MARKER)).and_then(|_| sync_directory(&self.file(MARKER)))
            }
            Fenced::Arriving => write(&self.file(MARKER), "arriving\n"),
        }
    }

    /// Prepares it, and closes it for a unit that only pmig may start.
    pub fn reserve(&self) -> io::Result<()> {
        self.prepare().and_then(|()| self.close(Fenced::Arriving))
    }

    /// Makes `systemctl status` of a system unit name the `owner` from the next reload.
    pub fn describe(&self, owner: &str) -> io::Result<()> {
        let owner = owner.replace(
            |letter: char| letter.is_control() || "%\\".contains(letter),
            "?",
        );
        write(
            &self.file(DESCRIPTION),
            &format!("[Unit]\nDescription=%N (moved to {owner} by pmig)\n"),
        )
    }

    /// Removes the fence. The service can start at once.
    pub fn remove(&self) -> io::Result<()> {
        let files = [
            self.file(MARKER),
            self.file(DESCRIPTION),
            view::on_host(&self.drop_in),
        ];
        for file in &files {
            fs::remove_file(file).unless_gone()?;
        }
        sync_directory(&self.file(MARKER)).unless_gone()?;
        // They may hold other drop-ins.
        for directory in files.iter().filter_map(|file| file.parent()) {
            let _ = fs::remove_dir(directory);
        }
        Ok(())
    }
}

/// Returns why `unit` cannot start on this host, if so.
pub fn state_of(unit: &str) -> io::Result<Option<Fenced>> {
    Fence::new(Path::new(FENCES), unit).map_or(Ok(None), |fence| fence.state())
}

/// Returns whether `unit` is enabled, or `None` if it is neither that nor disabled.
pub fn is_enabled(unit: &str) -> io::Result<Option<bool>> {
    let found = properties(Some(unit), "FragmentPath")?;
    // It may be yet to arrive, or have just left.
    let file = word(&found, "FragmentPath");
    if file.is_empty() || !view::on_host(Path::new(file)).try_exists()? {
        return Ok(None);
    }
    Ok(match Manager::of(unit).unit_file_state(unit)?.as_str() {
        "enabled" => Some(true),
        "disabled" => Some(false),
        _ => None,
    })
}

/// Enables or disables `unit`, without a reload.
pub fn set_enabled(unit: &str, wanted: bool) -> io::Result<()> {
    let (manager, local) = (Manager::of(unit), unit_name::local(unit));
    let directory = view::on_host(&manager.persistent_units()?);
    // Disabling a linked unit would remove its link.
    let is_linked = directory.join(local).is_symlink();
    match (is_enabled(unit)?, wanted) {
        (Some(false) | None, true) => {
            manager.call("EnableUnitFiles", &(vec![local], false, false))?;
            let _user = manager.assume()?;
            sync_links(&directory, local)
        }
        (Some(true), false) if !is_linked => {
            manager.call("DisableUnitFiles", &(vec![local], false))
        }
        _ => Ok(()),
    }
}

/// Makes durable what the manager of `unit` has enabled and disabled.
pub fn sync_enabling(unit: &str) -> io::Result<()> {
    let manager = Manager::of(unit);
    let (units, _user) = (manager.persistent_units()?, manager.assume()?);
    // The slash asks for a directory.
    let directory = File::open(view::on_host(&units).join("")).unless_gone()?;
    Ok(directory.map_or(Ok(()), nix::unistd::syncfs)?)
}

/// Makes the links that enable `unit` durable, which systemd does not.
fn sync_links(root: &Path, unit: &str) -> io::Result<()> {
    for directory in fs::read_dir(root)? {
        let link = directory?.path().join(unit);
        if link.is_symlink() {
            link.ancestors().take(2).try_for_each(sync_directory)?;
        }
    }
    Ok(())
}

/// Reloads systemd unless it has read the prepared fence of `unit`. `NeedDaemonReload` does not tell: enabling any unit sets
/// it for all (`unit_need_daemon_reload()`, src/core/unit.c).
pub fn enforce(unit: &str) -> io::Result<()> {
    let found = properties(Some(unit), "LoadState,DropInPaths")?;
    match word(&found, "LoadState") == "loaded" && !word(&found, "DropInPaths").contains(CONDITION)
    {
        true => Manager::of(unit).reload()?.wait(),
        false => Ok(()),
    }
}

/// Reloads systemd if the files of `unit` have changed.
pub fn refresh(unit: &str) -> io::Result<()> {
    match word(
        &properties(Some(unit), "NeedDaemonReload")?,
        "NeedDaemonReload",
    ) {
        "yes" => Manager::of(unit).reload()?.wait(),
        _ => Ok(()),
    }
}

/// Queues the start of `unit` if a condition has prevented the last one, as a fence does at boot.
pub fn repeat_skipped_start(unit: &str) -> io::Result<()> {
    let found = properties(Some(unit), "ConditionResult,ConditionTimestamp")?;
    if word(&found, "ConditionResult") == "no" && word(&found, "ConditionTimestamp") != "0" {
        queue_start(unit)?;
    }
    Ok(())
}

/// Makes up for a start that the fence of a running service has prevented, and lets systemd forget that fence.
pub fn lifted(unit: &str) {
    if let Err(error) = repeat_skipped_start(unit).and_then(|()| refresh(unit)) {
        tracing::error!(%error, unit, "cannot tell whether its fence has prevented a restart");
    }
}

/// Returns whether `unit` is enabled, or something has started it, perhaps in vain.
pub fn is_wanted(unit: &str) -> io::Result<bool> {
    Ok(
        word(&properties(Some(unit), "ActiveState")?, "ActiveState") != "inactive"
            || is_enabled(unit)? == Some(true),
    )
}

/// Queues the start of `unit` if it has failed or may be about to, even beyond its start limit.
pub fn repeat_failed_start(unit: &str) -> io::Result<()> {
    let found = properties(Some(unit), "ActiveState")?;
    if matches!(word(&found, "ActiveState"), "failed" | "activating") {
        Manager::of(unit).call("ResetFailedUnit", &(unit_name::local(unit),))?;
        queue_start(unit)?;
    }
    Ok(())
}

/// Starts `unit` without waiting, since it may be ordered after the agent.
pub fn queue_start(unit: &str) -> io::Result<()> {
    Manager::of(unit).call("StartUnit", &(unit_name::local(unit), "replace"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::inotify::AddWatchFlags;
    use nix::sys::inotify::InitFlags;
    use nix::sys::inotify::Inotify;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn a_prepared_fence_is_not_written_again() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let fence = Fence::new(root.path(), "a.service")?;
        let prepare = || fence.prepare().and_then(|()| fs::metadata(&fence.drop_in));
        assert_eq!(prepare()?.ino(), prepare()?.ino());
        Ok(())
    }

    #[test]
    fn users_with_units_of_one_name_have_a_fence_each() -> io::Result<()> {
        let etc = tempfile::tempdir()?;
        let root = etc.path().join("system.attached");
        let (first, second) = (
            Fence::new(&root, "user@7/a.service")?,
            Fence::new(&root, "user@8/a.service")?,
        );
        for fence in [&first, &second] {
            fence.prepare().and_then(|()| fence.close(Fenced::Away))?;
        }
        second.remove()?;
        assert_eq!(
            (first.state()?, second.state()?),
            (Some(Fenced::Away), None)
        );
        let text = fs::read_to_string(etc.path().join("user/a.service.d/zz-pmig-fence-7.conf"))?;
        let (_, marker) = text.trim().split_once("=!").expect("a condition");
        let is_closed = ["7", "8"].map(|uid| Path::new(&marker.replace("%U", uid)).exists());
        assert_eq!(is_closed, [true, false]);
        let error = Fence::new(&root, "user@7/../a.service")
            .map(drop)
            .expect_err("refused");
        assert!(
            error.to_string().contains("not the name of a service"),
            "{error}"
        );
        Ok(())
    }

    /// inotify has no event for `fsync()`, but nothing else opens these directories.
    #[test]
    fn the_directories_that_enable_a_unit_are_synced() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let (inotify, mut watches) = (
            Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?,
            Vec::new(),
        );
        fs::write(root.path().join("a.service"), "")?;
        for (wants, unit) in [
            ("x.target.wants", "a.service"),
            ("y.target.wants", "b.service"),
        ] {
            let directory = root.path().join(wants);
            fs::create_dir(&directory)?;
            std::os::unix::fs::symlink(root.path().join(unit), directory.join(unit))?;
            watches.push(inotify.add_watch(&directory, AddWatchFlags::IN_OPEN)?);
        }
        sync_links(root.path(), "a.service")?;
        let opened = Vec::from_iter(inotify.read_events()?.iter().map(|event| event.wd));
        assert_eq!(opened, [watches[0]]);
        Ok(())
    }
}
