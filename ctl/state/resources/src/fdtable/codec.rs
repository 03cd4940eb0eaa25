// SPDX-License-Identifier: GPL-2.0
//! Looks up the file descriptor tables of a tree, and encodes which threads share them.

use pmig_image::records::Buffer;
use pmig_wire::thread::Apart;
use zerocopy::little_endian::U32;
use zerocopy::FromZeros;

/// Encodes the records that make the module swap the address spaces of threads and their helpers. TIDs are those of
/// this host.
pub fn mm_swap_records(threads: &[(u32, u32)]) -> Vec<u8> {
    pair_records(threads, |record| &mut record.memory)
}

/// Encodes the records that give the first thread of each pair the fd table of the second. They are host TIDs.
pub fn fd_table_records(pairs: &[(u32, u32)]) -> Vec<u8> {
    pair_records(pairs, |record| &mut record.descriptors)
}

fn pair_records(pairs: &[(u32, u32)], field: fn(&mut Apart) -> &mut U32) -> Vec<u8> {
    let mut buffer = Buffer::default();
    for (tid, other) in pairs {
        let mut record = Apart::new_zeroed();
        record.tid.set(*tid);
        field(&mut record).set(*other);
        buffer.record(&record, &[]);
    }
    buffer.0
}
