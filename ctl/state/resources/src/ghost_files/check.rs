// SPDX-License-Identifier: GPL-2.0
//! Checks that ghost files, FIFOs and staged files can be created on this host.

use nix::sys::statfs::statfs;
use nix::sys::statfs::TMPFS_MAGIC;
use pmig_core::obstacle::destination;
use pmig_files::plan::check_hugetlbfs;
use pmig_files::plan::missing_ancestors;
use pmig_files::plan::Plan;
use pmig_host::paths::split;
use pmig_host::report::Report;
use pmig_host::symlinks;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::system::available_memory;
use pmig_sys::procfs::tasks;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs;
use std::os::unix::fs::MetadataExt;

/// Checks the directories of deleted files and FIFOs, and the disk space that they and the staged files need.
pub(crate) fn check(tree: &Tree, plan: &Plan, report: &mut Report) {
    // Free and needed bytes, by device.
    let mut needs: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    let is_here = |of: &&&OpenFile| of.kind() != FileKind::Memfd && !tree.homefs.serves(&of.path);
    for group in tree.made() {
        let Some(of) = group.first().filter(is_here) else {
            continue;
        };
        let Some((device, free)) = place(of, plan, report) else {
            continue;
        };
        if let Some(huge) = tree.huge_file(of.id()) {
            // Its space comes from the hugetlb pool.
            check_hugetlbfs(of, huge, report);
            continue;
        }
        let bytes = group.iter().find_map(|of| tree.contents(of.id()));
        let bytes = bytes.map_or(0, |one| one.bytes.get());
        let (_, needed) = needs.entry(device).or_insert((free, 0));
        *needed = needed.saturating_add(bytes);
    }
    for (directory, bytes) in &plan.needs {
        let directory = CString::new(directory.as_slice()).unwrap_or_default();
        let Ok(status) = file::status_of_path(&directory, true) else {
            continue;
        };
        let mut free = file::mount_flags(&directory).unwrap_or_default().free;
        if statfs(directory.as_c_str()).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC) {
            // The size limit of a tmpfs may exceed the available memory.
            free = free.min(available_memory().unwrap_or(free));
        }
        let (_, needed) = needs.entry(status.device).or_insert((free, 0));
        *needed = needed.saturating_add(*bytes);
    }
    for (free, needed) in needs.into_values() {
        if needed > free {
            let (need, have) = (needed >> 20, free >> 20);
            let text = format!("{need} MiB needed, {have} MiB free");
            report.add(&destination::NOT_ENOUGH_DISK, text);
        }
    }
}

/// Returns the device that a file will be created on, and its free bytes.
fn place(of: &OpenFile, plan: &Plan, report: &mut Report) -> Option<(u64, u64)> {
    let c_path = |path: &[u8]| CString::new(path).ok();
    let (mut parent, _) = split(&of.path)?;
    if plan.directories.contains(parent) {
        (_, parent) = missing_ancestors(&of.path);
    }
    let directory = c_path(parent)?;
    if of.kind() == FileKind::Fifo && !of.has(open::UNLINKED) {
        let path = c_path(&of.path)?;
        if let Ok(status) = file::status_of_path(&path, false) {
            if status.kind() != libc::S_IFIFO {
                report.add_at(&destination::FILE_KIND_DIFFERS, &of.path, "");
            } else {
                match is_open(&status) {
                    Ok(false) => {}
                    Ok(true) => report.add_at(&destination::FIFO_BUSY, &of.path, ""),
                    Err(error) => report.add_at(&destination::FIFO_BUSY, &of.path, error),
                }
            }
            return None;
        }
    }
    let status = file::status_of_path(&directory, true).ok();
    let is_place = |status: &Status| status.kind() == libc::S_IFDIR;
    let is_directory =
        status.filter(|status| is_place(status) && symlinks::resolve(parent, true).is_ok());
    let mount = file::mount_flags(&directory).unwrap_or_default();
    match is_directory {
        Some(status) if !mount.read_only => Some((status.device, mount.free)),
        _ => {
            report.add_at(
                &destination::DIRECTORY_MISSING,
                &of.path,
                symlinks::explain(parent),
            );
            None
        }
    }
}

/// Returns whether a process of this host has the FIFO open. Probing with `open` would wake processes that are blocked
/// in theirs.
fn is_open(status: &Status) -> std::io::Result<bool> {
    for pid in tasks::processes()? {
        for link in tasks::fd_links(pid?)? {
            let found = fs::metadata(&link).unless_unreadable()?;
            let is_fifo =
                |own: fs::Metadata| (own.dev(), own.ino()) == (status.device, status.inode);
            // The link has the access mode. A file server's `O_PATH` has none.
            let has_access = |own: fs::Metadata| own.mode() & (libc::S_IRUSR | libc::S_IWUSR) != 0;
            if found.is_some_and(is_fifo)
                && fs::symlink_metadata(link)
                    .unless_unreadable()?
                    .is_some_and(has_access)
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::OpenOptionsExt;

    #[test]
    fn a_file_that_a_process_has_open_is_noticed() {
        let (reader, writer) = file::pipe().expect("pipe");
        let status = file::status_of(reader.as_fd()).expect("status");
        assert!(is_open(&status).expect("an answer"));
        let link = pmig_sys::procfs::path::fd(std::process::id(), reader.as_raw_fd() as u32);
        let mut options = fs::File::options();
        let _path = options
            .read(true)
            .custom_flags(libc::O_PATH)
            .open(link)
            .expect("O_PATH");
        drop((reader, writer));
        assert!(!is_open(&status).expect("an answer"));
    }
}
