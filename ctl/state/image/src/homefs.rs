// SPDX-License-Identifier: GPL-2.0
//! The image of what processes see of their home node.

use pmig_host::paths::is_below;
use pmig_host::paths::is_plain;
use pmig_proto::MigrationId;
use pmig_relay::files::FileUser;
use pmig_relay::files::MountPoint;
use pmig_relay::files::Place;
use pmig_relay::view;
use pmig_wire::file::FileLock;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::ties::Homefs;
use serde::Deserialize;
use serde::Serialize;
use std::os::unix::ffi::OsStrExt;

/// The most directories, and the most bytes of an image, which is one record.
pub const MAX_DIRECTORIES: usize = 64;
pub const MAX_BYTES: usize = 32 * 1024;

/// Returns whether a path is of the operating system, which is that of the host where the processes run.
pub fn is_system(path: &[u8]) -> bool {
    view::SYSTEM
        .iter()
        .any(|one| is_below(path, one.as_bytes()))
}

/// Returns whether a path is in the one part of that which has the files of programs.
pub fn is_shm(path: &[u8]) -> bool {
    is_below(path, view::SHM.as_bytes())
}

/// The network file systems that a visitor may use directly. Any other is served by the home node, which is only slower.
#[rustfmt::skip]
pub const KINDS: [&str; 17] = [
    "9p", "afs", "beegfs", "ceph", "cifs", "fuse.ceph-fuse", "fuse.glusterfs", "gfs2", "gpfs", "lustre", "nfs", "nfs4", "ocfs2",
    "panfs", "smb3", "virtiofs", "wekafs",
];

/// A mount of a network file system, a mount on one, or an autofs map.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkMount {
    /// Its mount point.
    pub point: Vec<u8>,
    /// Its file system type.
    pub kind: String,
    /// Its server and path.
    pub source: Vec<u8>,
    /// What it shows of that.
    pub root: Vec<u8>,
}

impl NetworkMount {
    /// Returns whether a visitor may use it directly, given a proof.
    pub fn is_share(&self) -> bool {
        let is_loopback =
            self.source.starts_with(b"localhost:") || self.source.starts_with(b"127.");
        KINDS.contains(&self.kind.as_str()) && !is_loopback
    }

    /// Returns whether it shows the path of the server that `outer` leads to there, as those do that NFS's `crossmnt` makes.
    pub fn is_submount_of(&self, outer: &Self) -> bool {
        let rest = self.point.strip_prefix(&outer.point[..]);
        let top = outer.source.strip_suffix(b"/").unwrap_or(&outer.source);
        outer.is_share()
            && (&self.kind, &self.root) == (&outer.kind, &outer.root)
            && rest
                .is_some_and(|rest| rest.starts_with(b"/") && self.source == [top, rest].concat())
    }
}

/// What belongs to an image whose only directory is the root.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// Those of the home node.
    pub network: Vec<NetworkMount>,
    /// Its other processes and their groups at the first migration. Signals to these go there.
    pub pids: Vec<u32>,
    /// Whether `drain --temporary` has made it.
    pub is_temporary: bool,
    /// Whether a host has got it from a source that may only act for the user. It stays so on all further hosts.
    pub is_confined: bool,
    /// Whether [`view::SHM`] is the home node's. A job that has left under 0.17.0 has that of its host. One more byte says so.
    #[serde(skip)]
    pub serves_shm: bool,
}

impl View {
    /// Returns whether a destination may use the mount of `path` directly.
    fn may_share(&self, path: &[u8]) -> bool {
        let above = self.network.iter().filter(|one| is_below(path, &one.point));
        above.max_by_key(|one| one.point.len()).is_some_and(|top| {
            let mut below = self
                .network
                .iter()
                .filter(|one| is_below(&one.point, &top.point));
            below.all(NetworkMount::is_share)
        })
    }
}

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
    /// Whether the server may hold locks for them. The home node clears it if they can take those back.
    pub has_locked: bool,
    /// Its bytes follow those of the rest.
    #[serde(skip)]
    pub view: Option<View>,
}

impl HomefsImage {
    /// Returns the image of a new view, unless it is too large.
    pub fn of_view(export: MigrationId, user: FileUser, view: View) -> Option<Self> {
        let image = Self {
            export,
            home: None,
            user,
            directories: vec![Self::root()],
            has_locked: false,
            view: Some(view),
        };
        // The home node's address is added later.
        (image.to_bytes().len() < MAX_BYTES - 1024).then_some(image)
    }

    pub fn root() -> ServedDirectory {
        ServedDirectory {
            index: 0,
            path: b"/".to_vec(),
            components: Vec::new(),
        }
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (image, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let view = match postcard::take_from_bytes(rest) {
            _ if rest.is_empty() => None,
            Ok((view, [])) => Some(view),
            Ok((view, [1])) => Some(View {
                serves_shm: true,
                ..view
            }),
            _ => return None,
        };
        Some(Self { view, ..image })
    }

    /// Returns the image in the records of a tree.
    pub fn among(records: &[u8]) -> Option<Self> {
        let mut all = Reader::new(records).map_while(Result::ok);
        let own = all.find(|record| record.kind == Kind::Homefs)?;
        Self::from_bytes(own.parse::<Homefs>().ok()?.1)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        // Only sequences of unknown length fail to encode.
        let bytes = match &self.view {
            Some(view) if view.serves_shm => postcard::to_vec(&(self, view, true)),
            Some(view) => postcard::to_vec(&(self, view)),
            None => postcard::to_vec(self),
        };
        bytes.unwrap_or_default()
    }

    /// Returns where a path is, if it is served.
    pub fn place_of(&self, path: &[u8]) -> Option<Place> {
        let top = self
            .directories
            .iter()
            .find(|one| is_below(path, &one.path))?;
        let rest = path.strip_prefix(top.path.as_slice())?;
        Some(Place {
            root: top.index,
            path: rest.strip_prefix(b"/").unwrap_or(rest).to_vec(),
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
    /// On the destination of a view: the paths that are its own.
    pub mount_points: Option<Vec<MountPoint>>,
    /// There too: the open files of the operating system that it lacks.
    pub filled_in: Vec<Vec<u8>>,
    /// There too: whether this is the home node, where the view ends.
    pub is_back: bool,
    /// Whether that view had this host's [`view::SHM`].
    pub had_shm: bool,
}

impl HomefsRecords {
    /// Returns whether the processes are already away from their home node. Unlike `client`, this holds for decoded records too.
    pub fn is_away(&self) -> bool {
        self.image
            .as_ref()
            .is_some_and(|image| image.home.is_some())
    }

    /// Returns whether the file at `path` is the home node's.
    pub fn serves(&self, path: &[u8]) -> bool {
        let Some(view) = self.view() else {
            let mut all = self.image.iter().flat_map(|image| &image.directories);
            return all.any(|one| is_below(path, &one.path));
        };
        let is_own = match &self.mount_points {
            Some(all) => all
                .iter()
                .any(|one| is_below(path, one.path.as_os_str().as_bytes())),
            None => view.may_share(path),
        };
        let is_shm = view.serves_shm && is_shm(path);
        let is_at_home =
            (path == b"/" || is_plain(path)) && (is_shm || !is_system(path) && !is_own);
        is_at_home || self.filled_in.iter().any(|one| one == path)
    }

    /// Returns whether a visitor that comes home has used this very file.
    pub fn has_served(&self, path: &[u8]) -> bool {
        self.is_back && (!is_system(path) || self.had_shm && is_shm(path))
    }

    /// Returns whether the home node serves `path` from a network file system. While the file server has it open, NFS would
    /// turn the job's `unlink` into a silly rename.
    pub fn serves_from_network(&self, path: &[u8]) -> bool {
        let mut mounts = self.view().into_iter().flat_map(|view| &view.network);
        mounts.any(|one| is_below(path, &one.point)) && self.serves(path)
    }

    /// Returns the view, if the processes have one.
    pub fn view(&self) -> Option<&View> {
        self.image.as_ref()?.view.as_ref()
    }
}

/// A lock that the module restores instead of a vessel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimedLock {
    /// The index of its process, or `None` if only a mapping keeps its open file.
    pub process: Option<usize>,
    /// The device and inode number of its file.
    pub inode: (u64, u64),
    /// Its kind and range.
    pub lock: FileLock,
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
            view: None,
        };
        assert_eq!(image.to_bytes(), bytes);
        assert_eq!(
            image.place_of(b"/job/a/b").map(|place| place.path),
            Some(b"a/b".to_vec())
        );
        assert_eq!(image.place_of(b"/jobs"), None);
    }

    #[test]
    fn a_view_serves_all_but_the_system_and_the_common_mounts() {
        let nfs = NetworkMount {
            point: b"/n".to_vec(),
            kind: "nfs".to_owned(),
            source: b"s:/".to_vec(),
            root: b"/".to_vec(),
        };
        let image = HomefsImage::of_view(
            MigrationId::HIDDEN,
            FileUser::default(),
            View {
                network: vec![nfs],
                pids: vec![7],
                is_temporary: false,
                is_confined: false,
                serves_shm: false,
            },
        );
        let golden = b"\0\0\0\0\x01\0\x01/\0\0\x01\x02/n\x03nfs\x03s:/\x01/\x01\x07\0\0";
        let bytes = [&[0; 16], &golden[..]].concat();
        assert_eq!(
            image.as_ref().map(HomefsImage::to_bytes),
            Some(bytes.clone())
        );
        assert_eq!(HomefsImage::from_bytes(&bytes), image);
        let mut records = HomefsRecords {
            image,
            ..HomefsRecords::default()
        };
        let paths = [
            "/",
            "/tmp/a",
            "/usr/bin/R",
            "/n/a",
            "/tmp/../etc/x",
            "pipe:[1]",
        ];
        let served = |records: &HomefsRecords| paths.map(|path| records.serves(path.as_bytes()));
        assert_eq!(served(&records), [true, true, false, false, false, false]);
        let mut with_shm = records.clone();
        let image = with_shm.image.as_mut().expect("an image");
        image.view.as_mut().expect("a view").serves_shm = true;
        assert_eq!(image.to_bytes(), [&bytes[..], &[1]].concat());
        assert_eq!(
            HomefsImage::from_bytes(&image.to_bytes()).as_ref(),
            Some(&*image)
        );
        assert_eq!(
            [&records, &with_shm].map(|own| own.serves(b"/dev/shm/a")),
            [false, true]
        );
        assert!(!with_shm.serves(b"/dev/null"));
        let mut with_disk = records.clone();
        let view = with_disk.image.as_mut().and_then(|own| own.view.as_mut());
        let network = &mut view.expect("a view").network;
        network.push(NetworkMount {
            point: b"/n/disk".to_vec(),
            kind: "xfs".to_owned(),
            ..network[0].clone()
        });
        assert!(with_disk.serves(b"/n/a") && with_disk.serves(b"/n/disk/a"));
        (records.mount_points, records.filled_in) =
            (Some(Vec::new()), vec![b"/usr/bin/R".to_vec()]);
        assert_eq!(served(&records), [true, true, true, true, false, false]);
    }
}
