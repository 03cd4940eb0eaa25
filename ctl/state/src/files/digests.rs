// SPDX-License-Identifier: GPL-2.0
//! Digests of read-only files that have another mtime on the destination.
//!
//! The source reads a file only after the destination has refused it. Both hosts remember the digest while the file is
//! unchanged, so that the next offer has it and the freeze reads nothing.

use crate::files::held;
use crate::files::manifest::is_on_tmpfs;
use crate::image::file::OpenFile;
use crate::image::tree::Tree;
use pmig_proto::ObstacleReport;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::sync::lock;
use pmig_wire::file::open;
use std::collections::BTreeMap;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// Starts the description of a file that differs in nothing else.
pub(super) const MTIME: &str = "mtime";
/// How much is read for one offer, which the peer waits for.
const MAX_BYTES: u64 = 1 << 30;
const MAX_KNOWN: usize = 1 << 16;
/// Two writes within this time may get the same ctime.
const CLOCK_TICK: Duration = Duration::from_millis(20);

type Digest = [u8; 32];
/// Size and ctime.
type Version = (u64, i64, u32);
/// Device and inode number.
type Inode = (u64, u64);

static KNOWN: Mutex<BTreeMap<Inode, (Version, Digest)>> = Mutex::new(BTreeMap::new());

fn version(status: &Status) -> Version {
    (status.size, status.ctime_seconds, status.ctime_nanoseconds)
}

/// A locked file matters as an inode.
fn qualifies(of: &OpenFile) -> bool {
    of.can_be_offered()
        && of.file.flags.get() & (open::WRITE | open::WRITE_LEASE | open::LOCKED | open::PATH) == 0
}

/// Returns whether some version of the file has been read.
pub(crate) fn may_be_known(of: &OpenFile) -> bool {
    qualifies(of) && lock(&KNOWN).contains_key(&(of.file.device.get(), of.file.inode.get()))
}

/// Returns the digest of a file that has not changed since it was read.
pub(crate) fn known(status: &Status) -> Option<Digest> {
    let (read, digest) = *lock(&KNOWN).get(&(status.device, status.inode))?;
    (read == version(status)).then_some(digest)
}

/// Returns the digest of the file with this status.
pub(super) fn of(status: &Status, open: impl FnOnce() -> io::Result<File>) -> io::Result<Digest> {
    if let Some(digest) = known(status) {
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
    let (file, mut hasher) = (open()?, blake3::Hasher::new());
    hasher.update_reader(io::Read::take(&file, status.size))?;
    let (after, inode) = (
        file::status_of(file.as_fd())?,
        (status.device, status.inode),
    );
    if (after.device, after.inode) != inode || version(&after) != version(status) {
        return Err(io::Error::other("it has changed while it was read"));
    }
    let (digest, mut all) = (*hasher.finalize().as_bytes(), lock(&KNOWN));
    if all.len() >= MAX_KNOWN {
        all.clear();
    }
    all.insert(inode, (version(status), digest));
    Ok(digest)
}

/// Reads the files of a survey that the destination has refused for their mtime. One that cannot be read stays refused.
pub fn read_refused(records: &[u8], obstacles: &[ObstacleReport]) {
    let detail = format!(" ({MTIME} ");
    let refusals = obstacles.iter().filter(|obstacle| obstacle.refuses());
    let paths: HashSet<&str> = refusals
        .filter_map(|obstacle| Some(obstacle.object.rsplit_once(&detail)?.0))
        .collect();
    if let Some(Ok(tree)) = (!paths.is_empty()).then(|| Tree::from_records(records)) {
        read(&tree, &paths);
    }
}

pub(crate) fn read(tree: &Tree, paths: &HashSet<&str>) {
    let (uses, places) = (tree.uses(), held::places(tree));
    let (mut budget, mut seen) = (MAX_BYTES, HashSet::new());
    for file in tree
        .files
        .iter()
        .filter(|file| qualifies(file) && paths.contains(&*file.display()))
    {
        // On tmpfs, stores to a mapping leave the ctime as it is.
        if file.file.size.get() > budget || is_on_tmpfs(&file.path) || !seen.insert(file.object()) {
            continue;
        }
        budget -= file.file.size.get();
        let held = held::hold(tree, &uses, &places, file);
        if let Err(error) = held.and_then(|held| of(&held.status()?, || held.reopen())) {
            tracing::warn!(%error, file = file.display(), "cannot compare a file by its contents");
        }
    }
}
