// SPDX-License-Identifier: GPL-2.0
//! Changes the files that [`super::rewind`] has chosen: all of them, or none.

use pmig_checkpoint::format::windows;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::reader::Checkpoint;
use pmig_host::paths::path_of;
use pmig_image::file::OpenFile;
use pmig_image::ranges;
use pmig_sys::metadata;
use std::fs::File;
use std::io;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// One file to put back.
#[derive(Debug)]
pub struct Rewind {
    file: File,
    saved: OpenFile,
    /// The pieces of the saved file to write.
    pieces: Vec<Range<u64>>,
    /// Whether they are appended, and nothing is cut.
    appends: bool,
}

/// What a file had before it was overwritten.
struct Backup<'a> {
    of: &'a Rewind,
    length: u64,
    /// A sparse file with the old bytes at their offsets.
    bytes: Option<File>,
    pieces: Vec<Range<u64>>,
}

/// Reads a piece of a saved file, with zeros for its holes.
pub(super) fn read_saved(
    checkpoint: &Checkpoint,
    of: &OpenFile,
    piece: &Range<u64>,
) -> io::Result<Vec<u8>> {
    let (object, mut bytes) = (Object::file(&of.path), Vec::new());
    for part in ranges::clip(checkpoint.extents(object), piece) {
        bytes.resize((part.start - piece.start) as usize, 0);
        bytes.extend(checkpoint.read(object, &part)?);
    }
    bytes.resize((piece.end - piece.start) as usize, 0);
    Ok(bytes)
}

impl Rewind {
    pub(super) fn overwrite(file: File, saved: &OpenFile, pieces: Vec<Range<u64>>) -> Self {
        Self {
            file,
            saved: saved.clone(),
            pieces,
            appends: false,
        }
    }

    /// `file` has `O_APPEND`.
    pub(super) fn refill(file: File, saved: &OpenFile, missing: Range<u64>) -> Self {
        Self {
            file,
            saved: saved.clone(),
            pieces: windows(&missing).collect(),
            appends: true,
        }
    }

    fn named<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.map_err(|error| {
            io::Error::other(format!("{}: {error}", path_of(&self.saved.path).display()))
        })
    }

    fn write(&self, checkpoint: &Checkpoint, backup: &mut Backup<'_>) -> io::Result<()> {
        // So that the last step is known to be allowed.
        self.file.set_len(backup.length)?;
        for piece in &self.pieces {
            let new = read_saved(checkpoint, &self.saved, piece)?;
            backup.keep(piece.start..piece.end.min(backup.length))?;
            self.file.write_all_at(&new, piece.start)?;
        }
        self.file
            .set_len(self.saved.file.size.get().max(backup.length))?;
        // NFS reports a full disk only now.
        self.file.sync_data()
    }

    fn append(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        for piece in &self.pieces {
            (&self.file).write_all(&read_saved(checkpoint, &self.saved, piece)?)?;
        }
        self.file.sync_data()
    }

    fn cut(&self) -> io::Result<()> {
        let saved = &self.saved.file;
        self.file.set_len(saved.size.get())?;
        let mtime = (saved.mtime_seconds.get(), saved.mtime_nanoseconds.get());
        // Only its owner may.
        let _ = metadata::set_times(&self.file, None, mtime);
        Ok(())
    }
}

impl Backup<'_> {
    fn keep(&mut self, piece: Range<u64>) -> io::Result<()> {
        if piece.is_empty() {
            return Ok(());
        }
        let bytes = match &mut self.bytes {
            Some(own) => own,
            none => {
                let beside = path_of(&self.of.saved.path)
                    .parent()
                    .map(tempfile::tempfile_in);
                none.insert(
                    beside
                        .and_then(Result::ok)
                        .map_or_else(tempfile::tempfile, Ok)?,
                )
            }
        };
        copy(&self.of.file, bytes, &piece)?;
        self.pieces.push(piece);
        Ok(())
    }

    fn roll_back(&self) -> io::Result<()> {
        self.of.file.set_len(self.length)?;
        let mut all = self
            .bytes
            .iter()
            .flat_map(|bytes| self.pieces.iter().map(move |piece| (bytes, piece)));
        all.try_for_each(|(bytes, piece)| copy(bytes, &self.of.file, piece))
    }
}

fn copy(from: &File, to: &File, piece: &Range<u64>) -> io::Result<()> {
    let mut bytes = vec![0; (piece.end - piece.start) as usize];
    from.read_exact_at(&mut bytes, piece.start)?;
    to.write_all_at(&bytes, piece.start)
}

/// Changes the files. What may lack space comes first and is undone after a failure, except for what a log has got back.
pub fn apply(all: &[Rewind], checkpoint: &Checkpoint) -> io::Result<()> {
    let (appended, overwritten): (Vec<_>, Vec<_>) = all.iter().partition(|one| one.appends);
    let mut backups = Vec::new();
    let mut write = || {
        for one in &overwritten {
            let length = one.named(one.file.metadata())?.len();
            let mut backup = Backup {
                of: one,
                length,
                bytes: None,
                pieces: Vec::new(),
            };
            let written = one.write(checkpoint, &mut backup);
            backups.push(backup);
            one.named(written)?;
        }
        appended
            .iter()
            .try_for_each(|one| one.named(one.append(checkpoint)))
    };
    let Err(error) = write() else {
        return overwritten.iter().try_for_each(|one| one.named(one.cut()));
    };
    let failed = backups
        .iter()
        .rev()
        .filter_map(|one| one.of.named(one.roll_back()).err());
    Err(failed.fold(error, |error, other| {
        io::Error::other(format!("{error}; this stays changed: {other}"))
    }))
}
