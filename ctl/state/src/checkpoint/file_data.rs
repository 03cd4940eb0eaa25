// SPDX-License-Identifier: GPL-2.0
//! Saves file data in a checkpoint: the files in the file manifest, ghost files and shared memory.

use crate::files::blocks;
use crate::files::deltas::huge_pages;
use crate::files::deltas::Stamp;
use crate::files::held;
use crate::files::held::open_again;
use crate::files::held::HeldFile;
use crate::image::file::OpenFile;
use crate::image::filesync::ManifestEntry;
use crate::image::ranges;
use crate::image::shmem::Inode;
use crate::image::tree::Tree;
use crate::image::tree::Uses;
use crate::resources::ghost_files::capture::Content;
use crate::user::User;
use pmig_checkpoint::format::Extents;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::format::PAGE;
use pmig_checkpoint::format::WINDOW;
use pmig_checkpoint::writer::Writer;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::procfs::names;
use pmig_wire::file::open;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::time::UNIX_EPOCH;

/// A change within this many seconds of the last may leave the timestamps as they are.
const GRANULARITY: i64 = 2;

/// A file as it was read before the freeze.
#[derive(Debug)]
struct FirstCopy {
    status: Status,
    /// Whether any later change shows in its timestamps.
    is_traced: bool,
    /// Its last bytes, if it was only appended to.
    tail: Option<Vec<u8>>,
    extents: Vec<Range<u64>>,
}

/// Reads files for one checkpoint.
#[derive(Debug)]
pub struct FileSaver {
    /// The unprivileged user who gets to see the data.
    user: Option<User>,
    first: HashMap<Vec<u8>, FirstCopy>,
}

/// Stores the pages that `parts` touch.
fn copy(file: &File, parts: &[Range<u64>], object: Object, writer: &mut Writer) -> io::Result<()> {
    let pages = parts
        .iter()
        .map(|part| part.start / PAGE * PAGE..part.end.next_multiple_of(PAGE));
    let pages = ranges::join(pages.collect());
    let mut buffer = vec![0; ranges::bytes(&pages).min(WINDOW) as usize];
    for piece in ranges::pieces(&pages, WINDOW) {
        writer.put(
            object,
            piece.start,
            blocks::read(file, &piece, &mut buffer)?,
        )?;
    }
    Ok(())
}

fn is_mapped(uses: &Uses<'_>, offer: &ManifestEntry<'_>) -> bool {
    offer
        .group
        .iter()
        .any(|of| uses.is_mapped_for_writing(of.id()))
}

/// Returns the bytes before `end`, if the processes can only append. They show whether the file was truncated since.
fn tail(uses: &Uses<'_>, offer: &ManifestEntry<'_>, file: &File, end: u64) -> Option<Vec<u8>> {
    let mut writers = offer.group.iter().filter(|of| of.is_writable()).peekable();
    writers.peek()?;
    (writers.all(|of| of.has(open::APPEND)) && !is_mapped(uses, offer)).then_some(())?;
    Some(
        blocks::read(
            file,
            &(end.saturating_sub(PAGE)..end),
            &mut [0; PAGE as usize],
        )
        .ok()?
        .to_vec(),
    )
}

impl FileSaver {
    /// Creates one for root, or for `user`.
    pub fn new(user: Option<User>) -> Self {
        Self {
            user,
            first: HashMap::new(),
        }
    }

    /// Returns the status of `file`, if the user could read it himself.
    fn check(&self, tree: &Tree, of: &OpenFile, file: &File) -> io::Result<Status> {
        let status = file::status_of(file.as_fd())?;
        let reads = |other: &OpenFile| {
            other.has(open::READ)
                && (other.file.device.get(), other.file.inode.get())
                    == (status.device, status.inode)
        };
        // A colleague's file, which the processes only write.
        let may_open = |user: &User| {
            !of.is_deleted()
                && user
                    .act(|| HeldFile::open(of, &names::escape(&of.path))?.read())
                    .is_ok()
        };
        let is_allowed = self.user.as_ref().is_none_or(|user| {
            user.for_tree(tree).has_uid(status.uid)
                || tree.files.iter().any(reads)
                || may_open(user)
        });
        match is_allowed {
            false => Err(io::Error::other(format!(
                "{} is another user's",
                of.display()
            ))),
            true => Ok(status),
        }
    }

    /// Saves the offered files while the processes run. One that cannot be opened is left for the freeze.
    pub fn save_first(&mut self, survey: &Tree, writer: &mut Writer) -> io::Result<()> {
        let _user = survey.assume_user()?;
        let (uses, places) = (survey.uses(), held::places(survey));
        for offer in survey.offered() {
            let of = offer.first;
            let link = held::link(survey, &uses, &places, of).filter(|_| !of.has(open::HUGE_PAGES));
            let file = link.and_then(|link| open_again(of, &link).ok());
            let Some((status, file)) =
                file.and_then(|file| Some((self.check(survey, of, &file).ok()?, file)))
            else {
                continue;
            };
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
            let first = FirstCopy {
                status,
                is_traced: status.ctime_seconds < now - GRANULARITY && !is_mapped(&uses, &offer),
                tail: tail(&uses, &offer, &file, status.size),
                extents: blocks::parts(&file, status.size)?,
            };
            copy(&file, &first.extents, Object::file(&of.path), writer)?;
            self.first.insert(of.path.clone(), first);
        }
        Ok(())
    }

    /// Saves what may have changed since, and the `ghosts` of the frozen `tree`.
    pub fn save_rest(
        &self,
        tree: &Tree,
        ghosts: &[Content],
        writer: &mut Writer,
    ) -> io::Result<Extents> {
        let _user = tree.assume_user()?;
        let (uses, places) = (tree.uses(), held::places(tree));
        let mut all = Extents::new();
        for offer in tree.offered() {
            let (of, size) = (offer.first, offer.first.file.size.get());
            let link = held::link(tree, &uses, &places, of).ok_or(io::ErrorKind::NotFound)?;
            let file = open_again(of, &link).map_err(io::Error::other)?;
            let now = self.check(tree, of, &file)?;
            let is_valid = |first: &&FirstCopy| {
                let then = &first.status;
                let is_same = first.is_traced
                    && !is_mapped(&uses, &offer)
                    && Stamp::from(then) == Stamp::from(&now);
                let has_grown = || {
                    first.tail.is_some()
                        && then.size <= size
                        && first.tail == tail(&uses, &offer, &file, then.size)
                };
                (then.device, then.inode) == (now.device, now.inode) && (is_same || has_grown())
            };
            let saved = self
                .first
                .get(&of.path)
                .filter(is_valid)
                .map_or(&[][..], |first| &first.extents);
            let extents = huge_pages(tree, of).map_or_else(|| blocks::parts(&file, size), Ok)?;
            copy(
                &file,
                &ranges::subtract(&extents, saved),
                Object::file(&of.path),
                writer,
            )?;
            all.insert(Object::file(&of.path), extents);
        }
        for ghost in ghosts {
            let of = tree.file(ghost.id()).ok_or(io::ErrorKind::NotFound)?;
            self.check(tree, of, &ghost.file)?;
            copy(&ghost.file, &ghost.parts, Inode::of(of).into(), writer)?;
            all.insert(Inode::of(of).into(), ghost.extents.clone());
        }
        Ok(all)
    }
}
