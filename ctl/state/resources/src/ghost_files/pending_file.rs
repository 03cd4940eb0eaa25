// SPDX-License-Identifier: GPL-2.0
//! A created file that awaits its data, metadata and seals.

use nix::fcntl::fcntl;
use nix::fcntl::FallocateFlags;
use nix::fcntl::FcntlArg;
use nix::fcntl::OFlag;
use pmig_files::stream::allocate;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::metadata::Attributes;
use pmig_wire::ghost_files::Contents;
use pmig_wire::ghost_files::CONTENTS_OFFERED;
use pmig_wire::PAGE_SIZE;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;

pub(crate) const SEAL_WRITE: u32 = libc::F_SEAL_WRITE as u32;
pub(crate) const SEAL_FUTURE_WRITE: u32 = 0x10;

/// A created file that the agent has open for writing, and the metadata to apply once it is filled.
#[derive(Debug)]
pub struct PendingFile {
    pub file: File,
    /// File size in bytes.
    pub size: u64,
    /// Page size in bytes.
    page: u64,
    what: String,
    attributes: Attributes,
    seals: u32,
    is_copy: bool,
    /// Status flags, if a process gets this very open file. They are set last: `O_APPEND` and `O_DIRECT` would affect filling it.
    pub(crate) status_flags: Option<i32>,
}

impl PendingFile {
    pub(crate) fn new(file: File, tree: &Tree, of: &OpenFile, contents: &Contents) -> Self {
        let (record, xattrs) = (&of.file, tree.attributes_of(of.id()));
        Self {
            file,
            size: record.size.get(),
            page: tree.page_size_of(of.id()),
            what: of.display(),
            attributes: Attributes {
                uid: contents.uid.get(),
                gid: contents.gid.get(),
                mode: record.mode.get(),
                atime: (
                    contents.atime_seconds.get(),
                    contents.atime_nanoseconds.get(),
                ),
                mtime: (record.mtime_seconds.get(), record.mtime_nanoseconds.get()),
                xattrs: xattrs
                    .map(|(name, value)| (name.to_vec(), value.to_vec()))
                    .collect(),
            },
            is_copy: contents.flags.get() & CONTENTS_OFFERED != 0,
            seals: contents.seals.get(),
            status_flags: None,
        }
    }

    pub(crate) fn failed(&self, what: &str) -> impl FnOnce(io::Error) -> VesselError + use<> {
        VesselError::agent(format!("{what} of {}", self.what))
    }

    /// Extends the file to its final size.
    pub(crate) fn extend_to_size(&self) -> Result<(), VesselError> {
        let is_odd = self.page != PAGE_SIZE && !self.size.is_multiple_of(self.page);
        let result = match is_odd {
            // Only `fallocate` can give a hugetlbfs file an unaligned size.
            true => allocate(&self.file, FallocateFlags::empty(), self.size - 1, 1),
            false => self.file.set_len(self.size),
        };
        result.map_err(self.failed("set the size"))
    }

    /// Applies the metadata to the filled file. Returns whether [`PendingFile::seal`] must be called after the file is
    /// mapped; otherwise it is already sealed.
    pub fn apply_metadata(&self) -> Result<bool, VesselError> {
        if let Some(flags) = self.status_flags {
            let result = fcntl(
                &self.file,
                FcntlArg::F_SETFL(OFlag::from_bits_retain(flags)),
            );
            result.map_err(|errno| self.failed("set the flags")(errno.into()))?;
        }
        let applied = self.attributes.apply(&self.file);
        applied.map_err(self.failed("set the owner, mode, times or extended attributes"))?;
        let is_late = seals_late(self.seals);
        if !is_late {
            self.seal()?;
        }
        Ok(is_late)
    }

    /// Flushes a staged copy to storage.
    pub fn sync(&self) -> Result<(), VesselError> {
        if !self.is_copy {
            return Ok(());
        }
        let result = self.file.sync_all();
        result.map_err(self.failed("sync the contents"))
    }

    /// Adds the seals.
    pub(crate) fn seal(&self) -> Result<(), VesselError> {
        if self.seals == 0 {
            return Ok(());
        }
        let result = file::add_seals(self.file.as_fd(), self.seals);
        result.map_err(self.failed("set the seals"))
    }
}

/// Returns whether the seals would prevent recreating existing mappings. `F_SEAL_FUTURE_WRITE` leaves writable mappings
/// in place; with `F_SEAL_WRITE` there are none.
pub(crate) fn seals_late(seals: u32) -> bool {
    seals & SEAL_WRITE == 0 && seals & SEAL_FUTURE_WRITE != 0
}

/// The files that await their contents, and later their seals, by the ID of their first open file.
#[derive(Default)]
pub struct PendingFiles(pub HashMap<u32, PendingFile>);
