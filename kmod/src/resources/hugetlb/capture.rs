// SPDX-License-Identifier: GPL-2.0

//! Captures the page size and the populated ranges of hugetlbfs files.

use crate::kx::hugetlb::HugeFileRef;
use crate::kx::prelude::*;
use crate::resources::files::Files;
use crate::resources::records::Records;
use pmig_wire::hugetlb::HugeFile;
use pmig_wire::pages::PageRange;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy::IntoBytes;

/// Ranges per record, within the payload limit.
const RANGES: usize = 1024;

/// Captures all known hugetlbfs files.
pub(crate) fn capture(records: &mut Records, files: &Files) -> Result {
    for (id, file) in files.all() {
        let Some(file) = HugeFileRef::of(file) else {
            continue;
        };
        let record = HugeFile {
            file: U32::new(id),
            page_shift: file.page_shift(),
            reserved: [0; 3],
            pages: U64::new(file.pages()),
        };
        let mut some = KVec::with_capacity(RANGES, GFP_KERNEL)?;
        for range in file.ranges() {
            if some.len() == RANGES {
                records.add_with_tail(&record, IntoBytes::as_bytes(some.as_slice()))?;
                some.clear();
            }
            let range = PageRange {
                start: U64::new(range.start),
                end: U64::new(range.end),
            };
            some.push(range, GFP_KERNEL)?;
        }
        records.add_with_tail(&record, IntoBytes::as_bytes(some.as_slice()))?;
    }
    Ok(())
}
