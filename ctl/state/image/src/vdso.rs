// SPDX-License-Identifier: GPL-2.0
//! The image of the source's vDSO.

use crate::tree::Tree;
use pmig_wire::mm::Vma;
use pmig_wire::vdso::VdsoCall;
use pmig_wire::vdso::VvarWord;
use pmig_wire::vdso::RETIRED;
use std::collections::BTreeMap;

/// Empty, unless the destination may have to retire it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VdsoImage {
    /// The length of the vvar pages, and the ELF image.
    pub code: Option<(u32, Vec<u8>)>,
    pub vvar: Vec<VvarWord>,
    pub calls: Vec<VdsoCall>,
    /// The address of the vvar pages to retire, by PID. Set by the destination.
    pub retiring: BTreeMap<u32, u64>,
}

/// Returns the digest of the code, if a mapping is a retired vDSO.
pub fn retired<'a>(tree: &'a Tree, one: &Vma) -> Option<&'a [u8]> {
    tree.file(one.file.get())?
        .path
        .strip_prefix(b"/memfd:")?
        .strip_prefix(RETIRED.as_bytes())
}
