// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of io_uring instances, their registered resources and their ring memory.

use pmig_core::ring;
use pmig_image::error::ImageError;
use pmig_image::io_uring::RingImage;
use pmig_image::limits::MAX_FILES;
use pmig_image::records::Buffer;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::io_uring::setup;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingData;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingMemory;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::io_uring::MAX_BUFFERS;
use pmig_wire::io_uring::MAX_FILES as MAX_PLACES;
use pmig_wire::io_uring::MAX_PROVIDED;
use pmig_wire::io_uring::PIECE;
use pmig_wire::io_uring::PROVIDED;
use pmig_wire::io_uring::SLOT_BUFFER;
use pmig_wire::mm::vma;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Record;
use std::collections::HashSet;
use zerocopy::little_endian::U32;

/// Maximum total size of the ring memory of a tree, in bytes.
const MAX_BYTES: usize = 1 << 30;
/// Maximum number of provided buffer groups per ring: group IDs have 16 bits.
const MAX_GROUPS: usize = 1 << 16;
/// Maximum number of credentials per ring: 16-bit personality IDs, plus those of its SQPOLL thread.
const MAX_CREDENTIALS: usize = (1 << 16) + 1;

fn invalid<T>(kind: Kind, id: u32, reason: &'static str) -> Result<T, ImageError> {
    Err(ImageError::Invalid {
        kind,
        object: id.into(),
        reason,
    })
}

/// Returns the last decoded ring, which must be ring `id`, for a record of `kind` that follows it.
fn last(tree: &mut Tree, kind: Kind, id: U32) -> Result<&mut RingImage, ImageError> {
    let found = tree.rings.last_mut().filter(|one| one.ring.file == id);
    match found {
        Some(one) => Ok(one),
        None => invalid(kind, id.get(), "it does not follow its ring"),
    }
}

fn parse<'a, T: Payload>(record: &Record<'a>) -> Result<(&'a T, &'a [u8]), ImageError> {
    record.parse().map_err(ImageError::Decode)
}

/// Decodes a `Ring`, a `RingHandle`, or a record that follows its ring. `bytes` accumulates the data of all rings.
pub(crate) fn take(
    tree: &mut Tree,
    bytes: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let kind = record.kind;
    let is_full = match kind {
        Kind::Ring => {
            tree.rings.push(RingImage::from(*parse::<Ring>(record)?.0));
            tree.rings.len() > MAX_FILES
        }
        Kind::RingHandle => {
            tree.ring_handles.push(*parse(record)?.0);
            tree.ring_handles.len() > MAX_FILES
        }
        Kind::RingSlot => {
            let (slot, _) = parse::<RingSlot>(record)?;
            let one = last(tree, kind, slot.file)?;
            one.slots.push(*slot);
            one.slots.len() > (MAX_PLACES + MAX_BUFFERS) as usize
        }
        Kind::RingPoller => {
            let (poller, _) = parse::<RingPoller>(record)?;
            match poller.file.get() {
                0 => tree.ring_strangers.push(*poller),
                _ => last(tree, kind, poller.file)?.poller = Some(*poller),
            }
            tree.ring_strangers.len() > MAX_FILES
        }
        Kind::RingMemory => {
            let (memory, _) = parse::<RingMemory>(record)?;
            last(tree, kind, memory.file)?.memory = Some(*memory);
            false
        }
        Kind::RingCredentials => {
            let (own, _) = parse::<RingCredentials>(record)?;
            let one = last(tree, kind, own.file)?;
            one.credentials.push(*own);
            one.credentials.len() > MAX_CREDENTIALS
        }
        Kind::RingGroup => {
            let (group, list) = parse::<RingGroup>(record)?;
            if ring::group(group, list).is_err() {
                return invalid(kind, group.file.get(), "invalid provided buffer group");
            }
            *bytes = bytes.saturating_add(list.len());
            let one = last(tree, kind, group.file)?;
            match one.groups.last_mut().filter(|(last, _)| last == group) {
                Some((_, all)) => all.extend(list),
                None => one.groups.push((*group, list.to_vec())),
            }
            let length = one.groups.last().map_or(0, |(_, all)| all.len());
            one.groups.len() > MAX_GROUPS || length > MAX_PROVIDED * PROVIDED
        }
        _ => {
            let (data, tail) = parse::<RingData>(record)?;
            *bytes = bytes.saturating_add(tail.len());
            let one = last(tree, kind, data.file)?;
            one.data.push((*data, tail.to_vec()));
            false
        }
    };
    match is_full || *bytes > MAX_BYTES {
        true => Err(ImageError::TooMany(kind)),
        false => Ok(()),
    }
}

/// Appends a provided buffer group, splitting its list over as many records as needed.
fn encode_group(group: &RingGroup, list: &[u8], buffer: &mut Buffer) {
    let mut pieces = list.chunks(PIECE);
    buffer.record(group, pieces.next().unwrap_or(&[]));
    pieces.for_each(|piece| buffer.record(group, piece));
}

/// Appends the records of all rings.
pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for one in &tree.rings {
        buffer.record(&one.ring, &[]);
        for slot in &one.slots {
            buffer.record(slot, &[]);
        }
        one.groups
            .iter()
            .for_each(|(group, list)| encode_group(group, list, buffer));
        if let Some(poller) = &one.poller {
            buffer.record(poller, &[]);
        }
        if let Some(memory) = &one.memory {
            buffer.record(memory, &[]);
        }
        for own in &one.credentials {
            buffer.record(own, &[]);
        }
        for (data, bytes) in &one.data {
            buffer.record(data, bytes);
        }
    }
    for poller in &tree.ring_strangers {
        buffer.record(poller, &[]);
    }
    for handle in &tree.ring_handles {
        buffer.record(handle, &[]);
    }
}

/// Appends the records from which the module restores the rings of the process at index `place`.
pub(crate) fn objects(tree: &Tree, place: usize, buffer: &mut Buffer) {
    let Some(image) = tree.processes.get(place) else {
        return;
    };
    for one in &tree.rings {
        let mut descriptors = image.descriptors.iter();
        let Some(descriptor) = descriptors.find(|descriptor| descriptor.file.get() == one.id())
        else {
            continue;
        };
        for (data, bytes) in &one.data {
            let mut here = *data;
            here.fd = descriptor.fd;
            buffer.record(&here, bytes);
        }
        for (group, list) in &one.groups {
            let mut here = *group;
            here.fd = descriptor.fd;
            encode_group(&here, list, buffer);
        }
        for own in &one.credentials {
            let mut here = *own;
            here.fd = descriptor.fd;
            buffer.record(&here, &[]);
        }
        let mut here = one.ring;
        here.fd = descriptor.fd;
        buffer.record(&here, &[]);
    }
}

/// Returns whether the registered files, buffers and eventfd of a ring are sorted, in range, and refer to suitable
/// files.
fn has_slots(tree: &Tree, one: &RingImage) -> bool {
    let place = |slot: &RingSlot| (slot.kind.get() == SLOT_BUFFER, slot.index.get());
    let is_ordered = one
        .slots
        .windows(2)
        .all(|two| place(&two[0]) < place(&two[1]));
    let is_there = |slot: &RingSlot| {
        let target = tree.file(slot.target.get());
        let is_buffer = slot.kind.get() == SLOT_BUFFER;
        let is_ring = target.is_some_and(|of| of.kind() == FileKind::IoUring);
        target.is_some() != is_buffer && !is_ring && ring::slot(&one.ring, slot).is_ok()
    };
    let eventfd = one.ring.eventfd.get();
    let is_told = tree
        .file(eventfd)
        .is_some_and(|of| of.kind() == FileKind::Eventfd);
    is_ordered && one.slots.iter().all(is_there) && (eventfd == 0 || is_told)
}

/// Checks that each ring belongs to an io_uring file, and that its resources, memory and mappings are consistent.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.rings {
        let id = one.id();
        let Some(file) = tree.file(id) else {
            return Err(ImageError::Unresolved {
                kind: Kind::Ring,
                object: id.into(),
                target: Kind::File,
                reference: id.into(),
            });
        };
        if file.kind() != FileKind::IoUring {
            return invalid(Kind::Ring, id, "wrong file type");
        }
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::Ring, id.into()));
        }
        let has = |setup: u32| one.ring.setup.get() & setup != 0;
        let is_whole = one.poller.is_some() == has(setup::SQPOLL)
            && (one.memory.is_none() || has(setup::NO_MMAP))
            && one
                .credentials
                .iter()
                .all(|own| ring::credentials(own).is_ok());
        if ring::ring(&one.ring).is_err() || !is_whole {
            return invalid(Kind::Ring, id, "invalid io_uring parameters");
        }
        if !has_slots(tree, one) {
            return invalid(
                Kind::RingSlot,
                id,
                "invalid registered file, buffer or eventfd",
            );
        }
        let numbers = one.groups.iter().map(|(group, _)| group.group.get());
        if !numbers.is_sorted_by(|group, next| group < next) {
            return invalid(Kind::RingGroup, id, "duplicate or unsorted buffer groups");
        }
        for (data, bytes) in &one.data {
            let end = data.offset.get().checked_add(bytes.len() as u64);
            if ring::data(data, bytes).is_err() || end.is_none_or(|end| end > one.size(data)) {
                return invalid(Kind::RingData, id, "the data is outside the ring's memory");
            }
        }
    }
    for one in &tree.ring_handles {
        let id = one.file.get();
        if !seen.contains(&id) || ring::handle(one).is_err() {
            return invalid(Kind::RingHandle, id, "invalid registered ring");
        }
    }
    for one in tree.processes.iter().flat_map(|image| &image.vmas) {
        let is_ring = tree
            .file(one.file.get())
            .is_some_and(|of| of.kind() == FileKind::IoUring);
        if is_ring != (one.flags.get() & vma::RING != 0) {
            return Err(ImageError::Invalid {
                kind: Kind::Vma,
                object: one.start.get(),
                reason: "the mapped file has the wrong type",
            });
        }
    }
    Ok(())
}

/// Checks that each io_uring file has a ring record and ring memory, which starts with the head and tail indices.
pub(crate) fn complete(tree: &Tree) -> Result<(), ImageError> {
    let described: HashSet<u32> = tree.rings.iter().map(RingImage::id).collect();
    let mut rings = tree
        .files
        .iter()
        .filter(|of| of.kind() == FileKind::IoUring);
    if !rings.all(|of| described.contains(&of.id())) {
        return Err(ImageError::Missing(Kind::Ring));
    }
    match tree.rings.iter().all(|one| !one.data.is_empty()) {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::RingData)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::file::OpenFile;
    use pmig_image::process::Image;
    use pmig_wire::file::File;
    use pmig_wire::io_uring::RingHandle;
    use pmig_wire::io_uring::REGION_BUFFERS;
    use pmig_wire::mm::Vma;
    use zerocopy::FromZeros;

    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        let mut file = File::new_zeroed();
        file.id.set(3);
        file.kind.set(FileKind::IoUring as u16);
        tree.files.push(OpenFile {
            file,
            path: Vec::new(),
        });
        let mut ring = Ring::new_zeroed();
        ring.file.set(3);
        ring.sq_entries.set(8);
        ring.cq_entries.set(16);
        ring.clock.set(libc::CLOCK_MONOTONIC as u32);
        let mut data = RingData::new_zeroed();
        data.file.set(3);
        let mut image = RingImage::from(ring);
        image.data.push((data, vec![1; 4096]));
        tree.rings.push(image);
        tree
    }

    #[test]
    fn a_ring_is_complete_with_its_memory() {
        let mut tree = tree();
        assert_eq!(validate(&tree), Ok(()));
        assert_eq!(complete(&tree), Ok(()));
        tree.rings[0].data.clear();
        assert_eq!(complete(&tree), Err(ImageError::Missing(Kind::RingData)));
        tree.rings.clear();
        assert_eq!(complete(&tree), Err(ImageError::Missing(Kind::Ring)));
    }

    #[test]
    fn invalid_rings_are_refused() {
        for (change, reason) in [
            (
                (|tree| tree.rings[0].ring.sq_entries.set(7)) as fn(&mut Tree),
                "invalid io_uring parameters",
            ),
            (
                |tree| tree.rings[0].ring.setup.set(setup::SQPOLL),
                "invalid io_uring parameters",
            ),
            (
                |tree| tree.rings[0].memory = Some(RingMemory::new_zeroed()),
                "invalid io_uring parameters",
            ),
            (
                |tree| tree.rings[0].data[0].0.offset.set(4096),
                "the data is outside the ring's memory",
            ),
            (
                |tree| tree.rings[0].slots.push(RingSlot::new_zeroed()),
                "invalid registered file, buffer or eventfd",
            ),
            (
                |tree| tree.rings[0].ring.eventfd.set(3),
                "invalid registered file, buffer or eventfd",
            ),
            (
                |tree| tree.rings[0].groups = vec![(RingGroup::new_zeroed(), Vec::new()); 2],
                "duplicate or unsorted buffer groups",
            ),
            (
                |tree| tree.rings[0].data[0].0.region.set(REGION_BUFFERS),
                "the data is outside the ring's memory",
            ),
            (
                |tree| tree.ring_handles.push(RingHandle::new_zeroed()),
                "invalid registered ring",
            ),
            (
                |tree| tree.files[0].file.kind.set(FileKind::Epoll as u16),
                "wrong file type",
            ),
            (
                |tree| {
                    let mut one = Vma::new_zeroed();
                    one.file.set(3);
                    tree.processes[0].vmas.push(one);
                },
                "the mapped file has the wrong type",
            ),
        ] {
            let mut tree = tree();
            change(&mut tree);
            let found = validate(&tree);
            let is_expected =
                matches!(found, Err(ImageError::Invalid { reason: why, .. }) if why == reason);
            assert!(is_expected, "{found:?} is not {reason}");
        }
    }

    #[test]
    fn a_long_buffer_list_spans_several_records() {
        let mut tree = tree();
        let mut group = RingGroup::new_zeroed();
        group.file.set(3);
        let buffers = |first: u64| {
            (first..first + 300).flat_map(|number| {
                let mut bytes = (number * 4096).to_le_bytes().to_vec();
                bytes.extend([0, 16, 0, 0, number as u8, 0, 0, 0]);
                bytes
            })
        };
        // Records that cause an obstacle must survive encoding.
        tree.ring_strangers.push(RingPoller::new_zeroed());
        let mut other = group;
        other.group.set(1);
        tree.rings[0].groups = vec![(group, buffers(1).collect()), (other, buffers(9).collect())];
        let mut buffer = Buffer::default();
        encode(&tree, &mut buffer);
        let mut again = Tree::from(Image::empty(5));
        for record in pmig_wire::record::Reader::new(&buffer.0) {
            take(&mut again, &mut 0, &record.expect("records")).expect("rings");
        }
        assert_eq!(again.rings, tree.rings);
        assert_eq!(again.ring_strangers, tree.ring_strangers);
    }

    #[test]
    fn the_module_gets_the_descriptor() {
        let mut tree = tree();
        let mut descriptor = pmig_wire::file::Descriptor::new_zeroed();
        descriptor.fd.set(9);
        descriptor.file.set(3);
        tree.processes[0].descriptors.push(descriptor);
        let mut buffer = Buffer::default();
        objects(&tree, 0, &mut buffer);
        let kinds: Vec<_> = pmig_wire::record::Reader::new(&buffer.0)
            .map(|record| record.expect("records"))
            .collect();
        let (data, _) = kinds[0].parse::<RingData>().expect("memory first");
        let (ring, _) = kinds[1].parse::<Ring>().expect("then the ring");
        assert_eq!((data.fd.get(), ring.fd.get()), (9, 9));
    }
}
