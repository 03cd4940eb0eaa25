// SPDX-License-Identifier: GPL-2.0
//! The image of BPF maps.

use pmig_wire::bpf::BpfMap;

/// A BPF map and its elements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BpfImage {
    /// The fixed part.
    pub map: BpfMap,
    /// All keys, followed by all values.
    pub elements: Vec<u8>,
}
