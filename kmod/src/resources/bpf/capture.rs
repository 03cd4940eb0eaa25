// SPDX-License-Identifier: GPL-2.0

//! Captures the attributes of open or mapped BPF maps. The agent reads their contents.

use crate::kx::bpf::MapRef;
use crate::resources::files::Files;
use crate::resources::records::Records;
use kernel::prelude::*;
use pmig_wire::bpf::BpfMap;
use pmig_wire::bpf::BPF_FROZEN;
use pmig_wire::bpf::BPF_SPECIAL;
use zerocopy::little_endian::U32;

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
        let facts = map.facts();
        let mut flags = 0;
        if facts.frozen {
            flags |= BPF_FROZEN;
        }
        if facts.special {
            flags |= BPF_SPECIAL;
        }
        records.add(&BpfMap {
            file: U32::new(id),
            kind: U32::new(facts.kind),
            key_size: U32::new(facts.key_size),
            value_size: U32::new(facts.value_size),
            most: U32::new(facts.most),
            settings: U32::new(facts.settings),
            flags: U32::new(flags),
            cpus: U32::new(facts.cpus),
            name: facts.name,
        })?;
    }
    Ok(())
}
