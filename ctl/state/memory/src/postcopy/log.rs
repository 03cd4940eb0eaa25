// SPDX-License-Identifier: GPL-2.0
//! The post-copy log, from which a restarted agent resumes. It is a memfd that the module keeps open.
//!
//! The first entry holds the schema. Release 0.2.0 fails on an unknown kind of entry, so this one is a [`Note::Drop`] for
//! an address space that does not exist, which that release skips. A log without it has schema 1.

use crate::postcopy::page_map::MissingRanges;
use crate::precopy::receive::Region;
use pmig_proto::Schema;
use pmig_sys::memory::memfd;
use serde::Deserialize;
use serde::Serialize;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::Write;

/// Index of the log among the files that a session keeps.
pub(crate) const LOG_INDEX: u32 = 0;
const SCHEMA: Schema = Schema(1);
/// The `memory` of the entry that holds the schema in `start`.
const SCHEMA_ENTRY: u32 = u32::MAX;

/// A log entry. `memory` is the index of an address space, `file` the index of a file that the session keeps.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Note {
    /// A file of pre-copied pages.
    Store { region: Region, file: u32 },
    /// The userfaultfd and the missing pages of a process.
    Memory {
        memory: u32,
        file: u32,
        pid: u32,
        pieces: MissingRanges,
    },
    /// The process has moved a mapping.
    Move {
        memory: u32,
        from: u64,
        to: u64,
        length: u64,
    },
    /// The process has unmapped or discarded a range.
    Drop { memory: u32, start: u64, end: u64 },
    /// Post-copy is complete. Delivered pages are not logged otherwise, and the source may be gone by now.
    Complete,
    /// The next file of the checkpoint that has the pages.
    Checkpoint { file: u32 },
}

/// Creates a log that holds only its schema.
pub(crate) fn make() -> io::Result<File> {
    let log = memfd(c"pmig-notes", false)?.into();
    write(&log, &schema_entry(SCHEMA))?;
    Ok(log)
}

fn schema_entry(schema: Schema) -> Note {
    Note::Drop {
        memory: SCHEMA_ENTRY,
        start: schema.0.into(),
        end: 0,
    }
}

/// Returns the entries of a log, without the one for the schema.
pub(crate) fn entries(mut log: &File) -> io::Result<Vec<Note>> {
    let mut bytes = Vec::new();
    log.rewind()?;
    log.read_to_end(&mut bytes)?;
    let (mut all, mut rest) = (Vec::new(), bytes.as_slice());
    while !rest.is_empty() {
        let (note, next) = postcard::take_from_bytes(rest).map_err(io::Error::other)?;
        rest = next;
        match note {
            Note::Drop {
                memory: SCHEMA_ENTRY,
                start,
                ..
            } => {
                let checked = SCHEMA.check(u32::try_from(start).unwrap_or(u32::MAX));
                checked.map_err(|error| io::Error::other(format!("the post-copy log: {error}")))?;
            }
            note => all.push(note),
        }
    }
    Ok(all)
}

/// Appends an entry. A single `write` keeps it atomic.
pub(crate) fn write(mut notes: &File, note: &Note) -> io::Result<()> {
    let bytes = postcard::to_vec(note).map_err(io::Error::other)?;
    notes.write_all(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::golden;

    fn released() -> [Note; 5] {
        let mut pieces = MissingRanges::default();
        pieces.add(&(0x1000..0x5000), true);
        pieces.add(&(0x8000..0x9000), false);
        pieces.shift(0x8000, 0xa000, 0x1000);
        [
            Note::Store {
                region: (7, 2),
                file: 1,
            },
            Note::Memory {
                memory: 3,
                file: 4,
                pid: 8,
                pieces,
            },
            Note::Move {
                memory: 3,
                from: 0x1000,
                to: 0x20000,
                length: 0x2000,
            },
            Note::Drop {
                memory: 3,
                start: 0x3000,
                end: 0x4000,
            },
            Note::Complete,
        ]
    }

    fn assert_holds_released(log: &File) {
        let read = entries(log).expect("read");
        assert_eq!(format!("{read:?}"), format!("{:?}", released()));
    }

    #[test]
    fn the_released_log_is_read() {
        let mut log = tempfile::tempfile().expect("a file");
        log.write_all(&golden::bytes("postcopy.log"))
            .expect("written");
        assert_holds_released(&log);
    }

    #[test]
    fn the_same_entries_give_the_same_bytes_after_the_schema() {
        let mut log = make().expect("a log");
        for note in released() {
            write(&log, &note).expect("written");
        }
        assert_holds_released(&log);
        let mut bytes = Vec::new();
        log.rewind().expect("rewound");
        log.read_to_end(&mut bytes).expect("read");
        let schema = [3, 0xff, 0xff, 0xff, 0xff, 0x0f, 1, 0];
        assert_eq!(
            bytes,
            [&schema[..], &golden::bytes("postcopy.log")].concat()
        );
    }

    #[test]
    fn a_newer_schema_is_refused_before_its_entries_are_parsed() {
        let mut log = tempfile::tempfile().expect("a file");
        write(&log, &schema_entry(Schema(2))).expect("written");
        log.write_all(&[0x7f]).expect("written");
        let error = entries(&log).expect_err("refused");
        assert!(error.to_string().contains("schema 2"), "{error}");
    }
}
