// SPDX-License-Identifier: GPL-2.0
//! An agent's checkpoint state: records in `checkpoints/` of its state directory, and the page digests against which
//! each job's next incremental checkpoint is taken.

use crate::shared::folder::Folder;
use pmig_checkpoint::baseline::Baseline;
use pmig_image::user::User;
use pmig_proto::MigrationId;
use pmig_sys::gone::UnlessGone;
use pmig_sys::sync::lock;
use serde::Deserialize;
use serde::Serialize;
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::SystemTime;

/// How much the page digests of one user may take. That is enough for 16 GiB of memory.
const MAX_DIGEST_BYTES: usize = 192 << 20;
/// How many restores that never ran are remembered.
const MAX_VOID: usize = 256;

/// A baseline, with the user whose it is.
type KeptBaseline = (Option<u32>, ChainStamp, Baseline);

/// The inode number, size and mtime of each file of a chain.
pub(crate) type ChainStamp = Vec<(u64, u64, SystemTime)>;

/// Says that frozen processes must be killed if this file has got its name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Stop {
    pub(crate) directory: OsString,
    /// That of the directory. Older records lack it.
    pub(crate) mount_point: Option<OsString>,
    pub(crate) name: OsString,
    pub(crate) inode: u64,
    pub(crate) user: Option<User>,
}

/// The state of all checkpoints of an agent.
#[derive(Debug, Default)]
pub(crate) struct Store {
    directory: Option<PathBuf>,
    /// By the PID of each job with periodic checkpoints.
    baselines: Mutex<HashMap<u32, KeptBaseline>>,
    /// Held while claims are pruned.
    pub(crate) claiming: Mutex<()>,
    /// Held while a schedule is read and then changed.
    pub(crate) scheduling: Mutex<()>,
}

impl Store {
    pub(crate) fn new(state: Option<&Path>) -> Self {
        Self {
            directory: state.map(|own| own.join("checkpoints")),
            ..Self::default()
        }
    }

    /// Like [`Self::folder`], but creates nothing, and so works on a full disk. `None` means that there are no such records.
    pub(crate) fn existing(&self, kind: &str) -> io::Result<Option<Folder>> {
        let open = |directory: &PathBuf| Folder::open(&directory.join(kind), None).unless_gone();
        self.directory.as_ref().map_or(Ok(None), open)
    }

    /// Returns the directory for one kind of record.
    pub(crate) fn folder(&self, kind: &str) -> io::Result<Folder> {
        let path = self
            .directory
            .as_ref()
            .ok_or(io::ErrorKind::Unsupported)?
            .join(kind);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        Folder::open(&path, None)
    }

    /// One that the user `uid` has no room for is computed from its chain again.
    pub(crate) fn keep_baseline(
        &self,
        pid: u32,
        uid: Option<u32>,
        stamp: ChainStamp,
        baseline: Baseline,
    ) {
        let mut all = lock(&self.baselines);
        let own = all
            .values()
            .filter(|(other, ..)| *other == uid)
            .map(|(.., own)| own.bytes());
        if uid.is_none() || own.sum::<usize>() + baseline.bytes() <= MAX_DIGEST_BYTES {
            all.insert(pid, (uid, stamp, baseline));
        }
    }

    pub(crate) fn take_baseline(&self, pid: u32) -> Option<(ChainStamp, Baseline)> {
        lock(&self.baselines)
            .remove(&pid)
            .map(|(_, stamp, baseline)| (stamp, baseline))
    }

    /// Notes that the processes of a restore were killed before they ran, so that its claims do not count.
    pub(crate) fn make_void(&self, restore: MigrationId) {
        let noted = self.folder("void").and_then(|folder| {
            folder.act(|path| File::create(path.join(restore.to_string())))?;
            let mut all = folder.list()?;
            all.truncate(all.len().saturating_sub(MAX_VOID));
            all.iter().for_each(|(_, name)| folder.remove(name));
            Ok(())
        });
        if let Err(error) = noted {
            tracing::debug!(%error, "cannot note that processes never ran");
        }
    }

    pub(crate) fn is_void(&self, restore: MigrationId) -> bool {
        self.folder("void")
            .and_then(|folder| folder.act(|path| path.join(restore.to_string()).metadata()))
            .is_ok()
    }

    pub(crate) fn begin_stop(&self, id: MigrationId, stop: &Stop) -> io::Result<()> {
        self.folder("stops")?.write(&id.to_string(), stop, true)
    }

    pub(crate) fn end_stop(&self, id: MigrationId) {
        self.folder("stops")
            .iter()
            .for_each(|folder| folder.remove(&id.to_string()));
    }

    /// Returns where the checkpoint with which frozen processes are to end is, if it has got its name. Fails if that cannot be
    /// told, as when its directory is gone: it may come back.
    fn published(&self, id: MigrationId) -> io::Result<Option<(Folder, OsString)>> {
        let Some(stops) = self.existing("stops")? else {
            return Ok(None);
        };
        let Some(stop): Option<Stop> = stops.read(&id.to_string())? else {
            return Ok(None);
        };
        let named =
            |error| io::Error::other(format!("{}: {error}", Path::new(&stop.directory).display()));
        let folder = Folder::open(stop.directory.as_ref(), stop.user.as_ref()).map_err(named)?;
        match folder.act(|path| path.join(&stop.name).metadata()) {
            Ok(found) if found.ino() == stop.inode => return Ok(Some((folder, stop.name))),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(named(error)),
            _ => {}
        }
        match stop.mount_point {
            Some(own) if folder.mount_point()?.as_ref() != Some(&own) => Err(io::Error::other(
                format!("{} is not mounted", Path::new(&own).display()),
            )),
            _ => Ok(None),
        }
    }

    /// Returns whether that checkpoint is published, and makes its name durable.
    pub(crate) fn has_stopped(&self, id: MigrationId) -> io::Result<bool> {
        self.published(id)?.map_or(Ok(false), |(folder, _)| {
            folder
                .act(|path| File::open(path)?.sync_all())
                .map(|()| true)
        })
    }

    /// Removes it, because the processes go on and a restore elsewhere would double them.
    pub(crate) fn withdraw(&self, id: MigrationId) -> io::Result<()> {
        self.published(id)?.map_or(Ok(()), |(folder, name)| {
            folder.act(|path| std::fs::remove_file(path.join(name)))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn an_empty_mount_point_does_not_prove_that_a_checkpoint_is_unpublished() {
        let top = tempfile::tempdir().unwrap();
        let (store, id) = (
            Store::new(Some(top.path())),
            MigrationId::from_bytes([1; 16]),
        );
        let has_stopped = |directory: &Path, mount_point: &Path| {
            let stop = Stop {
                directory: directory.into(),
                mount_point: Some(mount_point.into()),
                name: "job".into(),
                inode: 7,
                user: None,
            };
            store
                .begin_stop(id, &stop)
                .and_then(|()| store.has_stopped(id))
        };
        assert!(!has_stopped("/proc/self".as_ref(), "/proc".as_ref()).unwrap());
        let error = has_stopped(top.path(), top.path()).unwrap_err();
        assert!(error.to_string().ends_with("is not mounted"), "{error}");
    }

    #[test]
    fn a_record_without_a_mount_point_opens() {
        let old = r#"{"directory":{"Unix":[47]},"name":{"Unix":[97]},"inode":7,"user":null}"#;
        let stop: Stop = serde_json::from_str(old).unwrap();
        assert_eq!((stop.inode, stop.mount_point), (7, None));
    }

    #[test]
    fn a_stop_that_cannot_be_looked_up_is_undecided() {
        let state = tempfile::tempdir().expect("a directory");
        let (store, id) = (Store::new(Some(state.path())), MigrationId::HIDDEN);
        assert_eq!(store.has_stopped(id).ok(), Some(false));
        let stops = state.path().join("checkpoints/stops");
        std::fs::create_dir(state.path().join("checkpoints")).expect("created");
        std::os::unix::fs::symlink("stops", &stops).expect("a loop");
        assert!(store.has_stopped(id).is_err() && store.withdraw(id).is_err());
        assert_eq!(Store::new(None).has_stopped(id).ok(), Some(false));
    }

    #[test]
    fn a_record_of_release_0_3_0_is_read_whole() {
        let stop: Stop = crate::golden::whole("state/checkpoints/stop");
        assert_eq!(stop.directory, "/srv/saved/series");
        assert_eq!(stop.name, "000003.inc.pmig");
        assert_eq!(stop.mount_point, Some("/".into()));
        assert_eq!(stop.user.unwrap().name, "nobody");
    }
}
