// SPDX-License-Identifier: GPL-2.0
//! Streams the files of a log of any size, ahead of the image. No chunk spans two files, and an empty one follows the last.
//!
//! A replica would not do: the destination's dockerd appends to the log before the last round.

use crate::container::log;
use crate::container::transfer::Stream;
use crate::container::transfer::CHUNK;
use nix::sys::statvfs::statvfs;
use serde_json::Value;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::path::PathBuf;

/// The suffix and the size of each file, in the order of the stream.
pub(crate) type Listing = Vec<(String, u64)>;

/// The files on the source. They are open, because dockerd may rotate them.
#[derive(Debug, Default)]
pub(crate) struct LogSender {
    pub(crate) listing: Listing,
    unsent: Vec<(File, Range<u64>)>,
}

impl LogSender {
    pub(crate) fn add(&mut self, suffix: String, file: File, size: u64) {
        self.listing.push((suffix, size));
        self.unsent.push((file, 0..size));
    }

    /// Returns the next bytes; none at their end.
    pub(crate) fn read(&mut self) -> io::Result<Vec<u8>> {
        let Some((file, range)) = self
            .unsent
            .iter_mut()
            .find(|(_, range)| range.start < range.end)
        else {
            return Ok(Vec::new());
        };
        let mut bytes = vec![0; CHUNK.min(range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start)?;
        range.start += bytes.len() as u64;
        Ok(bytes)
    }
}

/// The directory in which the files await their container. It is removed on drop.
#[derive(Debug)]
pub(crate) struct StagedLog(PathBuf);

impl StagedLog {
    pub(crate) fn receive(
        directory: PathBuf,
        listing: &Listing,
        stream: Stream<'_>,
    ) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)?;
        let staged = Self(directory);
        let space = statvfs(staged.0.as_path())?;
        let total = listing
            .iter()
            .map(|(_, size)| *size)
            .fold(0, u64::saturating_add);
        if total > space.blocks_free().saturating_mul(space.fragment_size()) {
            return Err(io::Error::other(format!(
                "Docker's data root has no room for the container's log of {total} bytes"
            )));
        }
        let damaged = || io::Error::other("the log of the container has not the announced size");
        for (index, (_, size)) in listing.iter().enumerate() {
            let (mut file, mut missing) = (File::create(staged.0.join(index.to_string()))?, *size);
            while missing != 0 {
                let bytes = stream()?;
                if !(1..=missing).contains(&(bytes.len() as u64)) {
                    return Err(damaged());
                }
                missing -= bytes.len() as u64;
                file.write_all(&bytes)?;
            }
            file.sync_all()?;
        }
        stream()?.is_empty().then_some(staged).ok_or_else(damaged)
    }
}

impl Drop for StagedLog {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, path = ?self.0, "cannot remove a staged log");
        }
    }
}

/// Gives a `container` that has not been started the log that is staged in `directory`. That stays, for another attempt.
pub(crate) fn place(
    directory: &Path,
    listing: &Listing,
    container: &Value,
    root: &Path,
) -> io::Result<()> {
    for (index, (suffix, _)) in listing.iter().enumerate() {
        let (from, to) = (
            directory.join(index.to_string()),
            log::new_path(container, root, suffix)?,
        );
        // `containers` may be a file system of its own.
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).map(drop))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_arrives_whole_up_to_its_unfinished_entry() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let (root, directory) = (top.path(), top.path().join("tmp/staged"));
        let [old, new] = ["old", "new"].map(|id| serde_json::json!({ "Id": id, "HostConfig": { "LogConfig": { "Type": "json-file" } } }));
        let rotated = b"rotated".repeat(CHUNK as usize / 5);
        let files = |current: &str| {
            vec![
                (String::new(), current.as_bytes().to_vec()),
                (".1".to_owned(), rotated.clone()),
            ]
        };
        log::write(&old, root, &files("whole\nbegun"))?;
        let (mut sender, _) = log::open(&old, root)?;
        let listing = sender.listing.clone();
        let staged = StagedLog::receive(directory.clone(), &listing, &mut || sender.read())?;
        place(&directory, &listing, &new, root)?;
        drop(staged);
        assert_eq!(
            log::read(&new, root, log::MAX_BYTES)?.files,
            files("whole\n")
        );
        assert_eq!(fs::read(log::new_path(&new, root, "")?)?, b"whole\n");
        let error = StagedLog::receive(directory.clone(), &listing, &mut || sender.read())
            .map(drop)
            .expect_err("refused");
        assert!(error.to_string().contains("the announced size"), "{error}");
        assert!(!directory.exists());
        Ok(())
    }
}
