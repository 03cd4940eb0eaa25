// SPDX-License-Identifier: GPL-2.0
//! Keeps systemd from starting a service whose data is not on this host. It needs neither the agent nor the module.
//!
//! A persistent drop-in makes the start conditional on the absence of a marker, which is switched without a reload.
//! Unlike a mask, an unmet condition fails neither dependent units nor package upgrades.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use pmig_host::view;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::fs::File;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The unit directory of fences. Those in `/etc/systemd/system` would migrate with the service's own drop-ins.
pub const FENCES: &str = "/etc/systemd/system.attached";
/// Sorts before the standby's drop-in, which resets the condition.
const CONDITION: &str = "zz-pmig-fence.conf";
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
pub struct Fence(PathBuf);

impl Fence {
    /// Refers to the fence of `unit` in the unit directory `root`.
    pub fn new(root: &Path, unit: &str) -> io::Result<Self> {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b":-_.\\@".contains(&byte);
        // The drop-ins of `a-.service` and `a@.service` apply to other units.
        let suffixes = [".service", ".socket", ".timer", ".path"];
        match suffixes.iter().find_map(|suffix| unit.strip_suffix(suffix)) {
            Some(stem) if stem.bytes().all(is_valid) && !stem.ends_with(['-', '@']) => {
                Ok(Self(root.join(format!("{unit}.d"))))
            }
            _ => Err(io::Error::other(format!(
                "{unit:?} is not the name of a service or its trigger"
            ))),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        view::on_host(&self.0.join(name))
    }

    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        // A new mtime would make systemd ask for a reload.
        if fs::read(self.file(name))
            .unless_gone()?
            .is_some_and(|old| old == text.as_bytes())
        {
            return sync_directory(&self.file(name));
        }
        atomic_file::replace(&self.file(name), text.as_bytes(), 0o644, Durability::Full).map(drop)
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
        let directory = view::on_host(&self.0);
        fs::create_dir_all(&directory)?;
        directory.ancestors().take(2).try_for_each(sync_directory)?;
        let marker = self.0.join(MARKER);
        self.write(
            CONDITION,
            &format!(
                "# See `pmigctl set-aside --help`.\n[Unit]\nConditionPathExists=!{}\n",
                marker.display()
            ),
        )
    }

    /// Closes a prepared fence durably.
    pub fn close(&self, reason: Fenced) -> io::Result<()> {
        match reason {
            Fenced::Away => {
                File::create(self.file(MARKER)).and_then(|_| sync_directory(&self.file(MARKER)))
            }
            Fenced::Arriving => self.write(MARKER, "arriving\n"),
        }
    }

    /// Makes `systemctl status` name the `owner` from the next reload.
    pub fn describe(&self, owner: &str) -> io::Result<()> {
        let owner = owner.replace(
            |letter: char| letter.is_control() || "%\\".contains(letter),
            "?",
        );
        self.write(
            DESCRIPTION,
            &format!("[Unit]\nDescription=%N (moved to {owner} by pmig)\n"),
        )
    }

    /// Removes the fence. The service can start at once.
    pub fn remove(&self) -> io::Result<()> {
        for name in [MARKER, DESCRIPTION, CONDITION] {
            fs::remove_file(self.file(name)).unless_gone()?;
        }
        sync_directory(&self.file(MARKER)).unless_gone()?;
        // It may hold other drop-ins.
        let _ = fs::remove_dir(view::on_host(&self.0));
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
    Ok(match Manager::System.unit_file_state(unit)?.as_str() {
        "enabled" => Some(true),
        "disabled" => Some(false),
        _ => None,
    })
}

/// Enables or disables `unit`, without a reload.
pub fn set_enabled(unit: &str, wanted: bool) -> io::Result<()> {
    let directory = view::on_host(Path::new("/etc/systemd/system"));
    // Disabling a linked unit would remove its link.
    let is_linked = directory.join(unit).is_symlink();
    match (is_enabled(unit)?, wanted) {
        (Some(false) | None, true) => {
            Manager::System.call("EnableUnitFiles", &(vec![unit], false, false))?;
            sync_links(&directory, unit)
        }
        (Some(true), false) if !is_linked => {
            Manager::System.call("DisableUnitFiles", &(vec![unit], false))
        }
        _ => Ok(()),
    }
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
        true => Manager::System.reload()?.wait(),
        false => Ok(()),
    }
}

/// Reloads systemd if the files of `unit` have changed.
pub fn refresh(unit: &str) -> io::Result<()> {
    match word(
        &properties(Some(unit), "NeedDaemonReload")?,
        "NeedDaemonReload",
    ) {
        "yes" => Manager::System.reload()?.wait(),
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
        Manager::System.call("ResetFailedUnit", &(unit,))?;
        queue_start(unit)?;
    }
    Ok(())
}

/// Starts `unit` without waiting, since it may be ordered after the agent.
pub fn queue_start(unit: &str) -> io::Result<()> {
    Manager::System.call("StartUnit", &(unit, "replace"))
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
        let prepare = || {
            fence
                .prepare()
                .and_then(|()| fs::metadata(fence.file(CONDITION)))
        };
        assert_eq!(prepare()?.ino(), prepare()?.ino());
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
