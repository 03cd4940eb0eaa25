// SPDX-License-Identifier: GPL-2.0
//! Positions in directories, which are cookies of one file system.
//!
//! So the source records which names a process has yet to read, and the destination looks for the position from which its
//! own directory has those and none of the others. There is one at the end of any directory, and everywhere in the same one.
//! A visitor finds one in /usr and /etc too, because they list the home node's names in its order. Elsewhere the freeze is
//! repeated until no process is in the middle of a listing, which may be only because the freeze has cut a `getdents` short.
//!
//! A cookie that a program has kept from `telldir` is a number like any other in its memory, and cannot be translated.

use crate::engine::fdstore::FileRestorer;
use crate::engine::prelude::Check;
use nix::sys::statfs;
use nix::sys::statfs::FsType;
use pmig_core::obstacle::destination::DIRECTORY_ORDER;
use pmig_core::obstacle::source::DIRECTORY_HALF_READ;
use pmig_files::held;
use pmig_files::held::HeldFile;
use pmig_files::plan;
use pmig_host::error::VesselError;
use pmig_host::file_systems::SHARED;
use pmig_host::found::Found;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::data::is_replicated;
use pmig_image::file::OpenFile;
use pmig_image::file_rules::rule;
use pmig_image::file_rules::Listing;
use pmig_image::file_rules::Rule;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::file;
use pmig_sys::process;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::io::Seek;
use std::io::SeekFrom;
use std::os::fd::AsFd;

/// More names would not fit into an image.
const MAX_NAMES: usize = 1 << 20;
/// `XFS_DIR2_MAX_DATAPTR`. XFS has no cookie for the end, so an entry that is created later would follow the last one's.
const XFS_END: u64 = 0xffff_ffff;
/// The positions at the end of a directory on ext4, Btrfs and tmpfs.
const ENDS: [u64; 2] = [i32::MAX as u64, i64::MAX as u64];

/// Returns the hash of each name from `position` on, and the position after it. Stops once it has more than `most`.
fn entries(directory: &File, mut position: u64, most: usize) -> io::Result<Vec<(u64, u64)>> {
    let mut all = Vec::new();
    loop {
        let some = file::entries(directory.as_fd(), position as i64)?;
        if some.is_empty() {
            return Ok(all);
        }
        for (_, next, _, name) in some {
            let mut hash = [0; 8];
            let mut hasher = blake3::Hasher::new();
            hasher.update(&name).finalize_xof().fill(&mut hash);
            all.push((u64::from_le_bytes(hash), next));
            position = next;
        }
        if all.len() > most {
            return Ok(all);
        }
    }
}

/// Returns the names from `start` on, and leaves `directory` at `position`.
fn names(mut directory: &File, start: u64, most: usize, position: u64) -> io::Result<Vec<u64>> {
    let all = entries(directory, start, most);
    directory.seek(SeekFrom::Start(position))?;
    Ok(all?.into_iter().map(|(name, _)| name).collect())
}

fn is_shared(kind: FsType) -> bool {
    SHARED.contains(&(kind.0 as u64))
}

/// Returns whether the file is a directory whose position needs a rule. That in a served one is the home node's own.
pub(super) fn has_position(tree: &Tree, file: &OpenFile) -> bool {
    file.kind() == FileKind::Directory
        && file.file.position.get() != 0
        && !file.has(open::UNLINKED)
        && !tree.homefs.serves(&file.path)
}

/// Gives rules to the directories of a checkpoint that has recorded only their positions.
pub fn add_missing_rules(tree: &mut Tree) {
    let bare = tree
        .files
        .iter()
        .filter(|file| has_position(tree, file) && rule(tree, file.id()).is_none());
    let rules = Vec::from_iter(
        bare.map(|file| match ENDS.contains(&file.file.position.get()) {
            true => (file.id(), Rule::Listed),
            false => (file.id(), Rule::Cookie(file.file.inode.get())),
        }),
    );
    tree.file_rules.by_file.extend(rules);
}

/// Returns the rule for a directory of frozen processes that is not at its start.
pub(super) fn capture(
    tree: &Tree,
    uses: &Uses<'_>,
    of: &OpenFile,
    directory: &HeldFile,
) -> io::Result<Rule> {
    let (path, position) = (&of.path, of.file.position.get());
    let kind = statfs::statfs(directory.path().as_c_str())?.filesystem_type();
    let is_rebuilt =
        is_replicated(tree, path) || tree.copied.contains(path) || tree.is_private(path);
    // FUSE may be a visitor's view.
    if is_shared(kind) && kind != statfs::FUSE_SUPER_MAGIC && !is_rebuilt {
        return Ok(Rule::SharedPosition);
    }
    let holder = uses.descriptors(of.id()).first();
    let theirs = || match holder {
        Some(holder) => held::duplicate(of, holder.name(), CaptureMode::Frozen).map(File::from),
        None => directory.read(),
    };
    let own = match directory.read() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => theirs()?,
        own => own?,
    };
    let may_keep_order = is_shared(kind)
        || tree.homefs.view().is_some()
        || tree.copied.is_checkpoint && tree.is_hosts(path);
    // Otherwise the first unread name decides, and the freeze need not wait for the others.
    let most = if may_keep_order && !is_rebuilt {
        MAX_NAMES
    } else {
        0
    };
    // A position in overlayfs counts the entries that the open file has cached.
    let unread = match kind == statfs::OVERLAYFS_SUPER_MAGIC {
        true => names(&theirs()?, position, most, position)?,
        false => names(&own, position, most, position)?,
    };
    if unread.is_empty() {
        return Ok(Rule::Listed);
    }
    if unread.len() > most {
        return Ok(Rule::PartlyListed);
    }
    let (mut read, rest) = (
        names(&own, 0, most, position)?,
        HashSet::<_>::from_iter(&unread),
    );
    let is_complete = read.len() <= most;
    read.retain(|name| !rest.contains(name));
    Ok(match is_complete {
        true => Rule::Listing(Listing { read, unread }),
        false => Rule::PartlyListed,
    })
}

/// Returns a refusal for each directory in the middle of a listing. Unless `is_strict`, that is only those for which no
/// destination could find a position.
pub fn refusals(tree: &Tree, is_strict: bool) -> Vec<Found> {
    let is_refused = |of: &&OpenFile| match rule(tree, of.id()) {
        Some(Rule::PartlyListed) => true,
        Some(Rule::Listing(_)) => is_strict,
        _ => false,
    };
    let refused = tree.files.iter().filter(is_refused);
    refused
        .map(|of| Found::new(&DIRECTORY_HALF_READ, of.display()))
        .collect()
}

/// Returns whether a rule is about a position.
pub(crate) fn is_position(rule: &Rule) -> bool {
    matches!(
        rule,
        Rule::Listed
            | Rule::PartlyListed
            | Rule::Listing(_)
            | Rule::SharedPosition
            | Rule::Cookie(_)
    )
}

/// Returns the position in this host's `directory` that stands for the source's `position`, if there is one.
pub fn locate(mut directory: &File, rule: &Rule, position: u64) -> io::Result<Option<u64>> {
    let kind = statfs::fstatfs(directory)?.filesystem_type();
    Ok(match rule {
        Rule::SharedPosition => is_shared(kind).then_some(position),
        Rule::Cookie(inode) if file::status_of(directory.as_fd())?.inode == *inode => {
            // Another ext4 may have that inode number too, but hashes the names otherwise.
            let is_valid = is_shared(kind)
                || entries(directory, 0, usize::MAX)?
                    .iter()
                    .any(|(_, next)| *next == position);
            is_valid.then_some(position)
        }
        Rule::Listed if kind == statfs::XFS_SUPER_MAGIC => Some(XFS_END),
        Rule::Listed => {
            entries(directory, 0, usize::MAX)?;
            Some(directory.stream_position()?)
        }
        Rule::Listing(listing) => {
            let [read, unread] = [&listing.read, &listing.unread].map(HashSet::<_>::from_iter);
            // A name that only one host has counts as created or removed during the listing.
            let mut passed = entries(directory, 0, usize::MAX)?;
            let last = passed.iter().rposition(|(name, _)| read.contains(name));
            passed.truncate(last.map_or(0, |index| index + 1));
            let skips = passed.iter().any(|(name, _)| unread.contains(name));
            (!skips).then(|| passed.last().map_or(0, |(_, next)| *next))
        }
        _ => None,
    })
}

/// Refuses the directories in which this host has no such position.
pub(super) fn check(tree: &Tree, check: &mut Check<'_>) {
    for of in &tree.files {
        let Some(rule @ (Rule::Listing(_) | Rule::SharedPosition | Rule::Cookie(_))) =
            rule(tree, of.id())
        else {
            continue;
        };
        let found = plan::look(&of.path).and_then(|own| locate(&own, rule, of.file.position.get()));
        // The restore helper may have other rights, and `restore` reports its errors.
        if matches!(found, Ok(None)) {
            check.report.add_at(&DIRECTORY_ORDER, &of.path, "");
        }
    }
}

/// Sets the position of the restore helper's `fd`, if a rule is about that.
pub(crate) fn restore(
    restorer: &FileRestorer<'_>,
    of: &OpenFile,
    fd: u32,
) -> Result<(), VesselError> {
    let Some(rule) = rule(restorer.tree, of.id()).filter(|rule| is_position(rule)) else {
        return Ok(());
    };
    let seek = || {
        let mut directory = File::from(process::pidfd_getfd(restorer.restore_helper.pidfd(), fd)?);
        let position = locate(&directory, rule, of.file.position.get())?;
        let reordered = || io::Error::other("its entries have another order here");
        directory.seek(SeekFrom::Start(position.ok_or_else(reordered)?))
    };
    let what = format!("continue the listing of {}", of.display());
    seek().map(drop).map_err(VesselError::agent(what))
}
