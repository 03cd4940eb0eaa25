// SPDX-License-Identifier: GPL-2.0

//! The record stream that a capture writes.

use crate::kx::prelude::*;
use crate::kx::time;
use pmig_wire::record;
use pmig_wire::record::Payload;
use pmig_wire::record::Sink;

/// A record stream that is being written.
pub(crate) struct Records(KVVec<u8>);

impl Sink for Records {
    type Error = Error;

    fn put(&mut self, bytes: &[u8]) -> Result {
        // The loops over threads, mappings and files all get here, and the allocation may sleep anyway.
        time::cond_resched();
        Ok(self.0.extend_from_slice(bytes, GFP_KERNEL)?)
    }
}

impl Records {
    /// An empty stream.
    pub(crate) fn new() -> Self {
        Self(KVVec::new())
    }

    /// Appends all records of another stream.
    pub(crate) fn append(&mut self, other: &Self) -> Result {
        self.0.reserve(other.0.len(), GFP_KERNEL)?;
        other.0.chunks(1 << 20).try_for_each(|part| self.put(part))
    }

    /// Appends a record without a tail.
    pub(crate) fn add<T: Payload>(&mut self, payload: &T) -> Result {
        record::write(self, payload, &[])
    }

    /// Appends a record with a tail.
    pub(crate) fn add_with_tail<T: Payload>(&mut self, payload: &T, tail: &[u8]) -> Result {
        record::write(self, payload, tail)
    }

    /// Returns the encoded stream.
    pub(crate) fn into_bytes(self) -> KVVec<u8> {
        self.0
    }
}
