// SPDX-License-Identifier: GPL-2.0
//! The state of a server across a reboot of its host.
//!
//! It has the streams, so no request is lost or carried out twice, and a client notices only the wait. Files are found again by
//! their paths, and only if they are the same inodes or [have been restored](super::volatile).

use crate::credentials;
use crate::server::automount;
use crate::server::session::SavedSession;
use crate::server::volatile::VolatileFiles;
use crate::store::paths;
use crate::store::paths::path_of;
use crate::store::SavedBase;
use crate::store::SavedStore;
use crate::store::SessionId;
use nix::errno::Errno;
use nix::sys::statfs;
use pmig_relay::files::JobRights;
use pmig_sys::file;
use pmig_sys::gone::UnlessGone;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// It is stored, and may be read by a later release. So variants are only ever added.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Saved {
    First {
        sessions: Vec<(SessionId, SavedSession)>,
        store: SavedStore,
    },
    Second {
        sessions: Vec<(SessionId, SavedSession)>,
        store: SavedStore,
        rights: JobRights,
    },
    Third {
        sessions: Vec<(SessionId, SavedSession)>,
        store: SavedStore,
        rights: JobRights,
        bases: Vec<SavedBase>,
    },
    Fourth {
        sessions: Vec<(SessionId, SavedSession)>,
        store: SavedStore,
        rights: JobRights,
        bases: Vec<SavedBase>,
        volatile: VolatileFiles,
    },
}

/// The files that take the place of those that the reboot has destroyed.
pub(crate) type Renewed = BTreeMap<Trail, File>;

/// How a file is found again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Trail {
    /// Below the root directory.
    path: Vec<u8>,
    inode: u64,
    /// Its file handle, which has the generation.
    handle: Option<(i32, Vec<u8>)>,
}

fn handle_of(file: &File) -> io::Result<Option<(i32, Vec<u8>)>> {
    match file::handle_of(&paths::link(file)?) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(None),
        handle => handle.map(Some),
    }
}

impl Trail {
    pub(super) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.path))
    }

    /// Returns `None` for a file outside `root`, and for a deleted one that is not regular.
    pub(crate) fn of(root: &File, file: &File) -> io::Result<Option<Self>> {
        let (path, own) = (path_of(file)?, paths::stat(file)?);
        let Some(path) = path
            .strip_prefix(path_of(root)?)
            .ok()
            .filter(|_| own.links != 0 || own.mode & libc::S_IFMT == libc::S_IFREG)
        else {
            return Ok(None);
        };
        Ok(Some(Self {
            path: path.as_os_str().as_bytes().to_vec(),
            inode: own.inode,
            handle: handle_of(file)?,
        }))
    }

    /// Opens the file. Returns `None` if it is gone, and otherwise also whether it is the same inode or its copy.
    pub(crate) fn follow(
        &self,
        root: &File,
        renewed: &Renewed,
    ) -> io::Result<Option<(File, bool)>> {
        if let Some(file) = renewed.get(self) {
            return Ok(Some((file.try_clone()?, true)));
        }
        let gone = |error: io::Error| match error.raw_os_error() {
            Some(libc::ELOOP | libc::ENOTDIR | libc::EACCES | libc::ENAMETOOLONG) => {
                Errno::ENOENT.into()
            }
            _ => error,
        };
        // The user has had that very inode. A file server may trust only him.
        let of_user = paths::resolve(root, &self.path)
            .map_err(gone)
            .unless_gone()?;
        let is_reached = of_user.is_some();
        let found = match of_user {
            None => credentials::as_root(|| paths::resolve(root, &self.path))
                .map_err(gone)
                .unless_gone()?,
            found => found,
        };
        let Some(mut file) = found else {
            return Ok(None);
        };
        // It was mounted before the reboot, since autofs has no file handles.
        if self.handle.is_some() && automount::is_trigger(&file)? {
            file = automount::mount(&file)?;
        }
        let own = paths::stat(&file)?;
        // /run, /tmp and autofs are new at each boot.
        let is_renewed = || {
            let kind = statfs::fstatfs(&file)?.filesystem_type();
            let is_new = [statfs::TMPFS_MAGIC, statfs::AUTOFS_SUPER_MAGIC].contains(&kind);
            io::Result::Ok(is_new && is_reached && own.is_directory())
        };
        let is_same = own.inode == self.inode && handle_of(&file)? == self.handle;
        Ok((is_same || is_renewed()?).then_some((file, is_same)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_relay::files::Suspended;

    /// Returns the state in a golden file, all of which must be written the same again.
    fn parse(golden: &[u8]) -> Saved {
        let stored: Suspended = postcard::from_bytes(golden).expect("it parses");
        let saved: Saved = postcard::from_bytes(&stored.state).expect("it parses");
        assert_eq!(postcard::to_stdvec(&saved).ok(), Some(stored.state));
        saved
    }

    #[test]
    fn version_1_opens_whole() {
        let saved = parse(include_bytes!("../../tests/suspended-1"));
        assert!(matches!(saved, Saved::First { sessions, .. } if sessions.len() == 1));
    }

    #[test]
    fn the_view_that_release_0_4_0_has_saved_keeps_its_meaning() {
        let text = format!("{:?}", parse(include_bytes!("../../tests/suspended-0.4.0")));
        for part in [
&format!("path: {:?}", b"work/log"),
&format!("(1, Abstract({:?}))", b"pmig-golden"),
"(1, Tcp(127.0.0.1:",
"trail: None",
"is_whole: false, range: LockRange { start: 2, last: 4, is_exclusive: false }, action: Try }], is_mapped: true",
"is_exclusive: true }, action: Wait }",
"has_failed: false",
] { assert!(text.contains(part), "no {part} in {text}"); }
    }

    #[test]
    fn version_2_has_the_rights_of_the_job() {
        let saved = parse(include_bytes!("../../tests/suspended-2"));
        let Saved::Second { rights, .. } = saved else {
            panic!("{saved:?}");
        };
        let uids: Vec<_> = rights.users.iter().map(|user| user.uid).collect();
        assert_eq!((uids, rights.capabilities), (vec![0], 0xc0));
    }

    #[test]
    fn version_3_adds_the_bases_to_version_2() {
        let second: Suspended =
            postcard::from_bytes(include_bytes!("../../tests/suspended-2")).expect("it parses");
        let third = [&[2], &second.state[1..], &[1, 7, 1, 8, 0, 1]].concat();
        let saved = postcard::take_from_bytes(&third);
        assert!(matches!(saved, Ok((Saved::Third { bases, .. }, [])) if bases.len() == 1));
    }

    #[test]
    fn version_4_adds_the_volatile_files_to_version_3() {
        let second: Suspended =
            postcard::from_bytes(include_bytes!("../../tests/suspended-2")).expect("it parses");
        let files: &[u8] = &[1, 1, 97, 2, 0, 1, 3, 4, 5, 6, 1, 7, 8, 1, 1, b'x'];
        let fourth = [&[3], &second.state[1..], &[0], files].concat();
        let Ok((Saved::Fourth { volatile, .. }, [])) = postcard::take_from_bytes::<Saved>(&fourth)
        else {
            panic!("it does not parse whole");
        };
        let text = format!("{volatile:?}");
        for part in [
            "path: [97], inode: 2, handle: None",
            "is_deleted: true, mode: 3, gid: 4",
            "contents: [7]",
            r#"bytes: 8, failures: {"x"}"#,
        ] {
            assert!(text.contains(part), "no {part} in {text}");
        }
    }
}
