// SPDX-License-Identifier: GPL-2.0
//! What is stored about each deputy, proxy and end of homefs on this host: one JSON file in `ties/` of the state directory.

use pmig_host::stored_process::Process;
use pmig_image::ties::TiesImage;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::spec::Origin;
use pmig_resources::homefs::locks::reclaim::ServerFile;
use pmig_resources::ties::deputy::DeputyPlan;
use pmig_resources::ties::notes;
use pmig_sys::atomic_file::Durability;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::fs::File;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Names a record: the migration that made the deputy or the proxy, and this host's role in it.
pub(crate) type Key = (MigrationId, Role);

/// One end of a relay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) migration: MigrationId,
    /// The deputy or the proxy.
    pub(crate) process: Process,
    /// Whether the migration has succeeded. Until then the record is removed if that is aborted. A recalled deputy is no
    /// longer active when its process is about to be thawed.
    pub(crate) is_active: bool,
    /// Whether it is the caller of a restore. Its user may control it, so it is never recalled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_caller: bool,
    /// The kinds of its ties, as in [`pmig_resources::ties::notes::KINDS`].
    pub(crate) ties: Vec<String>,
    pub(crate) end: End,
    /// Set from before a deputy is recalled until it is served again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recall: Option<Recall>,
}

/// A deputy whose task may be a vessel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recall {
    /// The migration that brings its process home, unless that has failed.
    pub(crate) by: Option<MigrationId>,
    /// The inode numbers of the mailboxes that it may have as a deputy.
    pub(crate) mailboxes: [u64; 2],
}

/// What differs between the two ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum End {
    Deputy {
        /// How to make it, until it exists.
        plan: Option<DeputyPlan>,
        /// The highest [`Origin::epoch`] that has connected, and from where.
        epoch: u32,
        peer: String,
    },
    Proxy {
        /// The process that the deputy stands in for.
        root: Process,
        origin: Origin,
        /// The committed migration that takes the relay to another host.
        leaves_by: Option<MigrationId>,
    },
    /// Its [`Record::migration`] is the export's ID.
    FileServer {
        /// The PID that the process had here.
        root: u32,
        started_by: MigrationId,
        /// The host that has last connected.
        peer: String,
        /// Whether it serves a view, and whether `drain --temporary` has made that.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_view: bool,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_temporary: bool,
        /// For a temporary one, the user whose temporary files must outlast his logout.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        held_user: Option<u32>,
        /// The last homecoming with locks, and the files that its thaw unlocks.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reclaimed: Option<(MigrationId, Vec<ServerFile>)>,
    },
    /// Its [`Record::migration`] is random.
    FileClient {
        /// The PID of the process; 0 before the commit.
        root: u32,
        origin: Origin,
        /// Whether root of the home node has sent it away with `drain --temporary`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_recallable: bool,
    },
}

fn path(directory: &Path, (migration, role): Key) -> PathBuf {
    directory.join(format!("{migration}.{role}.json"))
}

impl Stored for Record {
    const MODE: u32 = 0o666;
}

impl Record {
    /// Returns the record of a relay whose migration has not succeeded yet.
    pub(crate) fn pending(
        migration: MigrationId,
        process: Process,
        image: &TiesImage,
        end: End,
    ) -> Self {
        Self {
            migration,
            process,
            is_active: false,
            is_caller: false,
            recall: None,
            ties: notes::kinds(image),
            end,
        }
    }

    pub(crate) fn key(&self) -> Key {
        match self.end {
            End::Deputy { .. } | End::FileServer { .. } => (self.migration, Role::Source),
            End::Proxy { .. } | End::FileClient { .. } => (self.migration, Role::Destination),
        }
    }

    /// Returns the PID by which the user knows the relay.
    pub(crate) fn pid(&self) -> u32 {
        match &self.end {
            End::Deputy { .. } => self.process.pid,
            End::Proxy { root, .. } => root.pid,
            End::FileServer { root, .. } | End::FileClient { root, .. } => *root,
        }
    }

    /// Replaces its file atomically. With `sync` that outlives a crash of the host too.
    pub(crate) fn write(&self, directory: &Path, sync: bool) -> io::Result<()> {
        stored::create_private_directory(directory)?;
        let durability = match sync {
            true => Durability::Full,
            false => Durability::Volatile,
        };
        self.store(&path(directory, self.key()), durability)
    }

    /// Makes what has been written for `key` survive a crash of this host, unless it has been removed.
    pub(crate) fn sync(directory: &Path, key: Key) -> io::Result<()> {
        match File::open(path(directory, key)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            file => file?
                .sync_data()
                .and_then(|()| File::open(directory)?.sync_all()),
        }
    }

    pub(crate) fn remove(directory: &Path, key: Key) -> io::Result<()> {
        fs::remove_file(path(directory, key))
    }

    /// Returns whether there is a file for `key`, even one that cannot be read.
    pub(crate) fn exists(directory: &Path, key: Key) -> io::Result<bool> {
        path(directory, key).try_exists()
    }

    /// Reads all records. A file that cannot be read is passed to `log`, and left as it is.
    pub(crate) fn all(directory: &Path, log: impl Fn(&io::Error) + Copy) -> Vec<Self> {
        let all = Self::load_all(directory, "json").into_iter();
        all.flat_map(|record| record.inspect_err(log)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One record of each kind. These files never change.
    const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ties-1");

    #[test]
    fn the_records_of_schema_1_are_read_whole() {
        let mut all = Record::all(Path::new(GOLDEN), |error| panic!("{error}"));
        all.sort_by_key(|record| (record.process.pid, record.is_active));
        let kinds: Vec<_> = all
            .iter()
            .map(|record| (record.key().1, record.is_active))
            .collect();
        let relays = [(Role::Destination, true), (Role::Source, false)];
        let homefs = [(Role::Source, true), (Role::Destination, true)];
        let recalled = [(Role::Source, true); 2];
        assert_eq!(kinds, [&relays[..], &homefs, &recalled].concat());
        let directory = tempfile::tempdir().expect("a directory");
        for record in &all {
            record.write(directory.path(), true).expect("written");
            let json = |place: &Path| {
                let bytes = fs::read(path(place, record.key())).expect("a file");
                serde_json::from_slice::<serde_json::Value>(&bytes).expect("JSON")
            };
            assert_eq!(json(directory.path()), json(Path::new(GOLDEN)));
        }
    }

    /// Those of both hosts after `drain --temporary`.
    #[test]
    fn the_records_of_release_0_4_0_are_read_whole() {
        let read = |id: &str, role| {
            crate::golden::whole::<Record>(&format!(
                "../golden-0.4.0/state/ties/{}.{role}.json",
                id.repeat(16)
            ))
            .end
        };
        assert!(matches!(
            read("a1", Role::Source),
            End::FileServer {
                is_view: true,
                is_temporary: true,
                ..
            }
        ));
        assert!(matches!(
            read("b2", Role::Destination),
            End::FileClient {
                is_recallable: true,
                ..
            }
        ));
    }

    /// Those of both hosts for a job with served directories, and those of a restore in the foreground.
    #[test]
    fn the_records_of_release_0_3_0_are_read_whole() {
        let entries = fs::read_dir(crate::golden::path("state/ties")).expect("listed");
        let mut kinds = Vec::new();
        for name in entries.map(|entry| entry.expect("an entry").file_name()) {
            let record: Record = crate::golden::whole(&format!("state/ties/{}", name.display()));
            assert_eq!(path(Path::new(""), record.key()), name);
            let kind = match record.end {
                End::Deputy { .. } if record.is_caller => "caller",
                End::Deputy { .. } => "deputy",
                End::Proxy { .. } => "proxy",
                End::FileServer { .. } => "server",
                End::FileClient { .. } => "client",
            };
            kinds.push(kind);
        }
        kinds.sort_unstable();
        assert_eq!(
            kinds,
            ["caller", "client", "deputy", "proxy", "proxy", "server"]
        );
    }
}
