// SPDX-License-Identifier: GPL-2.0
//! Saves file data in a checkpoint: the files in the file manifest, ghost files and shared memory.

use pmig_checkpoint::format::Extents;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::format::PAGE;
use pmig_checkpoint::format::WINDOW;
use pmig_checkpoint::writer::Writer;
use pmig_files::blocks;
use pmig_files::deltas::huge_pages;
use pmig_files::held;
use pmig_files::held::open_again;
use pmig_files::held::HeldFile;
use pmig_files::stamp::Stamp;
use pmig_image::file::OpenFile;
use pmig_image::filesync::ManifestEntry;
use pmig_image::ranges;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_image::user::User;
use pmig_resources::ghost_files::capture::Content;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::procfs::names;
use pmig_wire::file::open;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;

/// A file as it was read before the freeze.
#[derive(Debug)]
struct FirstCopy {
    status: Status,
    /// `None` if it may not show a later change.
    stamp: Option<Stamp>,
    /// Its last bytes and the digest of all that was saved, if the processes only append to it.
    log: Option<(Vec<u8>, blake3::Hash)>,
    extents: Vec<Range<u64>>,
}

/// Reads files for one checkpoint.
#[derive(Debug)]
pub struct FileSaver {
    /// The unprivileged user who gets to see the data.
    user: Option<User>,
    first: HashMap<Vec<u8>, FirstCopy>,
}

/// Reads the pages that `parts` touch.
fn read_pages(
    file: &File,
    parts: &[Range<u64>],
    mut visit: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let pages = parts
        .iter()
        .map(|part| part.start / PAGE * PAGE..part.end.next_multiple_of(PAGE));
    let pages = ranges::join(pages.collect());
    let mut buffer = vec![0; ranges::bytes(&pages).min(WINDOW) as usize];
    for piece in ranges::pieces(&pages, WINDOW) {
        visit(piece.start, blocks::read(file, &piece, &mut buffer)?)?;
    }
    Ok(())
}

/// Stores the pages that `parts` touch.
fn copy(file: &File, parts: &[Range<u64>], object: Object, writer: &mut Writer) -> io::Result<()> {
    read_pages(file, parts, |start, bytes| writer.put(object, start, bytes))
}

/// Hashes those of the `bytes` at `start` that are before `end`.
fn hash_below(hasher: &mut blake3::Hasher, start: u64, bytes: &[u8], end: u64) {
    hasher.update(&bytes[..bytes.len().min((end - start) as usize)]);
}

/// Fails unless a log still has what was saved of it before the freeze. Another descriptor may have overwritten that.
fn confirm_log(
    name: &str,
    file: &File,
    saved: &[Range<u64>],
    digest: blake3::Hash,
) -> io::Result<()> {
    let (mut hasher, end) = (
        blake3::Hasher::new(),
        saved.last().map_or(0, |last| last.end),
    );
    read_pages(file, saved, |start, bytes| {
        hash_below(&mut hasher, start, bytes, end);
        Ok(())
    })?;
    match hasher.finalize() == digest {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "{name} was rewritten while it was saved; try again"
        ))),
    }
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
            let stamp = Stamp::before_reading(&file)?
                .filter(|stamp| *stamp == Stamp::from(&status) && !is_mapped(&uses, &offer));
            let tail = tail(&uses, &offer, &file, status.size);
            let extents = blocks::parts(&file, status.size)?;
            let (mut hasher, end) = (
                blake3::Hasher::new(),
                extents.last().map_or(0, |last| last.end),
            );
            read_pages(&file, &extents, |start, bytes| {
                if tail.is_some() {
                    hash_below(&mut hasher, start, bytes, end);
                }
                writer.put(Object::file(&of.path), start, bytes)
            })?;
            let first = FirstCopy {
                status,
                stamp,
                log: tail.map(|tail| (tail, hasher.finalize())),
                extents,
            };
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
            let first = self.first.get(&of.path).filter(|first| {
                (first.status.device, first.status.inode) == (now.device, now.inode)
            });
            let saved = match first {
                Some(first)
                    if first.stamp == Some(Stamp::from(&now)) && !is_mapped(&uses, &offer) =>
                {
                    &first.extents[..]
                }
                Some(FirstCopy {
                    status,
                    log: Some((end, digest)),
                    extents,
                    ..
                }) if status.size <= size
                    && tail(&uses, &offer, &file, status.size).as_ref() == Some(end) =>
                {
                    // Reading all of a large log would prolong the freeze.
                    let (name, file, saved, digest) =
                        (of.display(), file.try_clone()?, extents.clone(), *digest);
                    writer.require(Box::new(move || confirm_log(&name, &file, &saved, digest)));
                    &extents[..]
                }
                _ => &[],
            };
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
