// SPDX-License-Identifier: GPL-2.0
//! The image of the served directories.

use crate::image::paths::is_below;
use pmig_proto::MigrationId;
use pmig_relay::files::FileUser;
use pmig_relay::files::Place;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::ties::Homefs;
use serde::Deserialize;
use serde::Serialize;

/// The most directories, and the most bytes of an image, which is one record.
pub(super) const MAX_DIRECTORIES: usize = 64;
pub(super) const MAX_BYTES: usize = 32 * 1024;

/// A directory that is served.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedDirectory {
    /// See [`Place::root`].
    pub index: u32,
    /// Its path on all hosts.
    pub path: Vec<u8>,
    /// The mode, UID and GID of each component of the path, for a host that lacks the mount point.
    pub components: Vec<[u32; 3]>,
}

/// What the processes see of their home node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomefsImage {
    /// Names the server. Knowing it is the right to reach the directories.
    pub export: MigrationId,
    /// The address and port of the home node's agent; `None` while that is the source.
    pub home: Option<(String, u16)>,
    /// Whose rights the server has.
    pub user: FileUser,
    /// None is below another.
    pub directories: Vec<ServedDirectory>,
    /// Whether the server may hold locks for them, so that they need it even at home.
    pub has_locked: bool,
}

impl HomefsImage {
    /// Returns the image in the records of a tree.
    pub fn among(records: &[u8]) -> Option<Self> {
        let mut all = Reader::new(records).map_while(Result::ok);
        let own = all.find(|record| record.kind == Kind::Homefs)?;
        postcard::from_bytes(own.parse::<Homefs>().ok()?.1).ok()
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        // Only sequences of unknown length fail to encode.
        postcard::to_stdvec(self).unwrap_or_default()
    }

    /// Returns where a path is, if it is served.
    pub(super) fn place_of(&self, path: &[u8]) -> Option<Place> {
        let top = self
            .directories
            .iter()
            .find(|one| is_below(path, &one.path))?;
        Some(Place {
            root: top.index,
            path: path.get(top.path.len() + 1..).unwrap_or_default().to_vec(),
        })
    }
}

/// The served directories of a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HomefsRecords {
    /// `None` if there are none.
    pub image: Option<HomefsImage>,
    /// On the source: the PID of the client whose mounts the processes have. Never in a record.
    pub client: Option<u32>,
}

impl HomefsRecords {
    /// Returns whether the file at `path` is the home node's.
    pub fn serves(&self, path: &[u8]) -> bool {
        let mut all = self.image.iter().flat_map(|image| &image.directories);
        all.any(|one| is_below(path, &one.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client keeps these bytes for whichever agent runs later, so they never change.
    const GOLDEN: &[u8] =
        b"\x01\x02n1\xec\x3c\x07\x08\x01\x09\x01\x03\x04/job\x01\xed\x83\x01\x07\x08\x01";

    #[test]
    fn an_image_has_the_bytes_of_version_1() {
        let bytes = [&[0; 16], GOLDEN].concat();
        let image = HomefsImage {
            export: MigrationId::HIDDEN,
            home: Some(("n1".to_owned(), 7788)),
            user: FileUser {
                uid: 7,
                gid: 8,
                groups: vec![9],
            },
            directories: vec![ServedDirectory {
                index: 3,
                path: b"/job".to_vec(),
                components: vec![[0o40755, 7, 8]],
            }],
            has_locked: true,
        };
        assert_eq!(image.to_bytes(), bytes);
        assert_eq!(
            image.place_of(b"/job/a/b").map(|place| place.path),
            Some(b"a/b".to_vec())
        );
        assert_eq!(image.place_of(b"/jobs"), None);
    }
}
