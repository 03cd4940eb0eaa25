// SPDX-License-Identifier: GPL-2.0
//! The requests by which the destination fetches private copies, and the source's replies.

use crate::private_copies::cache;
use crate::private_copies::cache::Cache;
use crate::private_copies::restore;
use blake3::Hash;
use pmig_files::held;
use pmig_host::paths::path_of;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::file::OpenFile;
use pmig_image::private_copies::PrivateCopy;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::id_map::IdMap;
use pmig_sys::metadata;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::io::Write;
use std::os::unix::fs::fchown;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

/// Maximum bytes in a reply.
const CHUNK: u64 = 4 << 20;

/// In postcard encoding.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    /// Opens the file with this ID. The reply is an `Option<Description>`, `None` if the process has closed it.
    Open(u32),
    /// The reply is the data of that file from this offset.
    Read(u64),
}

#[derive(Debug, Serialize, Deserialize)]
struct Description {
    digest: [u8; 32],
    uid: u32,
    gid: u32,
}

/// Sends a request to the source, and returns the reply.
pub type Ask<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<Vec<u8>>;

fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(io::Error::other)
}

/// The source's side.
#[derive(Debug, Default)]
pub struct Server {
    file: Option<File>,
    ids: IdMap,
}

/// Returns a server that translates the owners of the files.
pub fn server_with(ids: IdMap) -> Server {
    Server { file: None, ids }
}

impl Server {
    /// Answers one request. `open` takes a file ID.
    pub fn reply(
        &mut self,
        request: &[u8],
        open: impl FnOnce(u32) -> io::Result<Option<File>>,
    ) -> io::Result<Vec<u8>> {
        match postcard::from_bytes(request).map_err(io::Error::other)? {
            Request::Open(id) => {
                self.file = open(id)?;
                let describe = |file: &File| {
                    let (own, digest) = (file.metadata()?, cache::digest(file)?.into());
                    io::Result::Ok(Description {
                        digest,
                        uid: self.ids.user(own.uid()),
                        gid: self.ids.group(own.gid()),
                    })
                };
                encode(&self.file.as_ref().map(describe).transpose()?)
            }
            Request::Read(offset) => {
                let (mut file, mut bytes) = (
                    self.file.as_ref().ok_or(io::ErrorKind::NotFound)?,
                    Vec::new(),
                );
                file.seek(SeekFrom::Start(offset))?;
                file.take(CHUNK).read_to_end(&mut bytes).map(|_| bytes)
            }
        }
    }
}

/// Opens a marked file of local processes, unless they have closed it.
pub fn open_marked(tree: &Tree, uses: &Uses<'_>, id: u32) -> Option<File> {
    let of = tree.installed.mark(id).and(tree.file(id))?;
    let held = held::hold(tree, uses, &held::places(tree), of).ok()?;
    let now = held.status().ok()?;
    let is_unchanged = of.file.size == now.size && of.file.mtime_seconds == now.mtime_seconds;
    is_unchanged.then(|| held.reopen().ok())?
}

/// A file of the source, in the survey and in the capture: path, inode number, size and mtime.
type Version = (Vec<u8>, u64, u64, (i64, u32));

fn version(OpenFile { file, path }: &OpenFile) -> Version {
    (
        path.clone(),
        file.inode.get(),
        file.size.get(),
        (file.mtime_seconds.get(), file.mtime_nanoseconds.get()),
    )
}

/// The destination's side. The copies vanish with their last user.
#[derive(Debug)]
pub struct Fetcher {
    cache: Cache,
    /// How many more bytes the copies may have.
    room: u64,
    copies: HashMap<Version, Arc<PrivateCopy>>,
}

impl Fetcher {
    /// Keeps at most `room` bytes of copies, and the cache, in `directory`.
    pub fn new(directory: PathBuf, room: u64) -> Self {
        Self {
            cache: Cache(directory),
            room,
            copies: HashMap::new(),
        }
    }

    /// Selects the files of `tree` that need copies, and gives them those.
    pub fn fetch(&mut self, tree: &mut Tree, mode: CaptureMode, ask: Ask<'_>) -> io::Result<()> {
        restore::select(tree);
        for id in tree.installed.selected.keys().copied().collect::<Vec<_>>() {
            let of = tree.file(id).ok_or(io::ErrorKind::NotFound)?;
            if !self.copies.contains_key(&version(of)) {
                let named = |error| {
                    io::Error::other(format!(
                        "cannot make a private copy of {}: {error}",
                        of.display()
                    ))
                };
                match self.copy(tree, of, ask).map_err(named)? {
                    Some(copy) => drop(self.copies.insert(version(of), Arc::new(copy))),
                    None if mode == CaptureMode::Running => {}
                    None => return Err(named(io::Error::other("the source cannot read it"))),
                }
            }
            let copy = self.copies.get(&version(of)).cloned();
            tree.installed.selected.insert(id, copy);
        }
        Ok(())
    }

    fn copy(
        &mut self,
        tree: &Tree,
        of: &OpenFile,
        ask: Ask<'_>,
    ) -> io::Result<Option<PrivateCopy>> {
        let reply = ask(&encode(&Request::Open(of.id()))?)?;
        let Some(Description { digest, uid, gid }) =
            postcard::from_bytes(&reply).map_err(io::Error::other)?
        else {
            return Ok(None);
        };
        let ((.., size, mtime), digest) = (version(of), Hash::from(digest));
        let mode = of.file.mode.get() & 0o777;
        self.room = self.room.checked_sub(size).ok_or_else(|| {
            io::Error::other("the copies would exceed the destination's `max-memory`")
        })?;

        let (writer, reader) = self.cache.create_private(path_of(&of.path))?;
        if let Some(user) = &tree.guest {
            fchown(&writer, Some(user.uid), user.groups.first().copied())?;
        } else {
            fchown(&writer, Some(uid), Some(gid))?;
        }
        let user = tree.guest.as_ref().map_or(0, |user| user.uid);
        let filler = tree.assume_filler()?;
        if !self.cache.get(user, &digest, &writer)? {
            download(&writer, size, ask)?;
            drop(filler);
            if cache::digest(&writer)? != digest {
                return Err(io::Error::other("it has changed during the transfer"));
            }
            if let Err(error) = self
                .cache
                .insert(user, &digest, &writer)
                .and_then(|()| self.cache.trim(cache::CAPACITY))
            {
                tracing::warn!(%error, "cannot cache a private copy");
            }
        }
        metadata::set_mode(&writer, mode)?;
        metadata::set_times(&writer, None, mtime)?;
        Ok(Some(PrivateCopy(reader)))
    }
}

fn download(mut to: &File, size: u64, ask: Ask<'_>) -> io::Result<()> {
    for offset in (0..size).step_by(CHUNK as usize) {
        let bytes = ask(&encode(&Request::Read(offset))?)?;
        if bytes.len() as u64 != CHUNK.min(size - offset) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        to.write_all(&bytes)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_encoding_is_fixed() {
        assert_eq!(
            encode(&[Request::Open(7), Request::Read(128)]).unwrap(),
            [0, 7, 1, 0x80, 1]
        );
        let reply = Some(Description {
            digest: [9; 32],
            uid: 2,
            gid: 3,
        });
        assert_eq!(
            encode(&reply).unwrap(),
            [&[1][..], &[9; 32], &[2, 3]].concat()
        );
    }
}
