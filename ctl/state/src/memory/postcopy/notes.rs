// SPDX-License-Identifier: GPL-2.0
//! The post-copy log, from which a restarted agent resumes. It is a memfd that the module keeps open.

use crate::memory::postcopy::page_map::MissingRanges;
use crate::memory::postcopy::state::AddressSpace;
use crate::memory::postcopy::state::State;
use crate::memory::precopy::receive::PrecopiedPages;
use crate::memory::precopy::receive::Region;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::memory::memfd;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::Write;

/// Index of the log among the files that a session keeps.
const LOG_INDEX: u32 = 0;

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
}

pub(crate) fn make() -> io::Result<File> {
    Ok(memfd(c"pmig-notes", false)?.into())
}

/// Appends an entry. A single `write` keeps it atomic.
pub(crate) fn write(mut notes: &File, note: &Note) -> io::Result<()> {
    let bytes = postcard::to_stdvec(note).map_err(io::Error::other)?;
    notes.write_all(&bytes)
}

/// Replays the log of a session. Returns `None` if it has none.
pub(crate) fn read(
    kernel: &mut dyn Kernel,
    session: u32,
) -> Result<Option<(State, PrecopiedPages)>, KernelError> {
    let mut notes = match kernel.kept(session, LOG_INDEX) {
        Ok(notes) => File::from(notes),
        Err(error) if error.errno() == Some(libc::ENOENT) => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    notes.rewind()?;
    notes.read_to_end(&mut bytes)?;
    let mut rest = bytes.as_slice();
    let mut stores = Vec::new();
    let mut memories: BTreeMap<u32, (u32, u32, MissingRanges)> = BTreeMap::new();
    while !rest.is_empty() {
        let (note, next) = postcard::take_from_bytes(rest).map_err(io::Error::other)?;
        rest = next;
        match note {
            Note::Store { region, file } => {
                stores.push((region, File::from(kernel.kept(session, file)?)));
            }
            Note::Memory {
                memory,
                file,
                pid,
                pieces,
            } => drop(memories.insert(memory, (file, pid, pieces))),
            Note::Move {
                memory,
                from,
                to,
                length,
            } => {
                if let Some((.., own)) = memories.get_mut(&memory) {
                    own.shift(from, to, length);
                }
            }
            Note::Drop { memory, start, end } => {
                if let Some((.., own)) = memories.get_mut(&memory) {
                    own.take(&(start..end));
                }
            }
            Note::Complete => memories.clear(),
        }
    }
    let memory = |(file, pid, pieces)| {
        let supply = File::from(kernel.kept(session, file)?);
        Ok(AddressSpace::new(supply, pid, pieces, true))
    };
    let memories: Result<_, KernelError> = memories.into_values().map(memory).collect();
    let state = State::resumed(notes, memories?);
    Ok(Some((state, PrecopiedPages::of(stores))))
}
