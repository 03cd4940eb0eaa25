// SPDX-License-Identifier: GPL-2.0
//! Searches procfs for a process that writes a file. That is slow, so it is only done where a lease cannot tell.

use crate::credentials;
use crate::paths;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::tasks;
use std::fs;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The mode of a magic link is that of its open file.
fn writes(link: &Path, wanted: (u64, u64)) -> io::Result<bool> {
    let open = || {
        File::options()
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(link)
    };
    Ok(
        fs::symlink_metadata(link)?.mode() & libc::S_IWUSR != 0
            && paths::inode(&open()?)? == wanted,
    )
}

/// Returns another process than this one and those `ignored` that has `file` open or mapped for writing.
pub(super) fn find(file: &File, ignored: &[u32]) -> io::Result<Option<u32>> {
    credentials::as_root(|| {
        let wanted = paths::inode(file)?;
        for pid in tasks::processes()? {
            let pid = pid?;
            if pid == std::process::id() || ignored.contains(&pid) {
                continue;
            }
            let maps = procfs::maps::read(pid)
                .unless_unreadable()?
                .unwrap_or_default();
            let shared = procfs::maps::parse(&maps).filter(|mapping| !mapping.is_private);
            let mapped = shared.map(|mapping| {
                let name = format!(
                    "map_files/{:x}-{:x}",
                    mapping.range.start, mapping.range.end
                );
                procfs::path::of(pid, &name).into()
            });
            for link in tasks::fd_links(pid)?.into_iter().chain(mapped) {
                if writes(&link, wanted).unless_unreadable()? == Some(true) {
                    return Ok(Some(pid));
                }
            }
        }
        Ok(None)
    })
}
