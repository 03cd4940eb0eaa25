// SPDX-License-Identifier: GPL-2.0

//! Captures the attributes of open or mapped BPF maps. The agent reads their contents.

use crate::kx::bpf::MapRef;
use crate::kx::prelude::*;
use crate::resources::files::Files;
use crate::resources::records::Records;

/// Captures each map once.
pub(crate) fn capture(records: &mut Records, files: &Files) -> Result {
    let mut seen: KVVec<usize> = KVVec::new();
    for (id, file) in files.all() {
        let Some(map) = MapRef::of(file) else {
            continue;
        };
        if seen.contains(&map.key()) {
            continue;
        }
        seen.push(map.key(), GFP_KERNEL)?;
        records.add(&map.record(id))?;
    }
    Ok(())
}
