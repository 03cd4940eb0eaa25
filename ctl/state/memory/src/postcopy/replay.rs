// SPDX-License-Identifier: GPL-2.0
//! Rebuilds the state of a post-copy from its log, after an agent restart.

use crate::postcopy::log::entries;
use crate::postcopy::log::Note;
use crate::postcopy::log::LOG_INDEX;
use crate::postcopy::page_map::MissingRanges;
use crate::postcopy::state::AddressSpace;
use crate::postcopy::state::State;
use crate::precopy::receive::PrecopiedPages;
use pmig_checkpoint::reader::Checkpoint;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use std::collections::BTreeMap;
use std::fs::File;

/// Replays the log of a session. Returns `None` if it has none.
pub(crate) fn read(
    kernel: &mut dyn Kernel,
    session: u32,
) -> Result<Option<(State, PrecopiedPages)>, KernelError> {
    let notes = match kernel.kept(session, LOG_INDEX) {
        Ok(notes) => File::from(notes),
        Err(error) if error.errno() == Some(libc::ENOENT) => return Ok(None),
        Err(error) => return Err(error),
    };
    let (mut stores, mut chain) = (Vec::new(), Vec::new());
    let mut memories: BTreeMap<u32, (u32, u32, MissingRanges)> = BTreeMap::new();
    for note in entries(&notes)? {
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
            Note::Checkpoint { file } => chain.push(File::from(kernel.kept(session, file)?)),
            Note::Complete => memories.clear(),
        }
    }
    let memory = |(file, pid, pieces)| {
        let supply = File::from(kernel.kept(session, file)?);
        Ok(AddressSpace::new(supply, pid, pieces, true))
    };
    let memories: Result<_, KernelError> = memories.into_values().map(memory).collect();
    let state = State::resumed(notes, memories?);
    let store = match chain.is_empty() {
        true => PrecopiedPages::of(stores),
        false => PrecopiedPages::in_checkpoint(
            Checkpoint::open_lazily(chain)
                .map_err(std::io::Error::from)?
                .into(),
        ),
    };
    Ok(Some((state, store)))
}
