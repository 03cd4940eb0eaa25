// SPDX-License-Identifier: GPL-2.0
//! Bounds the credentials that a client claims for its tasks by those that the job could have had on this host.

use crate::credentials::Credentials;
use pmig_relay::files::FileUser;
use pmig_relay::files::JobRights;
use pmig_sys::credentials::NET_BIND_SERVICE;
use pmig_sys::credentials::SETGID;
use pmig_sys::credentials::SETUID;
use std::collections::BTreeSet;

#[derive(Clone, Debug)]
pub(super) struct Rights {
    /// That of the first process.
    pub(super) user: FileUser,
    pub(super) job: JobRights,
}

/// `newgrp` makes any of them the primary one.
fn gids(user: &FileUser) -> BTreeSet<u32> {
    user.groups.iter().copied().chain([user.gid]).collect()
}

impl Rights {
    /// Those of a job of which only the user is known.
    pub(super) fn new(user: FileUser) -> Self {
        let job = JobRights {
            users: vec![user.clone()],
            capabilities: Credentials::from(user.clone()).capabilities,
        };
        Self { user, job }
    }

    /// Returns the credentials for requests that name none, and for the listeners.
    pub(super) fn usual(&self) -> Credentials {
        let mut usual = Credentials::from(self.user.clone());
        usual.capabilities = (usual.capabilities | NET_BIND_SERVICE) & self.job.capabilities;
        usual
    }

    /// Returns whether tasks can differ in their rights.
    pub(super) fn can_differ(&self) -> bool {
        self.job.capabilities & !NET_BIND_SERVICE != 0
            || self.job.users.iter().any(|user| *user != self.user)
    }

    /// Returns whether no task can pass a directory by the cached entries of another. Only the client of root's job has its
    /// kernel check permissions.
    pub(super) fn can_share_entries(&self) -> bool {
        self.user.uid == 0 || !self.can_differ()
    }

    /// Returns what a task gets. Beyond the job's rights, as in a setuid program of the other host, it keeps those of its user.
    pub(super) fn bound(&self, claimed: Credentials) -> Credentials {
        let (asked, users) = (claimed.user, &self.job.users);
        let has = |capability| self.job.capabilities & capability != 0;
        let is_allowed = users.iter().any(|user| {
            (has(SETUID) || user.uid == asked.uid) && (has(SETGID) || gids(user) == gids(&asked))
        });
        let nearest = users
            .iter()
            .find(|user| user.uid == asked.uid)
            .unwrap_or(&self.user);
        Credentials {
            user: if is_allowed { asked } else { nearest.clone() },
            capabilities: claimed.capabilities & self.job.capabilities,
        }
    }
}
