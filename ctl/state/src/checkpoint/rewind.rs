// SPDX-License-Identifier: GPL-2.0
//! Puts the files that a job has open for writing back to its checkpoint.
//!
//! They are changed in place, because Slurm and `tail -f` keep them open and SQLite compares inode numbers. That happens just
//! before the thaw, so a restore that fails changes nothing. Missing, closed and private files are left to `filesync`.

use crate::filesync::blocks;
use crate::filesync::image::ManifestEntry;
use crate::filesync::manifest::is_elsewhere;
use crate::filesync::manifest::is_on_tmpfs;
use crate::filesync::staging::is_written;
use crate::filesync::trees::restore::written_files_except;
use crate::host::found::Found;
use crate::image::file::OpenFile;
use crate::image::paths::path_of;
use crate::image::ranges;
use crate::image::tree::Tree;
use crate::resources::files::identity::ANY_MTIME;
use crate::resources::files::symlinks::Parent;
use nix::sys::stat::futimens;
use nix::sys::time::TimeSpec;
use pmig_checkpoint::format::windows;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::format::WINDOW;
use pmig_checkpoint::reader::Checkpoint;
use pmig_core::obstacle::destination;
use pmig_wire::contents::CONTENTS_REPLACES;
use pmig_wire::contents::CONTENTS_UNTRACED;
use pmig_wire::contents::CONTENTS_YIELDS;
use pmig_wire::file::open;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;

/// The prefix of a JVM's PerfData file. It changes constantly, and is stale once the JVM has exited.
const JVM_COUNTERS: &[u8] = b"/tmp/hsperfdata_";

/// What may be done to files that have changed.
#[derive(Debug)]
pub struct Policy {
    /// Put them back, whatever the change.
    pub overwrites: bool,
    /// Leave write-only files as they are, and append to them.
    pub keeps_logs: bool,
    /// Whether the job may have run on after the checkpoint. Otherwise other processes made all changes.
    pub has_run_on: bool,
    /// Whether it may still run on another host.
    pub is_clone: bool,
    /// The files that other processes had open for writing at the checkpoint, and those that they have now.
    pub shared: Vec<Vec<u8>>,
    /// See `shared`.
    pub busy: Vec<Vec<u8>>,
}

/// One file to put back.
#[derive(Debug)]
pub struct Rewind {
    file: File,
    saved: OpenFile,
    /// The pieces to write.
    pieces: Vec<Range<u64>>,
}

enum Decision {
    Unchanged,
    Append,
    Rewind(Rewind),
    /// Have `filesync` replace it: writes through its mapping do not show, so it would not trust the file.
    Replace,
    Refuse(&'static str),
}

/// Returns the offered files that the processes have open for writing, at the paths of this host.
fn written(tree: &Tree) -> Vec<ManifestEntry<'_>> {
    let (uses, mut all) = (tree.uses(), tree.offered());
    all.retain(|offer| {
        !offer.first.has(open::FOLLOWS)
            && is_written(&uses, offer)
            && tree.is_hosts(&offer.first.path)
    });
    all
}

/// Returns those of them that a process has open for writing, unless it is `exempt`, or in or below `job`.
pub fn written_by_others(tree: &Tree, exempt: &[u32], job: &[u32]) -> io::Result<Vec<Vec<u8>>> {
    let paths = written(tree)
        .into_iter()
        .map(|offer| offer.first.path.clone());
    let mut paths: Vec<Vec<u8>> = paths.collect();
    if !paths.is_empty() {
        let others = written_files_except(exempt, job)?;
        paths.retain(|path| others.contains(path));
    }
    Ok(paths)
}

/// Decides what happens to each file, and changes `tree` so that the restorer accepts the result.
pub fn plan(
    checkpoint: &Checkpoint,
    tree: &mut Tree,
    policy: &Policy,
) -> (Vec<Rewind>, Vec<Found>) {
    let (mut rewinds, mut found) = (Vec::new(), Vec::new());
    let [mut accepted, mut appended, mut replaced] = [(); 3].map(|()| HashSet::<u32>::new());
    for offer in written(tree) {
        let (name, ids) = (offer.first.display(), offer.group.iter().map(|of| of.id()));
        match decide(checkpoint, &offer, policy) {
            Ok(Decision::Unchanged) => continue,
            Ok(Decision::Replace) => replaced.extend(ids.clone()),
            Ok(Decision::Append) => appended.extend(ids.clone()),
            Ok(Decision::Rewind(rewind)) => {
                found.push(Found::new(&destination::FILE_REWOUND, name));
                rewinds.push(rewind);
            }
            Ok(Decision::Refuse(why)) => found.push(Found::new(
                &destination::FILE_CHANGED,
                format!("{name} ({why})"),
            )),
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => found.push(Found::new(
                &destination::FILE_PERMISSION,
                format!("{name} ({error})"),
            )),
        }
        accepted.extend(ids.filter(|id| !replaced.contains(id)));
    }
    for of in tree
        .files
        .iter_mut()
        .filter(|of| accepted.contains(&of.id()))
    {
        of.file.mtime_seconds.set(ANY_MTIME);
        if appended.contains(&of.id()) {
            of.file.flags.set(of.file.flags.get() | open::APPEND);
        }
    }
    if policy.overwrites {
        replaced.extend(tree.offered().iter().map(|offer| offer.first.id()));
    }
    let files = tree
        .contents
        .iter_mut()
        .filter(|one| replaced.contains(&one.file.get()));
    let links = tree.copied.nodes.iter_mut().filter(|_| policy.overwrites);
    for flags in files
        .map(|one| &mut one.flags)
        .chain(links.map(|one| &mut one.node.flags))
    {
        flags.set(flags.get() & !CONTENTS_YIELDS | CONTENTS_REPLACES);
    }
    // They say what is outdated on the hosts that a running process has left.
    tree.remnants.clear();
    (rewinds, found)
}

fn decide(
    checkpoint: &Checkpoint,
    offer: &ManifestEntry<'_>,
    policy: &Policy,
) -> io::Result<Decision> {
    let (of, flags) = (offer.first, offer.contents.flags.get());
    let parent = Parent::of(&of.path)?;
    // `filesync` refuses any other type.
    if !fs::symlink_metadata(parent.reach(&of.path))?.is_file() {
        return Ok(Decision::Unchanged);
    }
    if policy.keeps_logs && offer.group.iter().all(|of| !of.has(open::READ)) {
        return Ok(Decision::Append);
    }
    if policy.busy.contains(&of.path) {
        return Ok(Decision::Refuse("another process is writing to it"));
    }
    let open = |writes| {
        File::options()
            .read(true)
            .write(writes)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(parent.reach(&of.path))
    };
    let file = open(false)?;
    let (here, size) = (file.metadata()?, of.file.size.get());
    let (pieces, differs) = compare(checkpoint, of, &file, here.len())?;
    let age = (here.mtime(), here.mtime_nsec()).cmp(&(
        of.file.mtime_seconds.get(),
        of.file.mtime_nanoseconds.get().into(),
    ));
    let may_be_in_use = policy.is_clone && is_elsewhere(&CString::new(of.path.clone())?);
    let is_own = policy.has_run_on && !may_be_in_use && !policy.shared.contains(&of.path);
    let is_volatile = || {
        of.path.starts_with(JVM_COUNTERS) || flags & CONTENTS_UNTRACED != 0 && is_on_tmpfs(&of.path)
    };
    let is_forced = policy.overwrites
        || flags & CONTENTS_REPLACES != 0
        || flags & CONTENTS_YIELDS == 0 && age.is_lt();
    Ok(match () {
        () if differs && !(is_forced || is_own && is_volatile()) => {
            Decision::Refuse("its data differs")
        }
        () if here.len() > size && !is_forced && !is_own => {
            Decision::Refuse("others may have appended to it")
        }
        () if flags & CONTENTS_UNTRACED != 0 => Decision::Replace,
        () if !differs && here.len() == size && age.is_eq() => Decision::Unchanged,
        () if here.uid() != offer.contents.uid.get() && !policy.overwrites => {
            Decision::Refuse("it has another owner")
        }
        () => Decision::Rewind(Rewind {
            file: open(true)?,
            saved: of.clone(),
            pieces,
        }),
    })
}

/// Reads a piece of a saved file, with zeros for its holes.
fn read_saved(checkpoint: &Checkpoint, of: &OpenFile, piece: &Range<u64>) -> io::Result<Vec<u8>> {
    let (object, mut bytes) = (Object::file(&of.path), Vec::new());
    for part in ranges::clip(checkpoint.extents(object), piece) {
        bytes.resize((part.start - piece.start) as usize, 0);
        bytes.extend(checkpoint.read(object, &part)?);
    }
    bytes.resize((piece.end - piece.start) as usize, 0);
    Ok(bytes)
}

/// Returns the pieces of the saved file that `file` lacks, and whether it has other data in their place.
fn compare(
    checkpoint: &Checkpoint,
    of: &OpenFile,
    file: &File,
    length: u64,
) -> io::Result<(Vec<Range<u64>>, bool)> {
    let here = blocks::parts(file, of.file.size.get())?;
    let either = ranges::join([&here, checkpoint.extents(Object::file(&of.path))].concat());
    let (mut pieces, mut differs, mut buffer) = (Vec::new(), false, vec![0; WINDOW as usize]);
    for piece in either.iter().flat_map(windows) {
        let (saved, found) = (
            read_saved(checkpoint, of, &piece)?,
            blocks::read(file, &piece, &mut buffer)?,
        );
        if saved != found {
            let common = piece.end.min(length).saturating_sub(piece.start) as usize;
            differs |= saved[..common] != found[..common];
            pieces.push(piece);
        }
    }
    Ok((pieces, differs))
}

impl Rewind {
    /// Changes the file.
    pub fn apply(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let saved = &self.saved.file;
        let write = |piece: &Range<u64>| {
            self.file
                .write_all_at(&read_saved(checkpoint, &self.saved, piece)?, piece.start)
        };
        let done = self
            .pieces
            .iter()
            .try_for_each(write)
            .and_then(|()| self.file.set_len(saved.size.get()));
        done.map_err(|error| {
            io::Error::other(format!("{}: {error}", path_of(&self.saved.path).display()))
        })?;
        let mtime = TimeSpec::new(
            saved.mtime_seconds.get(),
            saved.mtime_nanoseconds.get().into(),
        );
        // Only its owner may.
        let _ = futimens(&self.file, &TimeSpec::UTIME_OMIT, &mtime);
        Ok(())
    }
}
