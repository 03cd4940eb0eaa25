// SPDX-License-Identifier: GPL-2.0
//! The state of a server across a reboot of its host.
//!
//! It has the streams, so no request is lost or carried out twice, and a client notices only the wait. Files are found again by
//! their paths, and only if they are the same inodes or [have been restored](super::volatile).

use crate::protocol::SessionId;
use crate::server::session::SavedSession;
use crate::server::volatile::VolatileFiles;
use crate::store::SavedBase;
use crate::store::SavedStore;
use pmig_relay::files::JobRights;
use serde::Deserialize;
use serde::Serialize;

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

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_relay::files::Suspended;

    /// Returns the state in a golden file, all of which must be written the same again.
    fn parse(golden: &[u8]) -> Saved {
        let stored: Suspended = postcard::from_bytes(golden).expect("it parses");
        let saved: Saved = postcard::from_bytes(&stored.state).expect("it parses");
        assert_eq!(postcard::to_vec(&saved).ok(), Some(stored.state));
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
