// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of hugetlbfs files.

use pmig_image::error::ImageError;
use pmig_image::hugetlb::HugetlbImage;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_RANGES;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::hugetlb::HugeFile;
use pmig_wire::mm::vma;
use pmig_wire::pages::PageRange;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::HashSet;
use zerocopy::FromBytes;
use zerocopy::IntoBytes;

/// Supported huge page sizes, as shifts: 2 MiB and 1 GiB.
const HUGE_SHIFTS: [u8; 2] = [21, 30];
/// Page ranges per record; stays below the payload limit.
const RANGES: usize = 2048;

/// Decodes a `HugeFile` record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    let (file, tail) = record.parse::<HugeFile>().map_err(ImageError::Decode)?;
    let ranges = <[PageRange]>::ref_from_bytes(tail)
        .map_err(|_| ImageError::Decode(DecodeError::Size(kind as u16)))?;
    let all = &mut tree.huge_files;
    let has_room = all.len() < MAX_FILES;
    match all.last_mut().filter(|last| last.file == *file) {
        Some(last) if last.ranges.len().saturating_add(ranges.len()) <= MAX_RANGES => {
            last.ranges.extend_from_slice(ranges);
        }
        None if has_room => all.push(HugetlbImage {
            file: *file,
            ranges: ranges.to_vec(),
        }),
        _ => return Err(ImageError::TooMany(kind)),
    }
    Ok(())
}

/// Appends the `HugeFile` records.
pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for one in &tree.huge_files {
        // Write at least one record, which describes the file.
        let (first, rest) = one.ranges.split_at(one.ranges.len().min(RANGES));
        buffer.record(&one.file, first.as_bytes());
        for part in rest.chunks(RANGES) {
            buffer.record(&one.file, part.as_bytes());
        }
    }
}

/// Checks that each record belongs to a hugetlbfs file, and that ranges and mappings match its page size.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.huge_files {
        let id = one.id();
        let wrong = |reason| invalid(Kind::HugeFile, id.into(), reason);
        let of = resolve(tree, Kind::HugeFile, id.into(), id)?;
        let is_memory = [FileKind::Memfd, FileKind::Regular].contains(&of.kind());
        if !is_memory || !of.has(open::HUGE_PAGES) {
            return wrong("wrong file type");
        }
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::HugeFile, id.into()));
        }
        if !HUGE_SHIFTS.contains(&one.file.page_shift) {
            return wrong("unsupported huge page size");
        }
        let (mut last, size) = (0, one.page_size());
        for range in &one.ranges {
            let (start, end) = (range.start.get(), range.end.get());
            if start < last || start >= end || (start | end) % size != 0 {
                return wrong("the ranges are not in order or not whole pages");
            }
            last = end;
        }
    }
    let mut files = tree.files.iter().filter(|of| of.has(open::HUGE_PAGES));
    if !files.all(|of| seen.contains(&of.id())) {
        return Err(ImageError::Missing(Kind::HugeFile));
    }
    for one in tree.processes.iter().flat_map(|image| &image.vmas) {
        let shift = tree.huge_file(one.file.get()).map(|of| of.file.page_shift);
        let has_file = one.file.get() != 0;
        if has_file && shift.unwrap_or(0) != one.page_shift {
            let reason = "the mapped file has a different page size";
            return invalid(Kind::Vma, one.start.get(), reason);
        }
        let is_huge = one.flags.get() & vma::HUGETLB != 0;
        if is_huge != HUGE_SHIFTS.contains(&one.page_shift) || (!is_huge && one.page_shift != 0) {
            let reason = "unsupported huge page size";
            return invalid(Kind::Vma, one.start.get(), reason);
        }
        let place = one.start.get() | one.end.get() | one.offset.get();
        if is_huge && place % (1 << one.page_shift) != 0 {
            let reason = "the mapping is not a range of huge pages";
            return invalid(Kind::Vma, one.start.get(), reason);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_image::process::Image;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    const PAGE: u64 = 1 << 21;

    fn range(start: u64, end: u64) -> PageRange {
        PageRange {
            start: (start * PAGE).into(),
            end: (end * PAGE).into(),
        }
    }

    /// Builds a process with a shared mapping of three huge pages, one of them a hole.
    fn tree() -> Tree {
        let mut image = Image::empty(5);
        let mut one = Vma::new_zeroed();
        one.start.set(PAGE);
        one.end.set(4 * PAGE);
        one.flags
            .set(vma::HUGETLB | vma::SHARED | vma::SHARED_ANONYMOUS);
        one.file.set(3);
        one.page_shift = 21;
        image.vmas.push(one);
        let mut tree = Tree::from(image);
        let mut of = file(3, FileKind::Memfd, "/anon_hugepage");
        of.file.flags.set(open::HUGE_PAGES);
        tree.files.push(of);
        let mut file = HugeFile::new_zeroed();
        file.file.set(3);
        file.page_shift = 21;
        file.pages.set(3);
        tree.huge_files.push(HugetlbImage {
            file,
            ranges: vec![range(0, 1), range(2, 3)],
        });
        tree
    }

    #[test]
    fn files_are_read_as_they_were_written() {
        let mut tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
        assert_eq!((tree.page_size_of(3), tree.page_size_of(4)), (PAGE, 4096));
        // More than fit into one record, and none.
        let many = (0..5000).map(|index| range(2 * index, 2 * index + 1));
        tree.huge_files[0].ranges = many.collect();
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
        tree.huge_files[0].ranges.clear();
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
    }

    #[test]
    fn invalid_records_are_refused() {
        let changes: [fn(&mut Tree); 9] = [
            |tree| tree.huge_files.clear(),
            |tree| tree.huge_files.push(tree.huge_files[0].clone()),
            |tree| tree.huge_files[0].file.page_shift = 12,
            |tree| tree.huge_files[0].file.page_shift = 30,
            |tree| tree.huge_files[0].ranges.swap(0, 1),
            |tree| tree.huge_files[0].ranges[0].end.set(4096),
            |tree| tree.files[0].file.flags.set(0),
            |tree| tree.files[0].file.kind.set(FileKind::Pipe as u16),
            |tree| tree.processes[0].vmas[0].offset.set(4096),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = tree();
            change(&mut tree);
            assert!(validate(&tree).is_err(), "{index}");
        }
    }
}
