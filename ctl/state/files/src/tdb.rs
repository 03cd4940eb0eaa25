// SPDX-License-Identifier: GPL-2.0
//! Reads the keys of a TDB database (lib/tdb/common/tdb_private.h), without its locks.
//!
//! A search of the bytes would not do: a deleted record keeps its key, and often its magic number.

use crate::database_memory::FileId;
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use zerocopy::FromBytes;
use zerocopy::IntoBytes;

/// `struct tdb_header`, and the head of the free list.
const BUCKETS_OFFSET: u64 = 168 + 4;
/// How many heads of hash chains are read at once.
const BATCH: usize = 1024;
const LIVE_MAGIC: u32 = 0x2601_1999;

/// The start of `struct tdb_header`.
#[derive(FromBytes, IntoBytes)]
#[repr(C)]
struct Header {
    _magic_and_version: [u32; 9],
    hash_size: u32,
    _rwlocks_to_feature_flags: [u32; 6],
    /// All offsets count from the end of the mutexes.
    mutex_size: u32,
}

/// `struct tdb_record`, and the start of its key.
#[derive(FromBytes, IntoBytes)]
#[repr(C)]
struct Record {
    next: u32,
    _rec_len: u32,
    key_len: u32,
    _data_len_and_hash: [u32; 2],
    magic: u32,
    key: FileId,
}

/// Reads zeros beyond the end of the file, which end a chain.
fn read<T: FromBytes + IntoBytes>(file: &File, offset: u64) -> io::Result<T> {
    let mut value = T::new_zeroed();
    match file.read_exact_at(value.as_mut_bytes(), offset) {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(value),
    }
}

/// Returns the first two words of each key that has so many.
pub(super) fn keys(file: &File) -> io::Result<HashSet<FileId>> {
    let header: Header = read(file, 0)?;
    let (base, mut keys) = (u64::from(header.mutex_size), HashSet::new());
    let count = u64::from(header.hash_size).min(file.metadata()?.len() / 4) as usize;
    // A writer that runs meanwhile can make a chain look circular.
    let mut visited = HashSet::new();
    for first in (0..count).step_by(BATCH) {
        let heads: [u32; BATCH] = read(file, base + BUCKETS_OFFSET + 4 * first as u64)?;
        for mut offset in heads.into_iter().take(count - first) {
            while offset != 0 && visited.insert(offset) {
                let record: Record = read(file, base + u64::from(offset))?;
                if record.magic == LIVE_MAGIC && record.key_len as usize >= size_of::<FileId>() {
                    keys.insert(record.key);
                }
                offset = record.next;
            }
        }
    }
    Ok(keys)
}
