// SPDX-License-Identifier: GPL-2.0
//! The FIFOs that a restore has created, which are unlinked if it fails.

use pmig_files::undo_log::files::Entry;
use pmig_files::undo_log::files::Stamp;
use pmig_files::undo_log::UndoLog;
use pmig_host::error::VesselError;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::file;
use std::ffi::CString;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;

/// The FIFOs that were created. They are unlinked on drop, unless they were handed over.
#[derive(Debug, Default)]
pub(crate) struct CreatedFifos(pub(crate) Vec<Name>);

#[derive(Debug)]
pub(crate) struct Name {
    pub(crate) directory: OwnedFd,
    pub(crate) name: CString,
    pub(crate) inode: (u64, u64),
    pub(crate) path: Vec<u8>,
    pub(crate) user: Option<FileCredentials>,
}

impl CreatedFifos {
    /// Hands the FIFOs over to the undo log, which unlinks them if the migration aborts.
    pub(crate) fn hand_over(&mut self, undo_log: &mut UndoLog) -> Result<(), VesselError> {
        if self.0.is_empty() {
            return Ok(());
        }
        for one in &self.0 {
            let made = credentials::act(one.user.as_ref(), || Stamp::of_path(&one.path))
                .map_err(VesselError::agent("stat a FIFO"))?;
            undo_log.entries.push(Entry {
                temporary: one.path.clone(),
                path: one.path.clone(),
                before: None,
                made,
            });
        }
        undo_log.write()?;
        self.0.clear();
        Ok(())
    }
}

impl Drop for CreatedFifos {
    fn drop(&mut self) {
        for one in self.0.drain(..) {
            let _user = credentials::assume(one.user.as_ref());
            let found = file::status_at(one.directory.as_fd(), &one.name);
            if found.is_ok_and(|status| (status.device, status.inode) == one.inode)
                && let Err(error) = file::unlink_at(one.directory.as_fd(), &one.name)
            {
                tracing::warn!(name = ?one.name, %error, "cannot remove a file that was created");
            }
        }
    }
}
