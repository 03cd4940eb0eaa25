// SPDX-License-Identifier: GPL-2.0
//! Captures file locks from `/proc/PID/fdinfo` (`lock_get_status()`, fs/locks.c).

use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_wire::file::open;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use std::collections::HashMap;
use std::collections::HashSet;
use zerocopy::FromZeros;

/// Captures the file locks of all processes. Locks owned by an open file description are recorded with its first
/// holder.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    // Keyed by process index and `Table::tid`.
    let mut all: HashMap<(usize, u32), Vec<FileLock>> = HashMap::new();
    let mut seen = HashSet::new();
    let tables = tree.processes.iter().enumerate();
    for (place, table) in
        tables.flat_map(|(place, image)| image.tables().map(move |one| (place, one)))
    {
        let locked = |of: &&OpenFile| of.has(open::LOCKED);
        let mut locks = Vec::new();
        // Read only one fd of each open file.
        let mut own = HashSet::new();
        for descriptor in table.descriptors {
            let Some(of) = tree.file(descriptor.file.get()).filter(locked) else {
                continue;
            };
            if !own.insert(of.id()) {
                continue;
            }
            let found = of_descriptor(of, (table.host_tid, descriptor.fd.get()), capture_mode)?;
            let is_first = seen.insert(of.id());
            for mut lock in found {
                let is_own = lock.kind.get() == LockKind::Process as u32;
                if is_own || is_first {
                    lock.file.set(of.id());
                    locks.push(lock);
                }
            }
        }
        all.insert((place, table.tid), locks);
    }
    for (place, image) in tree.processes.iter_mut().enumerate() {
        let mut own = |tid| all.remove(&(place, tid)).unwrap_or_default();
        image.locks = own(0);
        for one in &mut image.apart {
            one.locks = own(one.apart.tid.get());
        }
    }
    Ok(())
}

/// Reads the locks that a file descriptor table holds through `fd`.
fn of_descriptor(
    of: &OpenFile,
    (tid, fd): (u32, u32),
    capture_mode: CaptureMode,
) -> Result<Vec<FileLock>, CaptureError> {
    let path = procfs::path::fdinfo(tid, fd);
    let text = match procfs::read_to_string(&path) {
        Ok(text) => text,
        // A running process may have closed the fd.
        Err(_) if capture_mode == CaptureMode::Running => return Ok(Vec::new()),
        Err(error) => return Err(io(format!("read {path}"))(error)),
    };
    // A duplicate would not show the POSIX locks, but one read describes one file.
    let inode = procfs::field(&text, "ino:").and_then(|number| number.parse().ok());
    if capture_mode == CaptureMode::Running && inode != Some(of.file.inode.get()) {
        return Ok(Vec::new());
    }
    parse(&text, fd)
}

/// Returns the locks in the fdinfo `text` of `fd`.
pub(crate) fn parse(text: &str, fd: u32) -> Result<Vec<FileLock>, CaptureError> {
    text.lines()
        .filter_map(|line| line.strip_prefix("lock:"))
        .map(|line| {
            lock(line).ok_or_else(|| {
                let text =
                    format!("cannot parse a lock in the fdinfo of file descriptor {fd}: {line:?}");
                CaptureError::Lost(text)
            })
        })
        .collect()
}

/// Parses a line such as `1: POSIX  ADVISORY  WRITE 4711 08:01:12345 0 EOF`.
fn lock(line: &str) -> Option<FileLock> {
    let mut lock = FileLock::new_zeroed();
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let [_, kind, state, how, _, _, start, last] = words.try_into().ok()?;
    let kind = match kind {
        "POSIX" => LockKind::Process,
        "FLOCK" => LockKind::Whole,
        "OFDLCK" => LockKind::OpenFile,
        "LEASE" if state == "ACTIVE" => LockKind::Lease,
        _ => LockKind::Other,
    };
    lock.kind.set(kind as u32);
    lock.exclusive.set(match how {
        "WRITE" => 1,
        "READ" => 0,
        _ if kind == LockKind::Other => 0,
        _ => return None,
    });
    lock.start.set(start.parse().ok()?);
    lock.last.set(match last {
        "EOF" => u64::MAX,
        number => number.parse().ok()?,
    });
    Some(lock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_read() {
        let words = |line: &str| {
            let lock = lock(line)?;
            let (kind, exclusive) = (lock.kind.get(), lock.exclusive.get());
            Some((kind, exclusive, lock.start.get(), lock.last.get()))
        };
        let all = [
            (
                "\t1: POSIX  ADVISORY  WRITE 12 08:01:5 100 109",
                Some((1, 1, 100, 109)),
            ),
            (
                "\t2: FLOCK  ADVISORY  READ 12 08:01:5 0 EOF",
                Some((2, 0, 0, u64::MAX)),
            ),
            (
                "\t3: OFDLCK ADVISORY  READ -1 00:2f:5 7 EOF",
                Some((3, 0, 7, u64::MAX)),
            ),
            (
                "\t4: LEASE  ACTIVE    READ 12 08:01:5 0 EOF",
                Some((5, 0, 0, u64::MAX)),
            ),
            (
                "\t4: LEASE  ACTIVE    WRITE 12 08:01:5 0 EOF",
                Some((5, 1, 0, u64::MAX)),
            ),
            (
                "\t4: LEASE  BREAKING  READ 12 08:01:5 0 EOF",
                Some((4, 0, 0, u64::MAX)),
            ),
            ("\t5: POSIX  ADVISORY  UNLCK 12 08:01:5 0 EOF", None),
            ("\t6: POSIX  ADVISORY  WRITE 12", None),
        ];
        for (line, expected) in all {
            assert_eq!(words(line), expected, "{line}");
        }
    }
}
