// SPDX-License-Identifier: GPL-2.0
//! Compares two trees, with no code of the engine.

use super::fixture::TestResult;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

#[derive(Default)]
struct Walker {
    entries: BTreeMap<PathBuf, String>,
    first_links: HashMap<(u64, u64), PathBuf>,
}

impl Walker {
    fn visit(&mut self, path: &Path, relative: PathBuf) -> TestResult {
        let status = fs::symlink_metadata(path)?;
        let first_link = self
            .first_links
            .entry((status.dev(), status.ino()))
            .or_insert(relative.clone());
        let numbers = (
            status.uid(),
            status.gid(),
            status.rdev(),
            status.mtime(),
            status.mtime_nsec(),
        );
        let mut text = format!(
            "{first_link:?} {:o} {numbers:?} {:?}",
            status.mode(),
            fs::read_link(path).ok()
        );
        let (mut list, mut value) = ([0u8; 4096], [0u8; 4096]);
        let length = rustix::fs::llistxattr(path, &mut list[..])?;
        let mut names: Vec<_> = list[..length]
            .split(|&byte| byte == 0)
            .filter(|name| !name.is_empty())
            .collect();
        names.sort();
        for name in names {
            let length = rustix::fs::lgetxattr(path, name, &mut value[..])?;
            text += &format!(" {:?}={:?}", CString::new(name)?, &value[..length]);
        }
        if status.is_file() || status.is_dir() {
            text += &format!(
                " flags {:x}",
                rustix::fs::ioctl_getflags(File::open(path)?)?.bits() & 0x1_00f8
            );
        }
        if status.is_file() {
            text += &format!(" {} bytes {}", status.len(), blake3::hash(&fs::read(path)?));
        } else if status.is_dir() {
            let directory = File::open(path)?;
            let entries = fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))?;
            let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
            entries.sort_by_key(fs::DirEntry::file_name);
            for entry in entries {
                self.visit(&entry.path(), relative.join(entry.file_name()))?;
            }
        }
        self.entries.insert(relative, text);
        Ok(())
    }
}

pub(super) fn snapshot(root: &Path) -> TestResult<BTreeMap<PathBuf, String>> {
    let mut walker = Walker::default();
    walker.visit(root, PathBuf::new())?;
    Ok(walker.entries)
}

pub(super) fn assert_equal(source: &Path, replica: &Path) -> TestResult {
    let (source, replica) = (snapshot(source)?, snapshot(replica)?);
    for path in source.keys().chain(replica.keys()) {
        assert_eq!(source.get(path), replica.get(path), "at {path:?}");
    }
    Ok(())
}
