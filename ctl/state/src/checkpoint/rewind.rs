// SPDX-License-Identifier: GPL-2.0
//! Decides how the files that a job has open for writing are put back to its checkpoint.
//!
//! They are changed in place, because Slurm and `tail -f` keep them open and SQLite compares inode numbers. That happens just
//! before the thaw, so a restore that fails changes nothing. Missing, closed and private files are left to `filesync`.
//!
//! Nothing records who has appended to a file, least of all after a crash. So one with `O_APPEND` is cut only on request.

use crate::checkpoint::put_back::read_saved;
use crate::checkpoint::put_back::Rewind;
use pmig_checkpoint::format::windows;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::format::WINDOW;
use pmig_checkpoint::reader::Checkpoint;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_files::blocks;
use pmig_files::digests;
use pmig_files::identity;
use pmig_files::identity::ANY_MTIME;
use pmig_files::manifest::is_elsewhere;
use pmig_files::manifest::is_on_tmpfs;
use pmig_files::staging::is_written;
use pmig_files::trees::restore::written_files_except;
use pmig_host::found::Found;
use pmig_host::symlinks::Parent;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::file::OpenFile;
use pmig_image::file_rules;
use pmig_image::file_rules::Fingerprint;
use pmig_image::file_rules::Rule;
use pmig_image::filesync::ManifestEntry;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_sys::credentials;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_wire::file::open;
use pmig_wire::ghost_files::CONTENTS_REPLACES;
use pmig_wire::ghost_files::CONTENTS_UNTRACED;
use pmig_wire::ghost_files::CONTENTS_YIELDS;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;

/// The prefix of a JVM's PerfData file. It changes constantly, and is stale once the JVM has exited.
const JVM_COUNTERS: &[u8] = b"/tmp/hsperfdata_";

/// What may be done to files that have changed.
#[derive(Debug)]
pub struct Policy {
    /// Put them back, whatever the change.
    pub overwrites: bool,
    /// A batch system restores, and nobody has looked at the files. `overwrites` then holds only for what is the job's own.
    pub is_unattended: bool,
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
    /// The standard output and error of the restore's caller, which a batch script has begun anew.
    pub callers: Vec<Vec<u8>>,
}

enum Decision {
    Unchanged,
    /// Leave it as it is, and append to it.
    Append,
    Rewind(Rewind),
    /// Have `filesync` replace it: writes through its mapping do not show, so it would not trust the file.
    Replace,
    /// It is left to `filesync`, which creates or refuses it.
    Missing,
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

/// Returns those whose position one of `ancestors` shares, as a script does with its steps.
pub fn shared_with(tree: &Tree, ancestors: &[u32]) -> io::Result<Vec<Vec<u8>>> {
    let (uses, mut paths) = (tree.uses(), Vec::new());
    for of in written(tree).into_iter().flat_map(|offer| offer.group) {
        let holder = uses
            .descriptors(of.id())
            .first()
            .filter(|_| !of.has(open::APPEND));
        if holder.map_or(Ok(false), |one| process::is_open_in(one.name(), ancestors))? {
            paths.push(of.path.clone());
        }
    }
    Ok(paths)
}

/// Returns an obstacle for each file that the processes write and that is not in their checkpoint.
pub fn unsaved(tree: &Tree) -> Vec<Found> {
    let saved: HashSet<_> = tree
        .offered()
        .iter()
        .map(|offer| offer.first.object())
        .collect();
    let written = tree
        .files
        .iter()
        .filter(|of| of.is_writable() && of.can_be_offered() && !of.is_deleted());
    let left = written
        .filter(|of| !saved.contains(&of.object()))
        .map(OpenFile::display);
    let left: BTreeSet<_> = left.collect();
    left.into_iter()
        .map(|name| Found::new(&source::FILE_UNSAVABLE, name))
        .collect()
}

/// Has the restorer open these files as they are, instead of staging copies. They may be a colleague's.
fn accept(tree: &mut Tree, ids: &HashSet<u32>) {
    for of in tree.files.iter_mut().filter(|of| ids.contains(&of.id())) {
        of.file.mtime_seconds.set(ANY_MTIME);
    }
    tree.contents.retain(|one| !ids.contains(&one.file.get()));
    tree.attributes.retain(|one| !ids.contains(&one.file));
}

/// Changes `tree` as [`plan`] would while no file has changed.
pub fn plan_unchanged(tree: &mut Tree) {
    let all = written(tree).into_iter().flat_map(|offer| offer.group);
    let ids = all.map(OpenFile::id).collect();
    accept(tree, &ids);
    tree.remnants.clear();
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
            Ok(Decision::Missing) => continue,
            Ok(Decision::Replace) => {
                replaced.extend(ids);
                continue;
            }
            Ok(Decision::Unchanged) => {}
            Ok(Decision::Append) => {
                appended.extend(ids.clone());
                if policy.has_run_on && !policy.keeps_logs && !is_named_like_log(&offer.first.path)
                {
                    found.push(Found::new(&destination::FILE_APPENDED, name));
                }
            }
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
        accepted.extend(ids);
    }
    accept(tree, &accepted);
    mark_lookalikes(checkpoint, tree);
    for of in tree
        .files
        .iter_mut()
        .filter(|of| appended.contains(&of.id()))
    {
        of.file.flags.set(of.file.flags.get() | open::APPEND);
    }
    if policy.overwrites {
        // Other jobs may use the same temporary directory.
        let is_own = |offer: &&ManifestEntry<'_>| {
            !policy.is_unattended || !tree.is_closed_in_copied_tree(offer.first)
        };
        replaced.extend(
            tree.offered()
                .iter()
                .filter(is_own)
                .map(|offer| offer.first.id()),
        );
    }
    let files = tree
        .contents
        .iter_mut()
        .filter(|one| replaced.contains(&one.file.get()));
    let links = tree
        .copied
        .nodes
        .iter_mut()
        .filter(|_| policy.overwrites && !policy.is_unattended);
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

/// Compares the saved files that have no digest with this host's of the same size and mtime. One that cannot be read gets a
/// fingerprint that proves nothing.
fn mark_lookalikes(checkpoint: &Checkpoint, tree: &mut Tree) {
    let differs = |saved: &OpenFile| {
        let status = file::status_of_path(&CString::new(saved.path.as_slice())?, false)?;
        if identity::compare(saved, &status, CaptureMode::Frozen).is_some() {
            return Ok(false);
        }
        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(Parent::of(&saved.path)?.reach(&saved.path))?;
        io::Result::Ok(compare(checkpoint, saved, &file, status.size)?.1)
    };
    let mut marks = Vec::new();
    for offer in tree.offered() {
        let (saved, id) = (offer.first, offer.first.id());
        let is_compared = file_rules::rule(tree, id).is_some() || tree.build(id).is_some();
        if is_compared || !tree.is_hosts(&saved.path) {
            continue;
        }
        let digest = match differs(saved).unless_gone() {
            Ok(None | Some(false)) => continue,
            Ok(Some(true)) => Some(digests::DIFFERENT),
            Err(_) => None,
        };
        let accessed = offer.group.iter().filter(|file| digests::is_accessed(file));
        marks.extend(accessed.map(|file| (file.id(), digest)));
    }
    for (id, digest) in marks {
        let fingerprint = Fingerprint {
            digest,
            ..Fingerprint::default()
        };
        tree.file_rules.add(id, Rule::Contents(fingerprint));
    }
}

/// A log may tell twice what a job has done twice.
fn is_named_like_log(path: &[u8]) -> bool {
    path.starts_with(b"/var/log/") || path.ends_with(b".log") || path.ends_with(b"/nohup.out")
}

fn decide(
    checkpoint: &Checkpoint,
    offer: &ManifestEntry<'_>,
    policy: &Policy,
) -> io::Result<Decision> {
    let (of, flags) = (offer.first, offer.contents.flags.get());
    let parent = Parent::of(&of.path)?;
    if !fs::symlink_metadata(parent.reach(&of.path))?.is_file() {
        return Ok(Decision::Missing);
    }
    let is_write_only = offer.group.iter().all(|of| !of.has(open::READ));
    if policy.keeps_logs && is_write_only {
        return Ok(Decision::Append);
    }
    let is_log = offer
        .group
        .iter()
        .all(|of| !of.is_writable() || of.has(open::APPEND))
        && flags & CONTENTS_UNTRACED == 0;
    let is_busy = policy.busy.contains(&of.path);
    if is_busy && !is_log {
        return Ok(Decision::Refuse("another process is writing to it"));
    }
    let open = |flags| {
        let mut options = File::options();
        options
            .read(true)
            .write(flags != libc::O_RDONLY)
            .custom_flags(flags | libc::O_NOFOLLOW | libc::O_NONBLOCK);
        credentials::or_as_root(|| options.open(parent.reach(&of.path)))
    };
    let file = open(libc::O_RDONLY)?;
    let (here, size) = (file.metadata()?, of.file.size.get());
    let (pieces, differs) = compare(checkpoint, of, &file, here.len())?;
    let age = (here.mtime(), here.mtime_nsec()).cmp(&(
        of.file.mtime_seconds.get(),
        of.file.mtime_nanoseconds.get().into(),
    ));
    let may_be_in_use = policy.is_clone && is_elsewhere(&CString::new(of.path.clone())?);
    let is_shared = is_busy || policy.shared.contains(&of.path);
    let is_callers = policy.is_unattended && policy.callers.contains(&of.path);
    let is_own = (policy.has_run_on && !is_shared || is_callers) && !may_be_in_use;
    let is_asked_for = policy.overwrites && !policy.is_unattended || flags & CONTENTS_REPLACES != 0;
    let is_forced = is_asked_for || flags & CONTENTS_YIELDS == 0 && age.is_lt();
    let is_volatile = || {
        of.path.starts_with(JVM_COUNTERS) || flags & CONTENTS_UNTRACED != 0 && is_on_tmpfs(&of.path)
    };
    let has_grown = here.len() > size;
    let is_at_end = || is_write_only && offer.group.iter().all(|of| of.file.position.get() == size);
    let refill = |start| {
        io::Result::Ok(Decision::Rewind(Rewind::refill(
            open(libc::O_APPEND)?,
            of,
            start..size,
        )))
    };
    // After `--stop`, or beside another writer, what it has grown by is known to be others'.
    let may_cut_log = is_forced && !is_shared && (policy.has_run_on || differs);
    Ok(match () {
        () if !differs
            && here.len() == size
            && (age.is_eq() || is_log)
            && flags & CONTENTS_UNTRACED == 0 =>
        {
            Decision::Unchanged
        }
        () if here.uid() != offer.contents.uid.get()
            && !is_asked_for
            && !(is_log && has_grown && !differs) =>
        {
            Decision::Refuse("it has another owner")
        }
        () if is_log && !may_cut_log => match (differs, has_grown) {
            (false, false) => refill(here.len())?,
            (true, _) if is_callers => refill(0)?,
            (true, _) if !policy.is_unattended => Decision::Refuse("its data differs"),
            _ => Decision::Append,
        },
        () if differs && !(is_forced || is_own && (policy.overwrites || is_volatile())) => {
            Decision::Refuse("its data differs")
        }
        () if has_grown && !is_forced && !is_own => {
            match (policy.is_unattended || is_shared) && is_at_end() {
                true => Decision::Append,
                false => Decision::Refuse("others may have appended to it"),
            }
        }
        () if flags & CONTENTS_UNTRACED != 0 => Decision::Replace,
        () => Decision::Rewind(Rewind::overwrite(open(libc::O_RDWR)?, of, pieces)),
    })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::file_data::FileSaver;
    use pmig_checkpoint::format::Description;
    use pmig_checkpoint::writer::Writer;
    use pmig_files::manifest;
    use pmig_files::trees::capture;
    use pmig_image::trees::Root;
    use pmig_proto::CopyMode;
    use pmig_proto::MigrationId;

    #[test]
    fn a_closed_file_without_a_digest_is_compared_with_its_saved_data(
    ) -> Result<(), Box<dyn std::error::Error>> {
        let (directory, mut tree) = (
            tempfile::tempdir()?,
            pmig_fixtures::image(std::process::id()),
        );
        let path = directory.path().join("input");
        let unpack = |text| {
            fs::write(&path, text)?;
            // Too large for a digest.
            let file = File::options().write(true).open(&path)?;
            file.set_len(2 << 30)?;
            file.set_modified(std::time::UNIX_EPOCH)
        };
        unpack("1.0.1")?;
        tree.copied.roots.push(Root {
            path: directory.path().as_os_str().as_encoded_bytes().to_vec(),
            is_optional: false,
            is_shared: false,
        });
        capture::list(&mut tree, CaptureMode::Frozen)?;
        manifest::describe(&mut tree, CopyMode::Update, CaptureMode::Frozen)?;
        let file = tempfile::tempfile()?;
        let mut writer = Writer::new(Box::new(file.try_clone()?), MigrationId::random()?, None, 0)?;
        let extents = FileSaver::new(None).save_rest(&tree, &[], &mut writer)?;
        writer.finish(&Description {
            extents,
            ..Description::default()
        })?;
        let checkpoint = Checkpoint::open(vec![file])?;
        for (text, expected) in [("1.0.1", ""), ("1.0.2", "file-newer")] {
            unpack(text)?;
            let mut tree = tree.clone();
            mark_lookalikes(&checkpoint, &mut tree);
            let found =
                pmig_resources::host_check::check(&tree, CaptureMode::Running, 0).into_iter();
            let codes = found.map(|finding| finding.code.to_string());
            assert_eq!(
                String::from_iter(codes.filter(|code| code.starts_with("file-"))),
                expected
            );
        }
        Ok(())
    }
}
