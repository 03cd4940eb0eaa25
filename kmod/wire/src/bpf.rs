// SPDX-License-Identifier: GPL-2.0
//! BPF maps. The module describes them; the agents read and write their elements.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

/// System calls cannot write to the map (`BPF_MAP_FREEZE`). A bit of [`BpfMap::flags`].
pub const BPF_FROZEN: u32 = 1;
/// The map has BTF, an exclusive program, or contents that cannot be read in a batch. A bit of [`BpfMap::flags`].
pub const BPF_SPECIAL: u32 = 2;

/// Maximum capacity of a migratable map, in bytes.
pub const MAX_BPF_BYTES: u64 = 1 << 26;

/// `BPF_MAP_TYPE_*` (include/uapi/linux/bpf.h) whose elements are plain bytes: hash, array, LRU hash, LPM trie, and the
/// per-CPU types.
const PLAIN: [u32; 4] = [1, 2, 9, 11];
const PER_CPU: [u32; 3] = [5, 6, 10];
/// `BPF_F_NO_COMMON_LRU`: each CPU has its own LRU list.
const NO_COMMON_LRU: u32 = 1 << 1;
/// Supported `map_flags`: the above, `BPF_F_NO_PREALLOC`, `ZERO_SEED`, `RDONLY_PROG`, `WRONLY_PROG`, `MMAPABLE` and
/// `INNER_MAP`.
const SUPPORTED_FLAGS: u32 = NO_COMMON_LRU | 1 | 1 << 6 | 1 << 7 | 1 << 8 | 1 << 10 | 1 << 12;

wire_struct! {
    /// A map that processes of the stream have open or mapped.
    pub struct BpfMap, size = 48 {
        /// ID of the first [`crate::file::File`] that refers to it; the others have the same
        /// [`crate::file::File::special`].
        pub file: U32,
        /// `BPF_MAP_TYPE_*`
        pub kind: U32,
        /// Length of a key.
        pub key_size: U32,
        /// Length of a value.
        pub value_size: U32,
        /// `max_entries`
        pub most: U32,
        /// `map_flags` (`BPF_F_*`).
        pub settings: U32,
        /// [`BPF_FROZEN`], [`BPF_SPECIAL`].
        pub flags: U32,
        /// Number of possible CPUs on the source.
        pub cpus: U32,
        /// Name, NUL-terminated.
        pub name: [u8; 16],
    }
}
payload!(BpfMap, BpfMap);

impl BpfMap {
    /// Returns whether the map can be recreated and filled.
    pub fn is_plain(&self) -> bool {
        let kind = self.kind.get();
        (PLAIN.contains(&kind) || PER_CPU.contains(&kind))
            && self.settings.get() & !SUPPORTED_FLAGS == 0
            && self.flags.get() & !BPF_FROZEN == 0
    }

    /// Returns whether its contents depend on the number of possible CPUs.
    pub fn depends_on_cpus(&self) -> bool {
        PER_CPU.contains(&self.kind.get()) || self.settings.get() & NO_COMMON_LRU != 0
    }

    /// Returns the size of one element's values, as `bpf(2)` reads and writes them.
    pub fn value_bytes(&self) -> u64 {
        let size = u64::from(self.value_size.get());
        match PER_CPU.contains(&self.kind.get()) {
            true => size
                .next_multiple_of(8)
                .saturating_mul(self.cpus.get().into()),
            false => size,
        }
    }

    /// Returns the size of `count` elements.
    pub fn bytes(&self, count: u32) -> u64 {
        let one = self
            .value_bytes()
            .saturating_add(self.key_size.get().into());
        one.saturating_mul(count.into())
    }
}

wire_struct! {
    /// A chunk of a map's contents, which are all keys followed by all values. The tail is the chunk.
    pub struct BpfData, size = 4 {
        /// As [`BpfMap::file`].
        pub file: U32,
    }
}
payload!(BpfData, BpfData, tail = true);
