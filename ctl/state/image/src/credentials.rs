// SPDX-License-Identifier: GPL-2.0
//! The credentials with which the agent inspects and changes the files of a tree.

use crate::error;
use crate::error::CaptureError;
use crate::tree::Tree;
use crate::user::User;
use pmig_sys::credentials::CredentialsGuard;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::credentials::Privileges;
use std::io;

impl Tree {
    /// Returns the credentials of root in its user namespace, if that has no ID for the host's root. The host's cannot
    /// create a file on that namespace's file systems or on an idmapped mount (`fsuidgid_has_mapping()`).
    pub fn shifted_root(&self) -> Option<FileCredentials> {
        let (uid, gid) = self
            .user_namespace
            .as_ref()?
            .root()
            .filter(|(uid, _)| *uid != 0)?;
        Some(FileCredentials {
            uid,
            gid,
            ..FileCredentials::default()
        })
    }

    /// Returns the credentials of root in a rootless container. Its user chooses where its paths lead, so nothing there is
    /// opened or changed with more.
    pub fn rootless_credentials(&self) -> Option<FileCredentials> {
        self.container_user()?;
        let first = self
            .first()
            .and_then(|image| image.threads.first()?.credentials.as_ref());
        let ranges = self.user_namespace.as_ref().map(|own| own.ranges());
        // A sandbox maps only its user. Invalid IDs cannot be assumed.
        let only = || {
            ranges
                .as_ref()
                .and_then(|own| Some((own.users.first()?.0, own.groups.first()?.0)))
        };
        let (uid, gid) = self
            .shifted_root()
            .map(|root| (root.uid, root.gid))
            .or_else(only)
            .unwrap_or((u32::MAX, u32::MAX));
        Some(FileCredentials {
            uid,
            gid,
            groups: first.map(|own| own.groups.clone()).unwrap_or_default(),
            privileges: Privileges::None,
            ranges,
        })
    }

    /// Runs file operations with those, if it is a rootless container.
    pub fn confined<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        pmig_sys::credentials::within(self.rootless_credentials().as_ref(), work)
    }

    /// Returns [`Self::shifted_root`], or else the credentials of the first process that is not root's, with root's privileges.
    pub fn file_credentials(&self) -> Option<FileCredentials> {
        if self.user_namespace.is_some() {
            let rootless = self.rootless_credentials().map(|own| FileCredentials {
                ranges: None,
                ..own.with(Privileges::All)
            });
            return rootless.or_else(|| self.shifted_root());
        }
        let all = self.processes.iter();
        let mut all = all.filter_map(|image| image.threads.first()?.credentials.as_ref());
        let own = all.find(|own| own.credentials.fsuid.get() != 0)?;
        Some(FileCredentials {
            uid: own.credentials.fsuid.get(),
            gid: own.credentials.fsgid.get(),
            groups: own.groups.clone(),
            ..FileCredentials::default()
        })
    }

    /// Has the calling thread inspect files with those.
    pub fn assume_user(&self) -> io::Result<CredentialsGuard> {
        pmig_sys::credentials::assume(self.file_credentials().as_ref())
    }

    /// Returns the credentials with which files are changed: for an unprivileged user only his own.
    pub fn writer_credentials(&self) -> Option<FileCredentials> {
        let guest = self.guest.as_ref().map(User::file_credentials);
        self.rootless_credentials()
            .or(guest)
            .or_else(|| self.file_credentials())
    }

    /// Has the calling thread fill files, within the disk quota of an unprivileged user.
    pub fn assume_filler(&self) -> io::Result<CredentialsGuard> {
        let guest = self.guest.as_ref().map(User::file_credentials);
        let guest = self
            .rootless_credentials()
            .or(guest)
            .map(|own| own.with(Privileges::WithinQuota));
        pmig_sys::credentials::assume(guest.or_else(|| self.file_credentials()).as_ref())
    }
}

/// Runs file operations in the agent, with [`Tree::writer_credentials`].
pub fn act<T>(tree: &Tree, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    pmig_sys::credentials::act(tree.writer_credentials().as_ref(), work)
}

pub fn assume_user(tree: &Tree) -> Result<CredentialsGuard, CaptureError> {
    tree.assume_user()
        .map_err(error::io("assume the credentials of the processes"))
}
