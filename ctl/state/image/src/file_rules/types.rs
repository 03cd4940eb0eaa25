// SPDX-License-Identifier: GPL-2.0
//! The image of file rules. These types cross the wire as JSON.

use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

/// The owner and permissions with which a missing file is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

impl From<&Metadata> for Ownership {
    fn from(metadata: &Metadata) -> Self {
        Self {
            uid: metadata.uid(),
            gid: metadata.gid(),
            mode: metadata.mode() & !libc::S_IFMT,
        }
    }
}

/// How the destination treats an open file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// The process appends to the destination's file.
    Log {
        file: Ownership,
        /// Those of its ancestors, from the root down.
        directories: Vec<Ownership>,
    },
    /// A file among the logs whose contents matter to the process, such as MySQL's binlog.
    DataAmongLogs,
    /// Such a file, once it has its fingerprint.
    ContentsAmongLogs(Fingerprint),
    /// A name service cache. The process gets the destination's.
    HostCache,
    /// A file for which equal size and mtime are not enough.
    Contents(Fingerprint),
    /// A directory that has been read to its end, which has another position on each file system.
    Listed,
    /// A directory that has been read in part, and whose entries will have another order. It is refused.
    PartlyListed,
    /// A directory that has been read in part, and whose entries may have the same order on the destination.
    Listing(Listing),
    /// A directory of a network file system, whose positions are valid on all its clients.
    SharedPosition,
    /// A directory of a checkpoint that has only the position, which is valid in the directory with this inode number.
    Cookie(u64),
}

/// What tells whether another host has the contents of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fingerprint {
    pub ctime: (i64, u32),
    /// Whether the file is on a network file system.
    pub is_shared: bool,
    /// The digest of its contents, if it has been read.
    pub digest: Option<[u8; 32]>,
}

/// The hashes of the names in a directory, before and after a position. They may take several records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub read: Vec<u64>,
    pub unread: Vec<u64>,
}

impl Rule {
    /// Divides it into rules that each fit a record.
    pub fn split(&self) -> Vec<Self> {
        const NAMES: usize = 2000;
        let Self::Listing(Listing { read, unread }) = self else {
            return vec![self.clone()];
        };
        let part = |read: &[u64], unread: &[u64]| {
            Self::Listing(Listing {
                read: read.to_vec(),
                unread: unread.to_vec(),
            })
        };
        let read = read.chunks(NAMES).map(|some| part(some, &[]));
        read.chain(unread.chunks(NAMES).map(|some| part(&[], some)))
            .collect()
    }
}

/// Something in `/run` that belongs to a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuntimeFile {
    pub path: Vec<u8>,
    pub ownership: Ownership,
    pub kind: RuntimeKind,
    /// Whether only its owner speaks for it, and other processes have that account too. It then replaces nothing.
    #[serde(default)]
    pub is_contested: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuntimeKind {
    Directory(Claim),
    Symlink(Vec<u8>),
    /// The PID of a process in the tree, and the text after it.
    PidFile(u32, String),
    /// A regular file, which is in the file manifest.
    Offered,
}

/// How much of a directory belongs to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Claim {
    /// Only single entries.
    Entries,
    /// Its account owns it, but may run other services too.
    Account,
    /// All: it is in a `RuntimeDirectory=`.
    Unit,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileRules {
    pub by_file: BTreeMap<u32, Rule>,
    /// Parents come first.
    pub runtime: Vec<RuntimeFile>,
}

impl FileRules {
    /// Adds a result of [`Rule::split`].
    pub fn add(&mut self, id: u32, rule: Rule) {
        match (self.by_file.get_mut(&id), rule) {
            (Some(Rule::Listing(all)), Rule::Listing(more)) => {
                all.read.extend(more.read);
                all.unread.extend(more.unread);
            }
            (_, rule) => drop(self.by_file.insert(id, rule)),
        }
    }
}
