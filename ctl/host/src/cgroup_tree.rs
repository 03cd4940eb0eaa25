// SPDX-License-Identifier: GPL-2.0
//! Finds processes by their cgroups, of which a busy host has far fewer.

use crate::view;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Mount point of the cgroup hierarchy.
pub const CGROUPS: &str = "/sys/fs/cgroup";

/// Returns the processes of each cgroup whose path `is_wanted`, or `None` without the unified hierarchy. A process that moves
/// from one to another meanwhile may be missed.
pub(crate) fn members(is_wanted: impl Fn(&str) -> bool) -> io::Result<Option<Vec<Vec<u32>>>> {
    let root = view::on_host(Path::new(CGROUPS));
    if fs::metadata(root.join("cgroup.procs"))
        .unless_gone()?
        .is_none()
    {
        return Ok(None);
    }
    members_below(&root, is_wanted).map(Some)
}

fn members_below(root: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<Vec<u32>>> {
    let (mut all, mut rest) = (Vec::new(), vec![(String::new(), root.to_owned())]);
    while let Some((path, directory)) = rest.pop() {
        let mut visit = || {
            // Each child adds a link, and a leaf has dozens of files to list.
            if fs::metadata(&directory)?.nlink() != 2 {
                for entry in fs::read_dir(&directory)? {
                    let entry = entry?;
                    if entry.file_type()?.is_dir() {
                        let name = names::escape(entry.file_name().as_encoded_bytes());
                        rest.push((format!("{path}/{name}"), entry.path()));
                    }
                }
            }
            if is_wanted(&path) {
                let text = fs::read_to_string(directory.join("cgroup.procs"))?;
                // Those of another PID namespace are 0.
                all.push(Vec::from_iter(
                    procfs::numbers(&text).into_iter().filter(|pid| *pid != 0),
                ));
            }
            io::Result::Ok(())
        };
        // Also a threaded cgroup, whose domain lists all its processes.
        visit().unless_unreadable()?;
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wanted_cgroups_are_read_at_any_depth() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        for (path, pids) in [
            ("a.slice/x.service", "1\n0\n2\n"),
            ("a.slice/x.service/inner", "3\n"),
            ("a.slice/y.service", "4\n"),
            ("b.slice/c.slice/x.service", ""),
        ] {
            fs::create_dir_all(root.path().join(path))?;
            fs::write(root.path().join(path).join("cgroup.procs"), pids)?;
        }
        // It has just been removed.
        fs::create_dir(root.path().join("x.service"))?;
        let mut found = members_below(root.path(), |path| path.contains("/x.service"))?;
        found.sort();
        assert_eq!(found, [vec![], vec![1, 2], vec![3]]);
        Ok(())
    }
}
