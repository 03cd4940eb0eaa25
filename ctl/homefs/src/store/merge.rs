// SPDX-License-Identifier: GPL-2.0
//! Writes back only those bytes of a mapped page that the client has changed.
//!
//! The first write-back [seizes](super::locks) a locked file, but until then a process at home may have stored to the same
//! page. So the server keeps what a client has read of the start of such a file, as the base of a three-way merge.

use crate::store::paths::Inode;
use crate::store::SessionId;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// So much of each file is kept. SQLite's WAL index and LMDB's lock table are smaller when they are opened.
const MAX_BYTES: usize = 256 << 10;

/// Each byte as the client's page cache has got it, if it has.
type Base = Vec<Option<u8>>;

#[derive(Debug, Default)]
pub(super) struct Bases(HashMap<(SessionId, Inode), Base>);

impl Bases {
    /// Notes what a client has read or written.
    pub(super) fn note(&mut self, key: (SessionId, Inode), start: u64, data: &[u8]) {
        let Some(start) = usize::try_from(start)
            .ok()
            .filter(|start| *start < MAX_BYTES)
        else {
            return;
        };
        let (base, end) = (
            self.0.entry(key).or_default(),
            MAX_BYTES.min(start + data.len()),
        );
        base.resize(base.len().max(end), None);
        base[start..end]
            .iter_mut()
            .zip(data)
            .for_each(|(old, new)| *old = Some(*new));
    }

    pub(super) fn truncate(&mut self, key: (SessionId, Inode), size: u64) {
        self.0
            .entry(key)
            .and_modify(|base| base.truncate(size.try_into().unwrap_or(usize::MAX)));
    }

    pub(super) fn retain(&mut self, mut is_kept: impl FnMut(Inode) -> bool) {
        self.0.retain(|(_, inode), _| is_kept(*inode));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn write_back(
        &mut self,
        key: (SessionId, Inode),
        file: &File,
        start: u64,
        data: &[u8],
    ) -> io::Result<()> {
        let base = self
            .0
            .get(&key)
            .and_then(|base| base.get(usize::try_from(start).ok()?..))
            .unwrap_or_default();
        let is_changed = |index: usize| base.get(index) != Some(&Some(data[index]));
        let mut from = 0;
        while let Some(first) = (from..data.len()).find(|index| is_changed(*index)) {
            from = (first..data.len().min(base.len()))
                .find(|index| !is_changed(*index))
                .unwrap_or(data.len());
            file.write_all_at(&data[first..from], start.saturating_add(first as u64))?;
        }
        self.note(key, start, data);
        Ok(())
    }
}
