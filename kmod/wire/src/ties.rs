// SPDX-License-Identifier: GPL-2.0
//! Ties: what the processes have on their home node and cannot take along. Only agents read and write these records.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U32;

wire_struct! {
    /// A chunk of the description of all ties and of the state of their relays, in postcard encoding. The tail is the
    /// chunk; the records are in order.
    pub struct Ties, size = 4 {
        /// Bytes of the whole description.
        pub length: U32,
    }
}
payload!(Ties, Ties, tail = true);

wire_struct! {
    /// The directories that are served from the home node. The tail is their description, in postcard encoding.
    pub struct Homefs, size = 4 {
        /// Bytes of the description.
        pub length: U32,
    }
}
payload!(Homefs, Homefs, tail = true);
