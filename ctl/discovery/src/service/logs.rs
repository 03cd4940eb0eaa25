// SPDX-License-Identifier: GPL-2.0
//! Finds the logs of a service, including those that it opens for each line.

use crate::host::Host;
use crate::layout::name_of;
use crate::service::Search;
use pmig_host::logs::Log;
use pmig_host::logs::LOGS;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// How many levels of directories are searched for logs that the service's accounts own.
const DEPTH: u32 = 4;
/// The logs of the host itself, without their endings. A service that names one reads it.
#[rustfmt::skip]
const OF_THE_HOST: [&str; 17] = [
    "alternatives", "apt", "audit", "auth", "btmp", "cron", "daemon", "debug", "dpkg", "faillog", "journal", "kern", "lastlog",
    "messages", "syslog", "user", "wtmp",
];

impl Search<'_> {
    /// Returns what it writes, names or owns in `/var/log`. The other rules must have run.
    pub(super) fn logs(&self) -> io::Result<Vec<Log>> {
        let (host, service) = (self.host, self.service);
        let Some(root) = host.resolve(Path::new(LOGS))?.map(|root| root.path) else {
            return Ok(Vec::new());
        };
        let written = service
            .processes
            .iter()
            .flat_map(|process| &process.written);
        let declared = service.setting("LogsDirectory").split_whitespace();
        let mut paths = BTreeSet::from_iter(declared.map(|name| root.join(name)));
        for path in written.clone().chain(&self.mentioned) {
            if path.starts_with(LOGS) || path.starts_with(&root) {
                // A file that it has yet to write needs its directory.
                let is_missing = host.lstat(path)?.is_none();
                paths.extend(
                    path.ancestors()
                        .nth(usize::from(is_missing))
                        .map(Into::into),
                );
            }
        }
        self.owned_logs(&root, DEPTH, &mut paths)?;
        let (mut logs, written) = (describe(host, &root, paths)?, BTreeSet::from_iter(written));
        for log in &mut logs {
            log.is_open = written.contains(&root.join(&log.path));
        }
        Ok(logs)
    }

    fn owned_logs(
        &self,
        directory: &Path,
        depth: u32,
        paths: &mut BTreeSet<PathBuf>,
    ) -> io::Result<()> {
        let children = match self.host.children(directory) {
            // `explain` also runs without privileges.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            children => children?,
        };
        let is_writable = paths.contains(directory) && depth < DEPTH;
        for path in children {
            // Web servers share an account, but not their directories.
            if self.host.is_foreign_mount(&path)? || self.foreign_owner(&path).is_some() {
                continue;
            }
            let Some(status) = self
                .host
                .lstat(&path)?
                .filter(|status| !status.is_symlink())
            else {
                continue;
            };
            let is_own = self.service.owns(&status) || status.mode() & 0o002 != 0;
            // Only a file that it could not create needs to be created for it.
            if is_own && (status.is_dir() || !(is_writable || is_rotated(&path))) {
                paths.insert(path.clone());
            }
            if status.is_dir() && depth > 1 {
                self.owned_logs(&path, depth - 1, paths)?;
            }
        }
        Ok(())
    }
}

/// Returns whether logrotate has given a file its name, as in `access.log.1`, `access.log-20260105` and `access.log.2.gz`.
fn is_rotated(path: &Path) -> bool {
    let ending = name_of(path).rsplit(['.', '-']).next().unwrap_or_default();
    ["gz", "xz", "zst", "bz2"].contains(&ending) || ending.bytes().all(|byte| byte.is_ascii_digit())
}

/// Describes those of `paths` that lead below `root`, with their parents.
fn describe(host: &Host, root: &Path, paths: BTreeSet<PathBuf>) -> io::Result<Vec<Log>> {
    /// The description of a workload has a size limit.
    const MAX_LOGS: usize = 2000;
    let mut logs = BTreeMap::new();
    for path in paths {
        let Some(target) = host.resolve(&path)? else {
            continue;
        };
        let Some(relative) = target.path.strip_prefix(root).ok().and_then(Path::to_str) else {
            continue;
        };
        let stem = relative.split('.').next().unwrap_or_default();
        let top = relative.split('/').next().unwrap_or_default();
        if relative.is_empty() || OF_THE_HOST.contains(&stem) || OF_THE_HOST.contains(&top) {
            continue;
        }
        let relative = Path::new(relative);
        logs.insert(relative.to_owned(), Log::new(relative, &target.metadata)?);
        for parent in relative
            .ancestors()
            .skip(1)
            .filter(|parent| parent.file_name().is_some())
        {
            if !logs.contains_key(parent) {
                let status = host
                    .lstat(&root.join(parent))?
                    .ok_or(io::ErrorKind::NotFound)?;
                let log = Log {
                    is_parent: true,
                    ..Log::new(parent, &status)?
                };
                logs.insert(parent.to_owned(), log);
            }
        }
    }
    let mut logs = Vec::from_iter(logs.into_values());
    logs.sort_by_key(|log| (log.is_file, log.path.iter().count()));
    logs.truncate(MAX_LOGS);
    Ok(logs)
}
