// SPDX-License-Identifier: GPL-2.0
//! The source's side of the pre-copy of shmem files.

use crate::precopy::failures::limitation;
use crate::precopy::order::Order;
use pmig_files::blocks;
use pmig_files::held;
use pmig_files::held::open_again;
use pmig_files::shmem_log;
use pmig_files::shmem_log::ShmemLog;
use pmig_image::file::OpenFile;
use pmig_image::ranges;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_resources::ghost_files::capture::travelling;
use pmig_resources::ghost_files::capture::Content;
use pmig_sys::kernel::Kernel;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The pre-copy state of one shmem file.
#[derive(Debug)]
pub struct PrecopyShmem {
    inode: Inode,
    /// Its size at the survey. What it has grown by is sent at the freeze.
    size: u64,
    /// Open during the rounds.
    file: Option<File>,
    log: ShmemLog,
    /// Bytes that were due in this round and are not sent, as they cannot be tracked.
    unsent: u64,
    /// Whether the destination may have some of its data.
    has_sent: bool,
}

impl PrecopyShmem {
    /// Starts tracking the shmem files of the surveyed `tree`.
    pub fn all(tree: &Tree, kernel: &mut dyn Kernel) -> Vec<Self> {
        let (uses, places) = (tree.uses(), held::places(tree));
        let start = |of: &OpenFile| {
            let (inode, size) = (Inode::of(of), of.file.size.get());
            let link =
                held::link(tree, &uses, &places, of).filter(|_| size >= shmem_log::MIN_SIZE)?;
            let (log, file) = match open_again(of, &link) {
                Ok(file) => (
                    ShmemLog::start(kernel, (tree, &uses), of, &file)?,
                    Some(file),
                ),
                Err(error) => (ShmemLog::failed(io::Error::other(error)), None),
            };
            Some(Self {
                inode,
                size,
                file,
                log,
                unsent: 0,
                has_sent: false,
            })
        };
        travelling(tree, &uses)
            .into_iter()
            .filter_map(start)
            .collect()
    }

    /// Returns the windows to send in this round, and about how many bytes that is.
    pub fn advance(&mut self) -> (Vec<u64>, u64) {
        let Some(file) = &self.file else {
            return (Vec::new(), 0);
        };
        let data = self
            .log
            .recorded(blocks::parts(file, self.size))
            .unwrap_or_default();
        let dirty = ranges::subtract(&data, &self.log.clean(file, self.size));
        let untracked = std::mem::replace(&mut self.unsent, ranges::bytes(&dirty));
        (
            shmem_log::windows(&dirty).into_iter().collect(),
            self.unsent.saturating_sub(untracked),
        )
    }

    /// Reads the dirty pages of a window into `bytes`, and returns their order. The caller must send both.
    pub fn take(&mut self, window: u64, bytes: &mut Vec<u8>) -> Option<Order> {
        let file = self.file.as_ref()?;
        let parts: Vec<_> = ranges::clip(&self.log.arm(file, window), &(0..self.size)).collect();
        bytes.resize(ranges::bytes(&parts) as usize, 0);
        let mut rest = bytes.as_mut_slice();
        for part in &parts {
            let (own, next) = rest.split_at_mut((part.end - part.start) as usize);
            if self
                .log
                .recorded(file.read_exact_at(own, part.start))
                .is_none()
            {
                self.forget();
                return None;
            }
            rest = next;
        }
        self.unsent = self.unsent.saturating_sub(bytes.len() as u64);
        self.has_sent = true;
        (!parts.is_empty()).then_some(Order::Shmem(self.inode, parts))
    }

    /// Closes the file after the last round.
    pub fn close(&mut self) {
        self.file = None;
    }

    /// Leaves all data for the freeze.
    pub fn forget(&mut self) {
        self.close();
        self.log.stop();
    }

    /// Removes the clean pages from `contents`, those of the frozen `tree`. Fails if an error has left more of them.
    pub fn exclude(&self, tree: &Tree, contents: &mut [Content]) -> io::Result<()> {
        let is_it =
            |content: &&mut Content| tree.file(content.id()).map(Inode::of) == Some(self.inode);
        let size = if shmem_log::is_reliable(tree) {
            self.size
        } else {
            0
        };
        let mut left = 0;
        for content in contents.iter_mut().filter(is_it) {
            if self.has_sent {
                content.exclude(|file| self.log.clean(file, size));
            }
            left += content.memory();
        }
        let Some(error) = self.log.failure.get().filter(|_| left != 0) else {
            return Ok(());
        };
        Err(match error.kind() {
            io::ErrorKind::UnexpectedEof => limitation("shared memory has shrunk"),
            io::ErrorKind::ResourceBusy => limitation("another migration tracks its shared memory"),
            kind => io::Error::new(kind, format!("cannot track shared memory: {error}")),
        })
    }
}
