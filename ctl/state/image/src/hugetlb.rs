// SPDX-License-Identifier: GPL-2.0
//! Image records of hugetlbfs files.

use pmig_wire::hugetlb::HugeFile;
use pmig_wire::pages::PageRange;

/// An open file on hugetlbfs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HugetlbImage {
    /// The fixed part.
    pub file: HugeFile,
    /// The byte ranges that are backed by pages.
    pub ranges: Vec<PageRange>,
}

impl HugetlbImage {
    /// Returns the ID of its open file.
    pub fn id(&self) -> u32 {
        self.file.file.get()
    }

    /// Returns its page size in bytes.
    pub fn page_size(&self) -> u64 {
        1 << self.file.page_shift
    }
}
