// SPDX-License-Identifier: GPL-2.0
//! What a spare keeps of a twin, in directories that only root can enter.

use crate::file_systems::FileSystems;
use crate::file_systems::Tree;
use crate::file_systems::STATE;
use crate::firewall::Firewall;
use crate::frames::Mac;
use crate::host_ports::HostPorts;
use crate::links::Link;
use crate::paths::remove_all;
use crate::paths::remove_replica;
use crate::paths::Place;
use crate::snapshot::is_in_unit;
use crate::snapshot::Change;
use crate::snapshot::Snapshot;
use pmig_host::paths::path_of;
use pmig_proto::MigrationId;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

/// Each boot writes these, and they are about that boot. The twin's never come back.
#[rustfmt::skip]
const OF_A_BOOT: [&str; 18] = [
    "/boot", "/dev", "/etc/.updated", "/etc/machine-id", "/etc/resolv.conf", "/proc", "/run", "/sys", "/tmp", "/usr/lib/modules",
    "/var/.updated", "/var/lib/lastlog", "/var/lib/wtmpdb", "/var/log/btmp", "/var/log/faillog", "/var/log/lastlog", "/var/log/wtmp",
    "/var/log/wtmp.db",
];
/// So is all in each of these directories, but for the entries that begin with these names.
const PARTLY_OF_A_BOOT: [(&str, &[&str]); 2] = [
    (STATE, &["reboot", "unrestored"]),
    (
        "/var/lib/systemd",
        &["coredump", "deb-systemd-", "linger", "timers"],
    ),
];

const COPIES: &str = "copies-1";

/// What a twin needs to know of its server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// Its host name.
    pub hostname: String,
    /// Its file systems.
    pub file_systems: FileSystems,
    /// Its interfaces.
    pub links: Vec<Link>,
    /// Its ruleset.
    pub firewall: Firewall,
    /// The contents of a resolv.conf(5) that needs none of its plumbing.
    pub resolver: String,
    /// The units that the twin starts before the work, such as a syslog daemon.
    pub plumbing: Vec<String>,
    /// The units of the work, with all timers, paths and sockets.
    pub work: Vec<String>,
    /// The ports that it keeps.
    pub ports: HostPorts,
}

/// Who owns the work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The server. The twin's files may be incomplete, and it runs none of the work.
    Copy,
    /// The twin, which has not run any of it unless [`Twin::has_run`].
    Owner,
    /// The server again, which has all that the twin has changed.
    Returned,
    /// The server, since none of the work has run in the twin, and none ever will.
    Declined,
    /// The server, whose administrator has taken the twin for lost. It may have data that the server lacks.
    Abandoned,
}

/// The record of a twin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Identifies one way out and back.
    pub trip: MigrationId,
    /// How far that is.
    pub stage: Stage,
    /// The address of the server's agent.
    pub home: String,
    /// The server.
    pub server: Server,
}

impl Stored for Record {}

/// The twin of one node, which need not exist.
#[derive(Clone, Debug)]
pub struct Twin {
    /// The name of that node.
    pub name: String,
    state: PathBuf,
    /// The parent of the [shared directory](crate::inside), and of the mount of its network namespace.
    pub(crate) runtime: PathBuf,
}

/// Returns the twin's Ethernet address on the link that has the server's `mac`. It is the same on every trip, and local (IEEE 802c).
pub fn mac_beside(mac: Mac) -> Mac {
    let [a, b, c, d] = crc32c::crc32c(&mac).to_be_bytes();
    [0x06, mac[5], a, b, c, d]
}

/// Returns whether the way back leaves out the server's `path`.
fn stays_in_twin(path: &Path) -> bool {
    let text = path.as_os_str().as_encoded_bytes();
    let is_partly = |(parent, kept): &(&str, &[&str])| {
        let entry = text
            .strip_prefix(parent.as_bytes())
            .and_then(|rest| rest.strip_prefix(b"/"));
        entry.is_some_and(|entry| !kept.iter().any(|start| entry.starts_with(start.as_bytes())))
    };
    // The journal files come back once they are archived, under names that the server lacks.
    let is_active_journal = text.starts_with(b"/var/log/journal/")
        && text.ends_with(b".journal")
        && !text.contains(&b'@');
    OF_A_BOOT.iter().any(|other| other.as_bytes() == text)
        || PARTLY_OF_A_BOOT.iter().any(is_partly)
        || is_active_journal
}

/// Returns [`stays_in_twin`] for the relative paths of `tree`.
fn is_ignored(tree: &Tree) -> impl Fn(&[u8]) -> bool {
    |path| stays_in_twin(&tree.point.join(path_of(path)))
}

impl Twin {
    /// Refers to that of the node `name`.
    pub fn of(name: &str) -> io::Result<Self> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
        if !name.bytes().all(is_plain)
            || !name.starts_with(|first: char| first.is_ascii_alphanumeric())
        {
            return Err(io::Error::other(format!(
                "{name:?} cannot name a twin: it must be a host name"
            )));
        }
        Ok(Self::at(
            name,
            &Path::new(STATE).join("twins"),
            "/run/pmig/twins".as_ref(),
        ))
    }

    pub(crate) fn at(name: &str, state: &Path, runtime: &Path) -> Self {
        Self {
            name: name.into(),
            state: state.join(name),
            runtime: runtime.join(name),
        }
    }

    /// Lists those that have files on this host.
    pub fn all() -> io::Result<Vec<Self>> {
        let entries = stored::entries(&Path::new(STATE).join("twins"))?;
        let names = entries.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names.filter_map(|name| Self::of(name).ok()).collect())
    }

    /// Returns the directory that has all its files.
    pub fn directory(&self) -> &Path {
        &self.state
    }

    /// Returns the path of an entry of the shared directory, as the spare sees it.
    pub fn shared(&self, name: &str) -> PathBuf {
        self.runtime.join("shared").join(name)
    }

    /// Reads its record.
    pub fn record(&self) -> io::Result<Option<Record>> {
        Record::load(&self.state.join("twin.json"))
    }

    /// Like [`Self::record`], for a twin that owns the work or may yet get it.
    pub(crate) fn bootable(&self) -> io::Result<Record> {
        let may_boot = |record: &Record| matches!(record.stage, Stage::Copy | Stage::Owner);
        let record = self.record()?.filter(may_boot);
        record.ok_or_else(|| {
            io::Error::other(format!("the work of {} is not on this host", self.name))
        })
    }

    /// Replaces its record durably.
    pub fn write(&self, record: &Record) -> io::Result<()> {
        stored::create_durable_directory(&self.state)?;
        record.store(&self.state.join("twin.json"), Durability::Full)
    }

    /// Returns whether any of the work may have run in it.
    pub fn has_run(&self) -> io::Result<bool> {
        self.state.join("has-run").try_exists()
    }

    pub(crate) fn note_run(&self) -> io::Result<()> {
        atomic_file::replace(&self.state.join("has-run"), &[], 0o600, Durability::Full).map(drop)
    }

    /// Returns the directory of a tree. Its name depends only on the mount point, so a twin that was kept is reused.
    pub fn root_of(&self, tree: &Tree) -> PathBuf {
        let point = tree.point.as_os_str().as_encoded_bytes();
        let name = String::from_iter(point.iter().map(
            |&byte| match byte.is_ascii_alphanumeric() {
                true => char::from(byte).to_string(),
                false => format!("_{byte:02x}"),
            },
        ));
        self.state.join("trees").join(name)
    }

    /// Returns the path on the spare of the twin's `path`, which must have no symlink that a user could replace.
    pub fn locate(&self, all: &FileSystems, path: &Path) -> PathBuf {
        let holders = all
            .mounts
            .iter()
            .filter(|mount| path.starts_with(&mount.point));
        let (root, point) = match holders.max_by_key(|mount| mount.point.as_os_str().len()) {
            Some(mount) => (
                self.root_of(&all.trees[mount.tree]).join(&mount.part),
                &*mount.point,
            ),
            None => (self.root_of(&all.trees[0]), Path::new("/")),
        };
        root.join(path.strip_prefix(point).unwrap_or(path))
    }

    /// Begins a copy, and returns a directory for each tree. They keep of an earlier one only what the replication will correct.
    pub fn begin(&self, record: &Record) -> io::Result<Vec<OwnedFd>> {
        self.write(record)?;
        stored::remove(&self.state.join("has-run"))?;
        let trees = &record.server.file_systems.trees;
        let roots = Vec::from_iter(trees.iter().map(|tree| self.root_of(tree)));
        for stale in stored::entries(&self.state.join("trees"))? {
            if !roots.contains(&stale) {
                remove_replica(&stale)?;
            }
        }
        let open = |(tree, root): (&Tree, &PathBuf)| {
            stored::create_durable_directory(root)?;
            let root = File::open(root)?;
            for path in &tree.excluded {
                let place = Place::find(&root, path.as_os_str().as_encoded_bytes())?;
                place.iter().try_for_each(|place| remove_all(&place.path))?;
            }
            Ok(root.into())
        };
        trees.iter().zip(&roots).map(open).collect()
    }

    /// Lists what the way back may need of `tree`, below its `part`.
    pub fn snapshot(&self, tree: &Tree, part: &[u8]) -> io::Result<Snapshot> {
        Snapshot::take(&self.root_of(tree), part, &is_ignored(tree))
    }

    /// Records its files as those of the departure. What the replication leaves out is not the server's, but of the twin's boot.
    pub fn record_base(&self, all: &FileSystems) -> io::Result<()> {
        let take = |tree: &Tree| {
            let excluded = tree
                .excluded
                .iter()
                .map(|path| path.as_os_str().as_encoded_bytes());
            let (excluded, is_ignored) = (BTreeSet::from_iter(excluded), is_ignored(tree));
            let is_skipped = |path: &[u8]| is_ignored(path) || excluded.contains(path);
            Snapshot::take(&self.root_of(tree), b"", &is_skipped)
        };
        let all: io::Result<Vec<_>> = all.writable().map(take).collect();
        stored::remove(&self.state.join(COPIES))?;
        let bytes = postcard::to_vec(&all?).map_err(io::Error::other)?;
        atomic_file::replace(&self.state.join("base-1"), &bytes, 0o600, Durability::Full).map(drop)
    }

    /// Returns whether [`Self::record_base`] has ended within the last `interval`.
    pub fn has_recent_base(&self, interval: Duration) -> io::Result<bool> {
        let base = fs::metadata(self.state.join("base-1")).unless_gone()?;
        let time = base.map(|base| base.modified()).transpose()?;
        Ok(time.is_some_and(|time| time.elapsed().is_ok_and(|age| age < interval)))
    }

    /// Reads what [`Self::record_base`] has written.
    pub fn base(&self) -> io::Result<Vec<Snapshot>> {
        postcard::from_bytes(&fs::read(self.state.join("base-1"))?).map_err(io::Error::other)
    }

    /// Returns for each of so many writable `trees` the files that [`Self::detach`] may have replaced.
    pub(crate) fn copies(&self, trees: usize) -> io::Result<Vec<BTreeSet<Vec<u8>>>> {
        match fs::read(self.state.join(COPIES)).unless_gone()? {
            Some(bytes) => postcard::from_bytes(&bytes).map_err(io::Error::other),
            None => Ok(vec![BTreeSet::new(); trees]),
        }
    }

    pub(crate) fn record_copies(&self, copies: &[BTreeSet<Vec<u8>>]) -> io::Result<()> {
        let bytes = postcard::to_vec(copies).map_err(io::Error::other)?;
        atomic_file::replace(&self.state.join(COPIES), &bytes, 0o600, Durability::Full).map(drop)
    }

    /// Returns the changes of each writable tree since `base`, and all that is in its `units`.
    pub fn changes(
        &self,
        all: &FileSystems,
        base: &[Snapshot],
        units: &[BTreeSet<Vec<u8>>],
    ) -> io::Result<Vec<Vec<Change>>> {
        let mut found = Vec::new();
        for ((tree, base), copies) in all.writable().zip(base).zip(self.copies(base.len())?) {
            let units = units.get(found.len()).cloned().unwrap_or_default();
            let mut changes = base.changes(&self.root_of(tree), &is_ignored(tree), &units)?;
            changes.retain(|change| {
                change.now != change.base
                    || !copies.contains(&change.path)
                    || is_in_unit(&change.path, &units)
            });
            found.push(changes);
        }
        Ok(found)
    }

    /// Deletes it. It must not run.
    pub fn remove(&self) -> io::Result<()> {
        remove_replica(&self.state)?;
        // The directory of all twins, if this was the last.
        self.state.parent().map(fs::remove_dir);
        Ok(())
    }
}
