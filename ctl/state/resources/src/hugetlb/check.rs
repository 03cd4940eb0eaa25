// SPDX-License-Identifier: GPL-2.0
//! Checks that this host has enough free hugetlb pages.

use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_wire::mm::vma;
use std::collections::BTreeMap;
use std::collections::HashSet;

/// Returns the maximum number of huge pages that a tree needs, by page shift. `MAP_NORESERVE` mappings may use fewer.
fn needed(tree: &Tree, capture_mode: CaptureMode) -> BTreeMap<u8, u64> {
    let mut needed = BTreeMap::new();
    let mut add = |shift: u8, pages: u64| {
        let sum: &mut u64 = needed.entry(shift).or_default();
        *sum = sum.saturating_add(pages);
    };
    for one in tree.processes.iter().flat_map(|image| &image.vmas) {
        // A private mapping may copy every page, in addition to the pages of its file.
        if one.page_shift != 0 && one.flags.get() & vma::SHARED == 0 {
            let length = one.end.get().saturating_sub(one.start.get());
            add(one.page_shift, length >> one.page_shift);
        }
    }
    // Several open files may be one object.
    let mut seen = HashSet::new();
    if capture_mode == CaptureMode::Frozen {
        // The initial copies of staged files already hold their pages.
        let offers = tree.offered().into_iter();
        seen.extend(offers.map(|offer| offer.first.object()));
    }
    for one in &tree.huge_files {
        if tree
            .file(one.id())
            .is_some_and(|of| seen.insert(of.object()))
        {
            add(one.file.page_shift, one.file.pages.get());
        }
    }
    needed
}

/// Returns the number of huge pages of one size that are free and unreserved, or can be overcommitted.
fn available(shift: u8) -> u64 {
    let kilobytes = (1u64 << shift) >> 10;
    let number = |name: &str| -> u64 {
        let path = format!("/sys/kernel/mm/hugepages/hugepages-{kilobytes}kB/{name}");
        let text = procfs::read_to_string(path).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    };
    let free = number("free_hugepages").saturating_sub(number("resv_hugepages"));
    let more = number("nr_overcommit_hugepages").saturating_sub(number("surplus_hugepages"));
    free.saturating_add(more)
}

/// Describes the first shortage.
fn missing_pages(needed: &BTreeMap<u8, u64>, available: impl Fn(u8) -> u64) -> Option<String> {
    let lacks = |(shift, pages): (&u8, &u64)| {
        let kilobytes = (1u64 << shift) >> 10;
        let have = available(*shift);
        (*pages > have).then(|| format!("{pages} of {kilobytes} KiB needed, {have} available"))
    };
    needed.iter().find_map(lacks)
}

/// Describes the huge pages that the tree needs and this host lacks, if any.
pub(crate) fn missing(tree: &Tree, capture_mode: CaptureMode) -> Option<String> {
    missing_pages(&needed(tree, capture_mode), available)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::file::OpenFile;
    use pmig_image::hugetlb::HugetlbImage;
    use pmig_image::process::Image;
    use pmig_wire::file::File;
    use pmig_wire::file::FileKind;
    use pmig_wire::hugetlb::HugeFile;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    fn mapping(start: u64, pages: u64, shift: u8, flags: u64) -> Vma {
        let mut one = Vma::new_zeroed();
        one.start.set(start);
        one.end.set(start + (pages << shift));
        one.flags.set(flags);
        one.page_shift = shift;
        one
    }

    #[test]
    fn huge_pages_are_counted_by_size() {
        let mut image = Image::empty(5);
        image.vmas = vec![
            mapping(0, 3, 21, vma::HUGETLB),
            mapping(1 << 30, 1, 30, vma::HUGETLB | vma::NORESERVE),
            mapping(1 << 32, 4, 21, vma::HUGETLB | vma::FILE),
        ];
        let mut tree = Tree::from(image);
        // A child needs as many as its parent.
        tree.processes.push(tree.processes[0].clone());
        assert_eq!(
            needed(&tree, CaptureMode::Running),
            BTreeMap::from([(21, 14), (30, 2)])
        );
        tree.processes.truncate(1);
        let needed = needed(&tree, CaptureMode::Running);
        assert_eq!(needed, BTreeMap::from([(21, 7), (30, 1)]));
        assert_eq!(missing_pages(&needed, |_| 7), None);
        let few = |shift| u64::from(shift == 21) * 6;
        let text = "7 of 2048 KiB needed, 6 available";
        assert_eq!(missing_pages(&needed, few).as_deref(), Some(text));
        let none = |shift| u64::from(shift == 21) * 7;
        let text = "1 of 1048576 KiB needed, 0 available";
        assert_eq!(missing_pages(&needed, none).as_deref(), Some(text));
    }

    #[test]
    fn shared_pages_are_counted_once() {
        let mut image = Image::empty(5);
        let flags = vma::HUGETLB | vma::SHARED | vma::SHARED_ANONYMOUS;
        image.vmas.push(mapping(0, 9, 21, flags));
        let mut tree = Tree::from(image);
        tree.processes.push(tree.processes[0].clone());
        // The first two are open files of one inode.
        for (id, inode, pages) in [(1, 7, 9), (2, 7, 9), (3, 8, 2)] {
            let mut file = File::new_zeroed();
            file.id.set(id);
            file.kind.set(FileKind::Memfd as u16);
            file.inode.set(inode);
            tree.files.push(OpenFile {
                file,
                path: Vec::new(),
            });
            let mut file = HugeFile::new_zeroed();
            file.file.set(id);
            file.page_shift = 21;
            file.pages.set(pages);
            tree.huge_files.push(HugetlbImage {
                file,
                ranges: Vec::new(),
            });
        }
        assert_eq!(
            needed(&tree, CaptureMode::Running),
            BTreeMap::from([(21, 11)])
        );
    }
}
