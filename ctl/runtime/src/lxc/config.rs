// SPDX-License-Identifier: GPL-2.0
//! The configuration file of an LXC container.

use pmig_host::view;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

/// Its name in the container's directory.
pub(super) const FILE: &str = "config";
/// The mark. The last setting of a key holds.
const MARK: &str =
    "\n# pmig removes these two lines when the container runs here again.\nlxc.start.auto = 0\n";

/// Returns the command `program` for the container in `directory`.
pub(super) fn tool(program: &str, directory: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .arg("--lxcpath")
        .arg(directory.parent().unwrap_or(directory));
    command
        .arg("--name")
        .arg(directory.file_name().unwrap_or_default());
    command
}

/// Returns the text without the mark, and whether it has that; `None` if there is no such file.
pub(super) fn read(directory: &Path) -> io::Result<Option<(String, bool)>> {
    let text = fs::read_to_string(view::on_host(&directory.join(FILE))).unless_gone()?;
    Ok(text.map(|text| (text.replace(MARK, ""), text.contains(MARK))))
}

/// Replaces the file durably, and keeps its permissions.
pub(super) fn write(directory: &Path, text: &str, is_marked: bool) -> io::Result<()> {
    let (directory, mark) = (view::on_host(directory), if is_marked { MARK } else { "" });
    let path = directory.join(FILE);
    let old = fs::metadata(&path)
        .unless_gone()?
        .map(|old| old.permissions());
    let mode = old.as_ref().map_or(0o640, PermissionsExt::mode);
    let file = atomic_file::replace(
        &path,
        [text, mark].concat().as_bytes(),
        mode,
        Durability::Full,
    )?;
    // The umask may have cleared some.
    old.map_or(Ok(()), |permissions| file.set_permissions(permissions))
}

/// The values of some keys, with all includes.
#[derive(Debug, Default)]
pub(super) struct Settings(HashMap<String, Vec<String>>);

impl Settings {
    /// Asks lxc-info(1), which prints no names for a single key.
    pub(super) fn of(directory: &Path, keys: &[String]) -> io::Result<Self> {
        let mut info = tool("lxc-info", directory);
        info.args(keys.iter().map(|key| format!("--config={key}")));
        Ok(Self::parse(
            &command::run_within(&mut info, "lxc-info", command::LONG)?,
            keys,
        ))
    }

    fn parse(text: &str, keys: &[String]) -> Self {
        let (mut all, mut key) = (Self::default(), "");
        for mut line in text.lines() {
            if let Some(setting) = line
                .split_once(" =")
                .filter(|(name, _)| keys.iter().any(|own| own == name))
            {
                (key, line) = setting;
            }
            let value = Some(line.trim()).filter(|value| !value.is_empty());
            all.0
                .entry(key.to_owned())
                .or_default()
                .extend(value.map(str::to_owned));
        }
        all
    }

    pub(super) fn list(&self, key: &str) -> &[String] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the empty string for a key that is not set.
    pub(super) fn get(&self, key: &str) -> &str {
        self.list(key).first().map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_continue_on_the_next_lines() {
        let keys = ["lxc.net", "lxc.hook.start", "lxc.rootfs.path"].map(str::to_owned);
        let all = Settings::parse(
            "lxc.net = veth\nempty\n\nlxc.hook.start =\nlxc.rootfs.path = dir:/a = b\n",
            &keys,
        );
        assert_eq!(all.list("lxc.net"), ["veth", "empty"]);
        assert_eq!(
            (all.get("lxc.hook.start"), all.get("lxc.rootfs.path")),
            ("", "dir:/a = b")
        );
    }

    #[test]
    fn the_mark_leaves_no_trace() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        assert_eq!(read(directory.path())?, None);
        for is_marked in [true, false] {
            write(directory.path(), "lxc.start.auto = 1", is_marked)?;
            assert_eq!(
                read(directory.path())?,
                Some(("lxc.start.auto = 1".to_owned(), is_marked))
            );
        }
        assert_eq!(
            fs::read_to_string(directory.path().join(FILE))?,
            "lxc.start.auto = 1"
        );
        Ok(())
    }
}
