// SPDX-License-Identifier: GPL-2.0
//! Sends copied files as block deltas: the blocks that the destination lacks while the processes run, then those that
//! have changed once they are frozen.

use crate::blocks;
use crate::blocks::BlockRequest;
use crate::blocks::Digests;
use crate::held;
use crate::held::open_again;
use crate::shmem_log;
use crate::shmem_log::ShmemLog;
use crate::stamp::Stamp;
use crate::stream::header;
use pmig_host::paths::path_of;
use pmig_image::error;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_sys::file;
use pmig_sys::kernel::Kernel;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::BLOCK;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::pages::HOLE_MAGIC;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::io::Write;
use std::ops::Range;
use std::os::fd::AsFd;
use std::path::Path;
use zerocopy::IntoBytes;

/// See [`OpenFile::object`].
type Object = (FileKind, u64, u64, bool);

/// What was sent of a file before the freeze.
#[derive(Debug)]
struct SentFile {
    object: Object,
    /// `None` if it may not show a later change, or the file's size differed from the size that was sent.
    stamp: Option<Stamp>,
    /// Of the blocks as the destination has them.
    digests: Digests,
}

/// The state of the file copies of one migration.
#[derive(Debug, Default)]
pub struct Deltas {
    /// By path.
    remembered: HashMap<Vec<u8>, SentFile>,
    /// The trackers of tmpfs files, and the sizes that were sent, by path.
    logs: HashMap<Vec<u8>, (ShmemLog, u64)>,
    /// Why files were not sent before the freeze, by path.
    unsent: HashMap<Vec<u8>, String>,
}

/// A file whose missing blocks are to be sent.
#[derive(Debug)]
pub struct Delta {
    id: u32,
    file: File,
    size: u64,
    /// Its populated ranges, if it is on hugetlbfs, which does not report holes.
    pages: Option<Vec<Range<u64>>>,
    /// The blocks that the destination has; `None` if unknown.
    known: Option<Digests>,
    /// Ranges that have not changed since `known` was computed.
    clean: Vec<Range<u64>>,
}

/// Returns the requested files that were offered. A peer cannot request any others.
fn offered(tree: &Tree, wants: Vec<BlockRequest>) -> Vec<(&OpenFile, BlockRequest)> {
    let is_offered = |id: u32| {
        let contents = tree.contents(id);
        contents.is_some_and(|one| one.flags.get() & CONTENTS_OFFERED != 0)
    };
    let wants = wants.into_iter().filter(|want| is_offered(want.file));
    wants
        .filter_map(|want| Some((tree.file(want.file)?, want)))
        .collect()
}

/// Returns the files whose data may change without a change of their timestamps.
fn untraced(uses: &Uses<'_>, tree: &Tree) -> HashSet<Object> {
    let all = tree.files.iter();
    let untraced = all.filter(|of| of.has(open::HUGE_PAGES) || uses.is_mapped_for_writing(of.id()));
    untraced.map(OpenFile::object).collect()
}

/// Returns the populated ranges of a hugetlbfs file; `None` for other files.
pub fn huge_pages(tree: &Tree, of: &OpenFile) -> Option<Vec<Range<u64>>> {
    let size = of.file.size.get();
    let ranges = tree.huge_file(of.id())?.ranges.iter();
    let inside = ranges.map(|one| one.start.get()..one.end.get().min(size));
    Some(inside.filter(|range| range.start < range.end).collect())
}

impl Deltas {
    /// Sends the blocks that the destination lacks while the processes run. Unreadable files are left for after the freeze.
    /// With `kernel`, only the dirty pages of tmpfs files are read again during the freeze.
    pub fn send_tracked(
        &mut self,
        tree: &Tree,
        wants: Vec<BlockRequest>,
        to: &mut dyn Write,
        mut kernel: Option<&mut dyn Kernel>,
    ) -> io::Result<u64> {
        let (uses, places) = (LazyCell::new(|| tree.uses()), held::places(tree));
        let untraced = untraced(&uses, tree);
        let mut total = 0u64;
        for (of, want) in offered(tree, wants) {
            let file =
                held::link(tree, &uses, &places, of).and_then(|link| open_again(of, &link).ok());
            let Some(file) = file else { continue };
            let stamp = match Stamp::before_reading(&file) {
                Ok(stamp) => stamp.filter(|_| !untraced.contains(&of.object())),
                Err(error) => {
                    self.unsent.insert(of.path.clone(), error.to_string());
                    continue;
                }
            };
            let start =
                |kernel: &mut &mut dyn Kernel| ShmemLog::start(*kernel, (tree, &uses), of, &file);
            if let Some(mut log) = kernel.as_mut().and_then(start) {
                let size = of.file.size.get();
                for window in shmem_log::windows(&blocks::parts(&file, size)?) {
                    log.arm(&file, window);
                }
                self.logs.insert(of.path.clone(), (log, size));
            }
            let delta = Delta {
                clean: Vec::new(),
                id: of.id(),
                file,
                size: of.file.size.get(),
                pages: huge_pages(tree, of),
                known: (!want.has_first_copy).then_some(want.blocks),
            };
            let (bytes, digests) = delta.send(to)?;
            total = total.saturating_add(bytes);
            let remembered = SentFile {
                object: of.object(),
                stamp: stamp.filter(|stamp| stamp.size == of.file.size.get()),
                digests,
            };
            self.remembered.insert(of.path.clone(), remembered);
        }
        Ok(total)
    }

    /// Returns the deltas that remain to be sent once the processes are frozen.
    pub fn rest(
        &mut self,
        tree: &Tree,
        wants: Vec<BlockRequest>,
    ) -> Result<Vec<Delta>, CaptureError> {
        let (uses, places) = (LazyCell::new(|| tree.uses()), held::places(tree));
        let untraced = untraced(&uses, tree);
        let mut deltas = Vec::new();
        for (of, want) in offered(tree, wants) {
            let what = || error::io(format!("read {}", of.display()));
            let Some(link) = held::link(tree, &uses, &places, of) else {
                continue;
            };
            let file = open_again(of, &link)?;
            let status = file::status_of(file.as_fd()).map_err(what())?;
            let remembered = self
                .remembered
                .remove(&of.path)
                .filter(|one| one.object == of.object());
            let mut clean = Vec::new();
            let known = match (want.has_first_copy, remembered) {
                (true, Some(one)) => {
                    let may_have_changed = untraced.contains(&of.object());
                    if one.stamp == Some(Stamp::from(&status)) && !may_have_changed {
                        continue;
                    }
                    if let Some((log, size)) = self
                        .logs
                        .get(&of.path)
                        .filter(|_| shmem_log::is_reliable(tree))
                    {
                        clean = log.clean(&file, *size);
                    }
                    Some(one.digests)
                }
                (true, None) => None,
                (false, _) => Some(want.blocks),
            };
            deltas.push(Delta {
                clean,
                id: of.id(),
                file,
                size: of.file.size.get(),
                pages: huge_pages(tree, of),
                known,
            });
        }
        Ok(deltas)
    }
}

impl Delta {
    /// Sends the blocks that the destination lacks. Returns the number of bytes sent, and the digests of all blocks as it
    /// has them then.
    pub fn send(&self, to: &mut dyn Write) -> io::Result<(u64, Digests)> {
        let mut buffer = vec![0; BLOCK as usize];
        let (mut own, mut total) = (Digests::new(), 0u64);
        let parts = match &self.pages {
            Some(pages) => pages.clone(),
            None => blocks::parts(&self.file, self.size)?,
        };
        let end = self.size.div_ceil(BLOCK);
        let mut next = 0;
        for range in blocks::numbers(&parts) {
            self.send_holes(next..range.start, to)?;
            next = range.end;
            for number in range {
                let span = blocks::span(number, self.size);
                let is_clean =
                    ranges::clip(&self.clean, &span).any(|part| part.end - part.start == BLOCK);
                let known = self.known.as_ref().and_then(|known| known.get(&number));
                if let Some(digest) = known.filter(|_| is_clean) {
                    own.insert(number, *digest);
                    continue;
                }
                // Only `parts` are sent, so what has filled a hole since they were listed must not be in the digest.
                let at = |offset: u64| (offset - span.start) as usize;
                let block = &mut buffer[..at(span.end)];
                block.fill(0);
                let data: Vec<_> = ranges::clip(&parts, &span).collect();
                for part in &data {
                    blocks::read(&self.file, part, &mut block[at(part.start)..])?;
                }
                let digest = blocks::digest(block);
                own.insert(number, digest);
                if known == Some(&digest) {
                    continue;
                }
                total = total.saturating_add(self.send_block(number, &span, &data, block, to)?);
            }
        }
        self.send_holes(next..end, to)?;
        Ok((total, own))
    }

    /// Sends the data of one block, preserving its holes.
    fn send_block(
        &self,
        number: u64,
        span: &Range<u64>,
        data: &[Range<u64>],
        block: &[u8],
        to: &mut dyn Write,
    ) -> io::Result<u64> {
        let is_whole = data.first() == Some(span);
        let is_there = self
            .known
            .as_ref()
            .is_none_or(|known| known.contains_key(&number));
        if !is_whole && is_there {
            self.send_hole(span.clone(), to)?;
        }
        let mut total = 0u64;
        for part in data {
            let at = |offset: u64| usize::try_from(offset - span.start).unwrap_or(0);
            let bytes = block.get(at(part.start)..at(part.end)).unwrap_or_default();
            let length = part.end - part.start;
            to.write_all(header(self.id, part.start, length).as_bytes())?;
            to.write_all(bytes)?;
            total = total.saturating_add(length);
        }
        Ok(total)
    }

    /// Sends hole markers for the blocks in `numbers` that may hold data on the destination.
    fn send_holes(&self, numbers: Range<u64>, to: &mut dyn Write) -> io::Result<()> {
        if numbers.is_empty() {
            return Ok(());
        }
        let Some(known) = &self.known else {
            let start = blocks::span(numbers.start, self.size).start;
            let end = blocks::span(numbers.end - 1, self.size).end;
            return self.send_hole(start..end, to);
        };
        for (number, _) in known.range(numbers) {
            self.send_hole(blocks::span(*number, self.size), to)?;
        }
        Ok(())
    }

    fn send_hole(&self, span: Range<u64>, to: &mut dyn Write) -> io::Result<()> {
        let mut header = header(self.id, span.start, span.end.saturating_sub(span.start));
        header.magic.set(HOLE_MAGIC);
        to.write_all(header.as_bytes())
    }
}

/// Returns a note for each error that has left whole files to be read in the freeze.
pub fn notes(deltas: &Deltas) -> Vec<String> {
    let untracked = deltas
        .logs
        .iter()
        .filter_map(|(path, (log, _))| Some((path, log.failure.get()?.to_string())));
    let mut causes = BTreeMap::<String, BTreeSet<_>>::new();
    let unsent = deltas
        .unsent
        .iter()
        .map(|(path, cause)| (path, cause.clone()));
    for (path, cause) in untracked.chain(unsent) {
        causes.entry(cause).or_default().insert(path_of(path));
    }
    let note = |(cause, paths): (String, BTreeSet<&Path>)| {
        let others = if paths.len() > 1 {
            " and other files"
        } else {
            ""
        };
        Some(format!(
            "the freeze had to read all of {}{others}: {cause}",
            paths.first()?.display()
        ))
    };
    causes.into_iter().filter_map(note).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::pages::ContentHeader;
    use std::os::unix::fs::FileExt;
    use zerocopy::FromBytes;

    fn file(parts: &[(u64, &[u8])], size: u64) -> File {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(size).expect("long");
        for (offset, bytes) in parts {
            file.write_all_at(bytes, *offset).expect("written");
        }
        file
    }

    /// Returns the sent chunks as (is hole, offset, length).
    fn sent(file: &File, size: u64, known: Option<Digests>) -> Vec<(bool, u64, u64)> {
        let mut bytes = Vec::new();
        let delta = Delta {
            id: 1,
            file: file.try_clone().expect("a file"),
            size,
            pages: None,
            clean: Vec::new(),
            known,
        };
        delta.send(&mut bytes).expect("sent");
        let mut rest = bytes.as_slice();
        let mut pieces = Vec::new();
        while let Ok((header, behind)) = ContentHeader::read_from_prefix(rest) {
            let is_hole = header.magic.get() == HOLE_MAGIC;
            let length = header.length.get();
            pieces.push((is_hole, header.offset.get(), length));
            let follows = if is_hole { 0 } else { length as usize };
            rest = &behind[follows..];
        }
        assert!(rest.is_empty());
        pieces
    }

    #[test]
    fn only_what_differs_is_sent() {
        let size = 4 * BLOCK + 100;
        let whole = vec![7u8; size as usize];
        let here = file(&[(0, &whole)], size);
        let there = file(&[(0, &whole), (BLOCK + 5, b"x")], size);
        let known = blocks::digests(&there, size).expect("read");
        assert_eq!(sent(&here, size, Some(known)), [(false, BLOCK, BLOCK)]);
        let known = blocks::digests(&here, size - 50).expect("read");
        assert_eq!(sent(&here, size, Some(known)), [(false, 4 * BLOCK, 100)]);
    }

    #[test]
    fn holes_stay_holes() {
        let size = 64 * BLOCK;
        let here = file(&[(8 * BLOCK, &[1; 100])], size);
        let there = file(&[(0, &vec![2; 3 * BLOCK as usize])], size);
        let nothing = sent(&here, size, Some(Digests::new()));
        assert!(nothing.iter().all(|(is_hole, ..)| !is_hole));
        assert_eq!(nothing[0].1, 8 * BLOCK);
        let known = blocks::digests(&there, size).expect("read");
        let over = sent(&here, size, Some(known));
        let holes: Vec<_> = over.iter().filter(|(is_hole, ..)| *is_hole).collect();
        assert_eq!(holes.len(), 3);
        let unknown = sent(&here, size, None);
        assert_eq!(unknown[0], (true, 0, 8 * BLOCK));
    }

    #[test]
    fn a_failed_tracker_is_named() {
        let mut deltas = Deltas::default();
        for path in ["/dev/shm/b", "/dev/shm/a"] {
            deltas.logs.insert(
                path.into(),
                (ShmemLog::failed(io::Error::other("no memory")), 1),
            );
        }
        assert_eq!(
            notes(&deltas),
            ["the freeze had to read all of /dev/shm/a and other files: no memory"]
        );
    }
}
