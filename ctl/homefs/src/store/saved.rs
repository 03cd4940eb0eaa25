// SPDX-License-Identifier: GPL-2.0
//! The open files, locks and waiting requests of a [suspended](crate::server::suspend) server.

use crate::credentials;
use crate::paths;
use crate::protocol::Handle;
use crate::protocol::Lock;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::SessionId;
use crate::protocol::OPEN_FOR_EXEC;
use crate::store::OpenFile;
use crate::store::Store;
use crate::trail::Renewed;
use crate::trail::Trail;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use serde::Deserialize;
use serde::Serialize;
use std::fs::File;
use std::io;

#[derive(Debug, Serialize, Deserialize)]
struct SavedFile {
    key: (SessionId, Handle),
    trail: Option<Trail>,
    flags: i32,
    locks: Vec<Lock>,
    /// Whether a mapping of it was written under those.
    is_mapped: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedStore {
    files: Vec<SavedFile>,
    waiting: Vec<(SessionId, u64, Request)>,
}

impl Store {
    pub(crate) fn save(&self, root: &File) -> io::Result<SavedStore> {
        let mut files = Vec::new();
        for (
            key,
            OpenFile {
                file,
                inode,
                program,
                ..
            },
        ) in &self.files
        {
            files.push(SavedFile {
                key: *key,
                trail: Trail::of(root, file)?,
                flags: fcntl(file, FcntlArg::F_GETFL)?
                    | program.as_ref().map_or(0, |_| OPEN_FOR_EXEC),
                locks: self.locks.requests_for(*key)?,
                is_mapped: self.locks.is_mapped(*inode),
            });
        }
        files.extend(self.lost.iter().map(|key| SavedFile {
            key: *key,
            trail: None,
            flags: 0,
            locks: Vec::new(),
            is_mapped: false,
        }));
        let waiting = self.waiting.clone();
        Ok(SavedStore { files, waiting })
    }

    /// A file that is gone, a program that is being written, or a file whose lock another process has taken, is [lost](Self::lost).
    pub(crate) fn resume(root: &File, renewed: &Renewed, saved: SavedStore) -> io::Result<Self> {
        let (mut store, mut mapped) = (Self::with_workers(), Vec::new());
        for one in saved.files {
            let found = one
                .trail
                .map(|trail| trail.follow(root, renewed))
                .transpose()?;
            let Some((found, true)) = found.flatten() else {
                store.lost.insert(one.key);
                continue;
            };
            // An open file may be used whatever its mode has become. `F_GETFL` also shows how it was created.
            let open = || paths::reopen(&found, one.flags & !libc::O_TMPFILE);
            let file = open().or_else(|_| credentials::as_root(open))?;
            let mut is_whole = true;
            for lock in &one.locks {
                is_whole &= match store.locks.apply(one.key.0, &file, lock) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
                    outcome => outcome? == Some(Outcome::Done),
                };
            }
            if is_whole {
                store.insert(one.key.0, one.key.1, file)?;
            }
            if is_whole && one.flags & OPEN_FOR_EXEC != 0 {
                is_whole = match store.protect(one.key.0, one.key.1) {
                    Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => false,
                    protected => protected.map(|()| true)?,
                };
            }
            if is_whole {
                mapped.extend(one.is_mapped.then_some(one.key));
            } else {
                store.close(one.key.0, one.key.1);
                store.lost.insert(one.key);
            }
        }
        for (session, handle) in mapped {
            store.note_write_back(session, handle)?;
        }
        store.waiting = saved.waiting;
        Ok(store)
    }

    /// Returns how many open files of a session have not outlived a reboot.
    pub(crate) fn lost_by(&self, session: SessionId) -> usize {
        self.lost.iter().filter(|(own, _)| *own == session).count()
    }

    /// Returns the handles of a session, each with its file.
    pub(crate) fn files_of(&self, session: SessionId) -> impl Iterator<Item = (Handle, &File)> {
        let own = self
            .files
            .iter()
            .filter(move |((own, _), _)| *own == session);
        own.map(|((_, handle), own)| (*handle, &own.file))
    }
}
