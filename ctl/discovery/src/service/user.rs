// SPDX-License-Identifier: GPL-2.0
//! The rules for a service of a user's manager. Its user writes its unit, and may name any path in it.

use crate::claim::Sign;
use crate::layout::classify;
use crate::layout::Class;
use crate::service::Search;
use crate::service::Service;
use crate::service::HOME;
use pmig_host::logs::Log;
use pmig_host::logs::LOGS;
use pmig_host::unit_name;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The directories in a home that hold the files of many programs. The home itself is the default working directory.
#[rustfmt::skip]
const PARENTS: [&str; 15] = [
    "", "bin", ".cache", ".config", ".config/systemd", ".config/systemd/user", ".gnupg", ".local", ".local/bin", ".local/lib",
    ".local/share", ".local/share/systemd/user", ".local/state", ".local/state/log", ".ssh",
];
/// What precedes the name of a program in the names of its directories.
const PREFIXES: [&str; 5] = [".", ".cache/", ".config/", ".local/share/", ".local/state/"];

impl Service<'_> {
    /// Returns the home of its manager, if that is a user's.
    pub(super) fn home(&self) -> Option<&Path> {
        self.properties.get(HOME).map(Path::new)
    }

    /// Like [`classify`], with the layout of that home.
    pub(super) fn classify(&self, path: &Path) -> Class {
        let inner = self.home().and_then(|home| path.strip_prefix(home).ok());
        match inner.is_some_and(|inner| PARENTS.map(Path::new).contains(&inner)) {
            true => Class::Parent,
            false => classify(path),
        }
    }
}

impl Search<'_> {
    /// Claims the directories that are named for it, in place of those of its packages, which are the system's.
    pub(super) fn user_directories(&mut self) -> io::Result<()> {
        let service = self.service;
        let Some(home) = service.home() else {
            return Ok(());
        };
        self.claims.clear();
        for prefix in PREFIXES {
            let path = home.join(format!("{prefix}{}", service.prefix()));
            let claimed = self.claim(&path, Sign::Named, "it has the name of its unit")?;
            if let Some(target) = claimed.filter(|_| prefix == ".config/") {
                self.scan(&target.path)?;
            }
        }
        Ok(())
    }

    /// Leaves it to the administrator whether root moves or replaces anything that the user does not own.
    pub(super) fn confine_to_user(&mut self, logs: &mut Vec<Log>) -> io::Result<()> {
        let (host, Some(uid)) = (self.host, unit_name::split(self.service.unit).0) else {
            return Ok(());
        };
        let is_his = |path: &Path| {
            io::Result::Ok(host.lstat(path)?.is_some_and(|status| status.uid() == uid))
        };
        for item in self.claims.iter_mut().map(|claim| &mut claim.item) {
            if !host.is_foreign_mount(&item.path)? && !is_his(&item.path)? {
                item.doubt = Some("the service's user does not own it".into());
            }
        }
        let mut owned = Vec::new();
        for log in logs.iter() {
            owned.extend(is_his(&Path::new(LOGS).join(&log.path))?.then(|| log.path.clone()));
        }
        logs.retain(|log| owned.iter().any(|path| path.starts_with(&log.path)));
        Ok(())
    }
}
