// SPDX-License-Identifier: GPL-2.0
//! Reads and writes single records.

use crate::error::ImageError;
use pmig_wire::record::write;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Record;
use pmig_wire::record::Sink;
use std::collections::BTreeMap;
use std::convert::Infallible;

/// A record sink that appends to a vector.
#[derive(Default)]
pub struct Buffer(pub Vec<u8>);

impl Sink for Buffer {
    type Error = Infallible;

    fn put(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl Buffer {
    pub fn record<T: Payload>(&mut self, payload: &T, tail: &[u8]) {
        let Ok(()) = write(self, payload, tail);
    }

    /// Appends records that have no tail.
    pub fn records<T: Payload>(&mut self, all: &[T]) {
        for one in all {
            self.record(one, &[]);
        }
    }
}

/// The bytes decoded so far that count against size limits.
#[derive(Default)]
pub struct ByteCounts(BTreeMap<u16, usize>);

impl ByteCounts {
    /// Returns the count that is named after `kind`. Kinds that share a limit use the same name.
    pub fn of(&mut self, kind: Kind) -> &mut usize {
        self.0.entry(kind as u16).or_default()
    }
}

/// Splits a record into its fixed part and its tail.
pub fn parse<'a, T: Payload>(record: &Record<'a>) -> Result<(&'a T, &'a [u8]), ImageError> {
    record.parse().map_err(ImageError::Decode)
}

/// Stores a record that may occur only once.
pub fn once<T>(slot: &mut Option<T>, kind: Kind, value: T) -> Result<(), ImageError> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(ImageError::Duplicate(kind, 0)),
    }
}

/// Appends to a list of at most `limit` entries.
pub fn push<T>(list: &mut Vec<T>, kind: Kind, limit: usize, value: T) -> Result<(), ImageError> {
    if list.len() >= limit {
        return Err(ImageError::TooMany(kind));
    }
    list.push(value);
    Ok(())
}

/// Appends the fixed part of `record` to a list of at most `limit` entries.
pub fn push_record<T: Payload + Copy>(
    list: &mut Vec<T>,
    limit: usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    push(list, record.kind, limit, *parse(record)?.0)
}

/// Adds the size of `record` to `count`, which may reach `limit`.
pub fn charge(count: &mut usize, limit: usize, record: &Record<'_>) -> Result<(), ImageError> {
    *count = count.saturating_add(record.bytes.len());
    match *count > limit {
        true => Err(ImageError::TooMany(record.kind)),
        false => Ok(()),
    }
}
