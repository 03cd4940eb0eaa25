// SPDX-License-Identifier: GPL-2.0
//! Digests of the files that the processes may find on the destination.
//!
//! Equal size and mtime prove nothing: archives and images have fixed mtimes, and any program can set one. So the source reads
//! the files while the processes run, and the destination reads its own unless they are the same inodes. Both hosts remember a
//! digest while the file is unchanged, so that the freeze reads only what was opened since the survey. A file on a network
//! file system is read only after the destination has refused it.

use crate::blocks;
use crate::held;
use crate::held::HeldFile;
use crate::manifest::is_elsewhere;
use crate::manifest::is_on_tmpfs;
use crate::stamp::Stamp;
use pmig_core::obstacle::destination::FILE_DIFFERS;
use pmig_core::obstacle::destination::FILE_KEPT;
use pmig_core::obstacle::destination::FILE_NEWER;
use pmig_core::obstacle::destination::FILE_UNVERIFIED;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::credentials::assume_user;
use pmig_image::data::is_replicated;
use pmig_image::error;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::file_rules;
use pmig_image::file_rules::Fingerprint;
use pmig_image::file_rules::Rule;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_proto::ObstacleReport;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::is_gone;
use pmig_sys::gone::is_shortage;
use pmig_sys::sync::lock;
use pmig_wire::file::open;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// The reason for not trusting a file of which one host has no digest.
pub const UNVERIFIED: &str = "its contents could not be compared";
/// Stands for the digest of a file that is known to differ from this host's.
pub const DIFFERENT: [u8; 32] = [0; 32];
/// How much is read for one offer, which the peer waits for.
const MAX_BYTES: u64 = 1 << 30;
/// How much is read in a freeze. If that is too little, the migration begins anew.
const MAX_FROZEN_BYTES: u64 = 16 << 20;
/// How much is hashed or skipped at once.
const BLOCK: u64 = 1 << 16;
const MAX_KNOWN: usize = 1 << 18;
/// Two writes within this time may get the same ctime.
const CLOCK_TICK: Duration = Duration::from_millis(20);

type Digest = [u8; 32];
/// Size, ctime, and the mount if that ctime may be fixed.
type Version = (u64, i64, u32, Option<u64>);
/// Device and inode number.
type Inode = (u64, u64);

static KNOWN: Mutex<BTreeMap<Inode, (Version, Digest)>> = Mutex::new(BTreeMap::new());

/// Returns whether the ctime may be the fixed one of an image, whose next version gets the same device and inode numbers.
pub(super) fn may_have_fixed_ctime(status: &Status) -> bool {
    status.ctime_nanoseconds == 0
}

fn version(status: &Status, open: impl Fn() -> io::Result<File>) -> io::Result<Version> {
    let mount = may_have_fixed_ctime(status).then(|| file::unique_mount_id(open()?.as_fd()));
    Ok((
        status.size,
        status.ctime_seconds,
        status.ctime_nanoseconds,
        mount.transpose()?,
    ))
}

/// Returns whether admission checks that the user may access the file, and so may learn how it compares.
pub fn is_accessed(file: &OpenFile) -> bool {
    (file.has(open::READ) || file.is_writable()) && !file.has(open::PATH)
}

/// Returns the digest of a file that has not changed since it was read.
fn known(status: &Status, open: impl Fn() -> io::Result<File>) -> io::Result<Option<Digest>> {
    let Some((read, digest)) = lock(&KNOWN).get(&(status.device, status.inode)).copied() else {
        return Ok(None);
    };
    Ok((read == version(status, open)?).then_some(digest))
}

/// Returns the digest of the file with this status.
pub(super) fn of(status: &Status, open: impl Fn() -> io::Result<File>) -> io::Result<Digest> {
    if let Some(digest) = known(status, &open)? {
        return Ok(digest);
    }
    if status.size > MAX_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let changed = Duration::new(
        status.ctime_seconds.unsigned_abs(),
        status.ctime_nanoseconds,
    );
    let age = UNIX_EPOCH
        .elapsed()
        .unwrap_or_default()
        .saturating_sub(changed);
    thread::sleep(CLOCK_TICK.saturating_sub(age));
    let file = open()?;
    let digest = hash(&file, status.size)?;
    if Stamp::from(&file::status_of(file.as_fd())?) != Stamp::from(status) {
        return Err(io::Error::other("it has changed while it was read"));
    }
    let version = version(status, open)?;
    let mut all = lock(&KNOWN);
    if all.len() >= MAX_KNOWN {
        all.clear();
    }
    all.insert((status.device, status.inode), (version, digest));
    Ok(digest)
}

/// Hashes the blocks that are not all zeros, each with its offset. So holes are not read, and need not be alike.
fn hash(file: &File, size: u64) -> io::Result<Digest> {
    static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];
    let mut hasher = blake3::Hasher::new();
    let (mut buffer, mut next) = (vec![0; BLOCK.min(size) as usize], 0);
    for part in blocks::parts(file, size)? {
        let first = (part.start - part.start % BLOCK).max(next);
        for start in (first..part.end).step_by(BLOCK as usize) {
            next = start + BLOCK;
            let block = &mut buffer[..(size.min(next) - start) as usize];
            file.read_exact_at(block, start)?;
            if *block != ZEROS[..block.len()] {
                hasher.update(&start.to_le_bytes()).update(block);
            }
        }
    }
    Ok(hasher.finalize().into())
}

/// Returns the files that nothing else compares, the smallest first.
fn candidates(tree: &Tree) -> Vec<&OpenFile> {
    let programs = tree
        .builds
        .iter()
        .filter_map(|program| tree.file(program.build.file.get()));
    let programs: HashSet<_> = programs.map(OpenFile::object).collect();
    let is_compared = |file: &&OpenFile| {
        file.can_be_offered()
            && is_accessed(file)
            && file.file.size.get() != 0
            && !programs.contains(&file.object())
            && (!file_rules::stays(tree, file.id()) || file_rules::is_among_logs(tree, file.id()))
            && !is_below(&file.path, b"/proc")
            && !is_below(&file.path, b"/sys")
            && !tree.homefs.serves(&file.path)
            && !tree.installed.is_deleted(file.id())
            && !tree.is_private(&file.path)
            && !is_replicated(tree, &file.path)
    };
    let mut files = Vec::from_iter(tree.files.iter().filter(is_compared));
    files.sort_by_key(|file| (file.file.size.get(), file.object().1, file.object().2));
    files
}

/// Returns whether the open files of one inode may be read. Stores to a mapping need not change the ctime, and an open would
/// break a write lease.
fn is_readable(uses: &Uses<'_>, files: &[&OpenFile]) -> bool {
    !files
        .iter()
        .any(|file| file.has(open::WRITE_LEASE) || uses.is_mapped_for_writing(file.id()))
}

/// Gives the files their fingerprints. The file manifest must be complete, and the calling thread must see the mounts of the
/// processes.
pub fn describe(tree: &mut Tree, mode: CaptureMode) -> Result<(), CaptureError> {
    for (id, fingerprint) in fingerprints(tree, mode)? {
        let rule = match file_rules::is_among_logs(tree, id) {
            true => Rule::ContentsAmongLogs(fingerprint),
            false => Rule::Contents(fingerprint),
        };
        tree.file_rules.add(id, rule);
    }
    Ok(())
}

fn fingerprints(tree: &Tree, mode: CaptureMode) -> Result<Vec<(u32, Fingerprint)>, CaptureError> {
    let (all, mut rules) = (candidates(tree), Vec::new());
    if all.is_empty() {
        return Ok(rules);
    }
    let (_user, uses, places) = (assume_user(tree)?, tree.uses(), held::places(tree));
    let offered: HashSet<_> = tree
        .offered()
        .iter()
        .map(|offer| offer.first.object())
        .collect();
    let is_frozen = mode == CaptureMode::Frozen;
    let mut budget = if is_frozen {
        MAX_FROZEN_BYTES
    } else {
        MAX_BYTES
    };
    let mut file_systems = HashMap::new();
    for files in all.chunk_by(|file, next| file.object() == next.object()) {
        let hold = held::hold(tree, &uses, &places, files[0]);
        let inspected = hold.and_then(|held| Ok((held.cached_status()?, held)));
        let (status, held) = match inspected {
            Ok(inspected) => inspected,
            Err(cause) if is_gone(&cause) => continue,
            Err(cause) if is_shortage(&cause) => {
                return Err(error::io(format!("inspect {}", files[0].display()))(cause));
            }
            Err(cause) => {
                tracing::debug!(%cause, file = files[0].display(), "cannot inspect a file");
                rules.extend(files.iter().map(|file| (file.id(), Fingerprint::default())));
                continue;
            }
        };
        let (is_shared, is_tmpfs) = *file_systems.entry(status.device).or_insert_with(|| {
            (
                is_elsewhere(&held.path()),
                is_on_tmpfs(held.path().as_bytes()),
            )
        });
        let is_writable = files.iter().any(|file| file.is_writable());
        let is_offered = offered.contains(&files[0].object());
        // The block deltas of a copy compare it too.
        let is_changing =
            is_offered && (Stamp::from(&status).is_recent() || is_frozen && is_writable);
        let digest = match () {
            // On tmpfs, stores to a mapping that is gone again have left the ctime as it was.
            () if !is_readable(&uses, files) || is_tmpfs && is_writable => None,
            () if is_shared || is_changing => read_within(&mut 0, &held, &status),
            () => read_within(&mut budget, &held, &status),
        };
        // The restore compares it with the saved data.
        if digest.is_none() && is_offered && tree.copied.is_checkpoint {
            continue;
        }
        let ctime = (status.ctime_seconds, status.ctime_nanoseconds);
        let fingerprint = Fingerprint {
            ctime,
            is_shared,
            digest,
        };
        rules.extend(files.iter().map(|file| (file.id(), fingerprint)));
    }
    Ok(rules)
}

/// Returns the digest if it is known, or if `budget` has the bytes to read it. The destination trusts no file without one.
fn read_within(budget: &mut u64, held: &HeldFile, status: &Status) -> Option<Digest> {
    let open = || held.reopen();
    let read = known(status, open).and_then(|digest| match budget.checked_sub(status.size) {
        Some(rest) if digest.is_none() => {
            *budget = rest;
            of(status, open).map(Some)
        }
        _ => Ok(digest),
    });
    read.unwrap_or_else(|error| {
        tracing::debug!(%error, inode = status.inode, "cannot compare a file by its contents");
        None
    })
}

/// Reads the files of a survey whose refusal a digest may settle. One that cannot be read stays refused.
pub fn read_refused(survey: impl FnOnce() -> Option<Tree>, obstacles: &[ObstacleReport]) {
    let codes = [&FILE_UNVERIFIED, &FILE_DIFFERS, &FILE_NEWER, &FILE_KEPT].map(|row| row.code);
    let refusals = obstacles.iter().filter(|obstacle| obstacle.refuses());
    let paths: HashSet<&Path> = refusals
        .filter(|obstacle| codes.contains(&obstacle.code.as_str()))
        .filter_map(ObstacleReport::path)
        .collect();
    if let Some(tree) = (!paths.is_empty()).then(survey).flatten() {
        read(&tree, &paths);
    }
}

fn read(tree: &Tree, paths: &HashSet<&Path>) {
    let (uses, places, mut budget) = (tree.uses(), held::places(tree), MAX_BYTES);
    for files in candidates(tree).chunk_by(|file, next| file.object() == next.object()) {
        if !paths.contains(path_of(&files[0].path)) || !is_readable(&uses, files) {
            continue;
        }
        let held = held::hold(tree, &uses, &places, files[0]);
        if let Err(error) =
            held.and_then(|held| Ok(read_within(&mut budget, &held, &held.status()?)))
        {
            tracing::warn!(%error, file = files[0].display(), "cannot compare a file by its contents");
        }
    }
}
