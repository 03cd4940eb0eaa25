// SPDX-License-Identifier: GPL-2.0
//! Finds temporary files that the processes have created and closed, and will reopen by name. gcc passes output between
//! its stages in such files, and shell scripts get them from mktemp(1).
//!
//! The kernel does not record who created a file. A file is attributed to a process if it is in the temporary
//! directory, has the mode that mkstemp(3) sets, belongs to the process's user, is younger than the process, and has
//! its path in the process's heap or arguments.

use nix::time::clock_gettime;
use nix::time::ClockId;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;
use std::time::SystemTime;

/// Limits of the search, which also runs during the freeze: entries per directory, bytes per heap, and total bytes.
const MAX_ENTRIES: usize = 10_000;
const MAX_HEAP_BYTES: u64 = 1 << 20;
const MAX_TOTAL_BYTES: u64 = 16 << 20;
const MAX_NOTES: usize = 16;
const SHM: &str = "/dev/shm";
/// The unit of start times in procfs (`USER_HZ`).
const TICK_MS: u64 = 10;
/// File times come from a coarse clock.
const SLACK: Duration = Duration::from_secs(1);

/// A file that mkstemp(3) may have created.
struct Candidate {
    path: Vec<u8>,
    uid: u32,
    created: SystemTime,
}

/// Returns the paths of the processes' temporary files. The calling thread must see their mounts.
pub(crate) fn find(tree: &Tree) -> io::Result<BTreeSet<Vec<u8>>> {
    let mut candidates = Vec::new();
    for directory in directories(tree)? {
        candidates.extend(list(&directory)?);
    }
    // Private mounts migrate as a whole.
    candidates.retain(|one| !tree.is_private(&one.path));
    let (mut found, mut budget) = (BTreeSet::new(), MAX_TOTAL_BYTES);
    for image in tree.processes.iter().filter(|image| image.is_alive()) {
        let (uid, _) = image.file_user();
        let is_left = |one: &&Candidate| one.uid == uid && !found.contains(&one.path);
        let left: Vec<&Candidate> = candidates.iter().filter(is_left).collect();
        if left.is_empty() || budget == 0 {
            continue;
        }
        let Some(started) = started(image)? else {
            continue;
        };
        let younger = left.iter().filter(|one| one.created >= started);
        let younger: HashSet<&[u8]> = younger.map(|one| one.path.as_slice()).collect();
        if younger.is_empty() {
            continue;
        }
        let memory = strings(image, &mut budget)?;
        // dash keeps a variable as one string, `NAME=VALUE`, and options such as `--output=PATH` look the same.
        let paths = memory.split(|byte| *byte == 0);
        let paths =
            paths.flat_map(|text| text.splitn(2, |byte| *byte == b'=').skip(1).chain([text]));
        let paths = paths.filter(|path| path.starts_with(b"/") && younger.contains(path));
        found.extend(paths.map(<[u8]>::to_vec));
    }
    Ok(found)
}

/// Names the entries of this host's /dev/shm that a visitor may have written, if its view has that. They may as well belong to another
/// job of its user.
pub fn left_in_shm(tree: &Tree) -> Vec<Found> {
    let has_ours = tree.homefs.is_away() && !tree.homefs.serves(SHM.as_bytes());
    let Some(first) = tree.first().filter(|_| has_ours) else {
        return Vec::new();
    };
    let left = started(first).and_then(|since| {
        let since = since.unwrap_or(SystemTime::UNIX_EPOCH);
        unused_entries(tree, Path::new(SHM), first.file_user().0, since)
    });
    let risk = |path: &PathBuf| Found::at(&source::DIRECTORY_STAYS, path, "");
    let left = left.unwrap_or_else(|_| vec![SHM.into()]);
    left.iter().take(MAX_NOTES).map(risk).collect()
}

/// Returns the entries of `uid` in `directory` that were modified `since` then, and are no files of `tree`.
fn unused_entries(
    tree: &Tree,
    directory: &Path,
    uid: u32,
    since: SystemTime,
) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unless_gone()?.into_iter().flatten() {
        let path = entry?.path();
        let Some(status) = fs::symlink_metadata(&path).unless_gone()? else {
            continue;
        };
        if status.uid() == uid
            && status.modified()? >= since
            && tree
                .files
                .iter()
                .all(|of| of.path != path.as_os_str().as_bytes())
        {
            found.push(path);
        }
    }
    Ok(found)
}

/// Returns `/tmp` and the `TMPDIR` of the root process.
pub(super) fn directories(tree: &Tree) -> io::Result<BTreeSet<PathBuf>> {
    let tid = tree.first().map_or(0, Image::host_tid);
    let environment = procfs::read(procfs::path::of(tid, "environ"))
        .unless_unreadable()?
        .unwrap_or_default();
    let mut variables = environment.split(|byte| *byte == 0);
    let own = variables.find_map(|one| one.strip_prefix(b"TMPDIR="));
    let own = own.map(|path| PathBuf::from(OsStr::from_bytes(path)));
    // Paths of migrating files contain no symbolic link, `.` or `..`.
    let is_canonical = |path: &PathBuf| fs::canonicalize(path).is_ok_and(|real| real == *path);
    let all = own.into_iter().chain([PathBuf::from("/tmp")]);
    Ok(all
        .filter(is_canonical)
        .map(|path| path.components().collect())
        .collect())
}

fn list(directory: &Path) -> io::Result<Vec<Candidate>> {
    let entries = fs::read_dir(directory)
        .unless_unreadable()?
        .into_iter()
        .flatten()
        .flatten();
    let candidate = |entry: fs::DirEntry| {
        let status = entry.metadata().ok()?;
        if status.mode() != libc::S_IFREG | 0o600 || status.nlink() != 1 {
            return None;
        }
        Some(Candidate {
            path: entry.path().into_os_string().into_vec(),
            uid: status.uid(),
            created: status.created().or_else(|_| status.modified()).ok()?,
        })
    };
    Ok(entries.take(MAX_ENTRIES).filter_map(candidate).collect())
}

/// Returns a time shortly before the process started.
fn started(image: &Image) -> io::Result<Option<SystemTime>> {
    let stat = Stat::read(image.host_pid()).unless_gone()?;
    let Some(ticks) = stat.and_then(|stat| stat.start_time()) else {
        return Ok(None);
    };
    let since_boot = Duration::from_millis(ticks.saturating_mul(TICK_MS));
    // First, so that a delay between the two readings makes the result earlier.
    let now = SystemTime::now();
    let uptime = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME)?);
    Ok(now.checked_sub(uptime.saturating_sub(since_boot).saturating_add(SLACK)))
}

/// Reads the arguments of a process and the start of its heap, as far as they are readable and `budget` allows.
fn strings(image: &Image, budget: &mut u64) -> io::Result<Vec<u8>> {
    let Some(memory) = File::open(procfs::path::mem(image.host_tid())).unless_unreadable()? else {
        return Ok(Vec::new());
    };
    let layout = &image.memory;
    let mut all = Vec::new();
    for (start, end) in [
        (layout.arg_start, layout.arg_end),
        (layout.start_brk, layout.brk),
    ] {
        let length = end
            .get()
            .saturating_sub(start.get())
            .min(MAX_HEAP_BYTES)
            .min(*budget);
        *budget -= length;
        let mut part = vec![0; length as usize];
        // A running process may have shrunk its heap. What is not read stays zero.
        memory.read_at(&mut part, start.get()).unless_unreadable()?;
        all.append(&mut part);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_recent_closed_files_of_the_user_are_named() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let recent = directory.path().join("recent");
        let uid = File::create(&recent)?.metadata()?.uid();
        File::create(directory.path().join("old"))?.set_modified(SystemTime::UNIX_EPOCH)?;
        let since = SystemTime::UNIX_EPOCH + SLACK;
        let left = |uid| unused_entries(&Tree::default(), directory.path(), uid, since);
        assert_eq!(left(uid)?, [recent]);
        assert!(left(uid + 1)?.is_empty());
        Ok(())
    }
}
