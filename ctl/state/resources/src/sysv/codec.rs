// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the image records of System V IPC objects.

use pmig_image::error::ImageError;
use pmig_image::process::Image;
use pmig_image::records::charge;
use pmig_image::records::push_record;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::sysv::is_attached;
use pmig_image::sysv::Semaphores;
use pmig_image::sysv::Sysv;
use pmig_image::sysv::SysvMessage;
use pmig_image::sysv::Undo;
use pmig_image::tree::Tree;
use pmig_wire::mm::vma;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::sysv::Ipc;
use pmig_wire::sysv::QueuedMessage;
use pmig_wire::sysv::Semaphore;
use pmig_wire::sysv::SemaphoreSet;
use pmig_wire::sysv::SemaphoreUndo;
use pmig_wire::sysv::FLAGS;
use pmig_wire::sysv::MAX_SEMAPHORES;
use std::collections::HashMap;
use std::collections::HashSet;
use zerocopy::FromBytes;
use zerocopy::IntoBytes;

/// Maximum number of objects of one kind: the kernel's limit with `ipcmni_extend`.
const MAX_OBJECTS: usize = 1 << 24;
/// Maximum number of `SEM_UNDO` records.
const MAX_UNDOS: usize = 1 << 20;
/// Maximum total size of all messages, including record overhead.
const MAX_BYTES: usize = 1 << 30;
/// Message bytes per record.
const PIECE: usize = 32 * 1024;
/// The largest value of a semaphore (`SEMVMX`).
const MAX_VALUE: u32 = 32767;
/// `-1`, which `IPC_SET` rejects as an invalid ID.
const NOBODY: u32 = u32::MAX;

fn parse<'a, T: pmig_wire::record::Payload>(
    record: &Record<'a>,
) -> Result<(&'a T, &'a [u8]), ImageError> {
    record.parse().map_err(ImageError::Decode)
}

fn push<T>(list: &mut Vec<T>, kind: Kind, most: usize, value: T) -> Result<(), ImageError> {
    if list.len() >= most {
        return Err(ImageError::TooMany(kind));
    }
    list.push(value);
    Ok(())
}

/// Decodes one record of this module. `size` accumulates the size of all message records.
pub(crate) fn take(
    sysv: &mut Sysv,
    size: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::SharedMemory => push_record(&mut sysv.segments, MAX_OBJECTS, record),
        Kind::SemaphoreSet => {
            let (set, tail) = parse::<SemaphoreSet>(record)?;
            let all = <[Semaphore]>::ref_from_bytes(tail);
            let Ok(all) = all else {
                return invalid(kind, set.ipc.id.into(), "the semaphores are truncated");
            };
            let one = Semaphores {
                set: *set,
                all: all.to_vec(),
            };
            push(&mut sysv.sets, kind, MAX_OBJECTS, one)
        }
        Kind::SemaphoreUndo => {
            let (undo, tail) = parse::<SemaphoreUndo>(record)?;
            let (adjustments, rest) = tail.as_chunks();
            if !rest.is_empty() {
                return invalid(kind, undo.set.into(), "the adjustments are truncated");
            }
            let one = Undo {
                undo: *undo,
                adjustments: adjustments
                    .iter()
                    .map(|bytes| i16::from_le_bytes(*bytes))
                    .collect(),
            };
            push(&mut sysv.undos, kind, MAX_UNDOS, one)
        }
        Kind::MessageQueue => push_record(&mut sysv.queues, MAX_OBJECTS, record),
        _ => message(sysv, size, record),
    }
}

/// Decodes a `QueuedMessage` record. One with `goes_on` set continues the previous message.
fn message(sysv: &mut Sysv, size: &mut usize, record: &Record<'_>) -> Result<(), ImageError> {
    let (message, bytes) = parse::<QueuedMessage>(record)?;
    charge(size, MAX_BYTES, record)?;
    let queue = message.queue.get();
    let last = sysv.messages.last_mut();
    match (message.goes_on.get(), last) {
        (0, _) => {
            sysv.messages.push(SysvMessage {
                queue,
                kind: message.kind.get(),
                bytes: bytes.to_vec(),
            });
            Ok(())
        }
        (1, Some(last)) if last.queue == queue && last.kind == message.kind.get() => {
            last.bytes.extend_from_slice(bytes);
            Ok(())
        }
        _ => invalid(Kind::QueuedMessage, queue.into(), "it continues no message"),
    }
}

/// Appends the records of the objects, without messages and `SEM_UNDO` adjustments.
pub(crate) fn objects(sysv: &Sysv, out: &mut Buffer) {
    for one in &sysv.segments {
        out.record(one, &[]);
    }
    for one in &sysv.sets {
        out.record(&one.set, one.all.as_bytes());
    }
    for one in &sysv.queues {
        out.record(one, &[]);
    }
}

/// Appends all System V records.
pub(crate) fn encode(sysv: &Sysv, out: &mut Buffer) {
    objects(sysv, out);
    for one in &sysv.undos {
        let bytes = one.adjustments.iter().flat_map(|value| value.to_le_bytes());
        out.record(&one.undo, &bytes.collect::<Vec<u8>>());
    }
    for one in &sysv.messages {
        let head = |goes_on: u32| QueuedMessage {
            queue: one.queue.into(),
            goes_on: goes_on.into(),
            kind: one.kind.into(),
        };
        let (first, rest) = one.bytes.split_at(one.bytes.len().min(PIECE));
        out.record(&head(0), first);
        for piece in rest.chunks(PIECE) {
            out.record(&head(1), piece);
        }
    }
}

fn common(
    kind: Kind,
    all: impl Iterator<Item = Ipc>,
    seen: &mut HashSet<u32>,
) -> Result<(), ImageError> {
    let mut keys = HashSet::new();
    for ipc in all {
        let id = ipc.id.get();
        let wrong = |reason| invalid(kind, id.into(), reason);
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(kind, id.into()));
        }
        if i32::try_from(id).is_err() {
            return wrong("identifier out of range");
        }
        if ipc.mode.get() & !0o777 != 0 || ipc.flags.get() & !FLAGS != 0 {
            return wrong("unknown flags");
        }
        let owners = [ipc.uid, ipc.gid, ipc.creator_uid, ipc.creator_gid];
        if owners.iter().any(|owner| owner.get() == NOBODY) {
            return wrong("invalid UID or GID");
        }
        if ipc.key.get() != 0 && !keys.insert(ipc.key.get()) {
            return wrong("duplicate key");
        }
    }
    Ok(())
}

/// Checks that values are within the kernel's limits and that references resolve.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let sysv = &tree.sysv;
    let mut segments = HashSet::new();
    let doomed = pmig_wire::sysv::SEGMENT_DOOMED;
    common(
        Kind::SharedMemory,
        // The key of a segment marked `SHM_DEST` may have been reused.
        sysv.segments.iter().map(|one| {
            let mut ipc = one.ipc;
            if ipc.flags.get() & doomed != 0 {
                ipc.key.set(0);
            }
            ipc
        }),
        &mut segments,
    )?;
    for one in &sysv.segments {
        if one.size.get() == 0 || i64::try_from(one.size.get()).is_err() {
            return invalid(
                Kind::SharedMemory,
                one.ipc.id.into(),
                "segment size out of range",
            );
        }
    }
    for image in &tree.processes {
        attachments(tree, image)?;
    }
    let mut sets = HashSet::new();
    common(
        Kind::SemaphoreSet,
        sysv.sets.iter().map(|one| one.set.ipc),
        &mut sets,
    )?;
    let mut counts = HashMap::new();
    for one in &sysv.sets {
        let id = one.set.ipc.id.get();
        let is_good = one.all.iter().all(|one| one.value.get() <= MAX_VALUE);
        if !is_good || one.all.len() > MAX_SEMAPHORES {
            return invalid(Kind::SemaphoreSet, id.into(), "invalid semaphore set");
        }
        counts.insert(id, one.all.len());
    }
    for one in &sysv.undos {
        let (set, tid) = (one.undo.set.get(), one.undo.tid.get());
        let is_known = tid == 0 || tree.place_of_thread(tid).is_some();
        if !is_known
            || counts
                .get(&set)
                .is_some_and(|count| *count != one.adjustments.len())
        {
            return invalid(Kind::SemaphoreUndo, set.into(), "invalid semaphore set");
        }
    }
    let mut queues = HashSet::new();
    common(
        Kind::MessageQueue,
        sysv.queues.iter().map(|one| one.ipc),
        &mut queues,
    )?;
    for one in &sysv.messages {
        if !queues.contains(&one.queue) || one.kind <= 0 {
            return invalid(
                Kind::QueuedMessage,
                one.queue.into(),
                "unknown queue or invalid message type",
            );
        }
    }
    Ok(())
}

fn attachments(tree: &Tree, image: &Image) -> Result<(), ImageError> {
    for one in image.vmas.iter().filter(|one| is_attached(one)) {
        let start = one.start.get();
        let wrong = |reason| invalid(Kind::Vma, start, reason);
        if one.flags.get() & (vma::FILE | vma::SHARED) != vma::FILE | vma::SHARED {
            return wrong("an attached segment is not a shared file mapping");
        }
        // Admission reports a segment without a record.
        let of = tree.file(one.file.get());
        let Some(segment) = of.and_then(|of| tree.segment_of(of)) else {
            continue;
        };
        let length = one.end.get().saturating_sub(start);
        let page = tree.page_size_of(one.file.get());
        let size = segment.size.get().next_multiple_of(page);
        if one.offset.get().saturating_add(length) > size {
            return wrong("the mapping extends beyond the segment");
        }
    }
    Ok(())
}

/// Checks that each attached segment has a record, and each adjustment a set.
pub(crate) fn complete(tree: &Tree) -> Result<(), ImageError> {
    let all = tree.processes.iter().flat_map(|image| &image.vmas);
    for one in all.filter(|one| is_attached(one)) {
        let of = tree.file(one.file.get());
        if of.and_then(|of| tree.segment_of(of)).is_none() {
            return Err(ImageError::Missing(Kind::SharedMemory));
        }
    }
    let has_set = |one: &Undo| {
        let mut sets = tree.sysv.sets.iter();
        sets.any(|other| other.set.ipc.id == one.undo.set)
    };
    match tree.sysv.undos.iter().all(has_set) {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::SemaphoreSet)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::file::OpenFile;
    use pmig_wire::file::File;
    use pmig_wire::file::FileKind;
    use pmig_wire::mm::Vma;
    use pmig_wire::sysv::MessageQueue;
    use pmig_wire::sysv::SharedMemory;
    use zerocopy::FromZeros;

    fn ipc(id: u32) -> Ipc {
        let mut ipc = Ipc::new_zeroed();
        ipc.id.set(id);
        ipc.mode.set(0o600);
        ipc
    }

    /// Builds a process that has attached a two-page segment, uses two semaphores, and has sent messages.
    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        let mut file = File::new_zeroed();
        file.id.set(1);
        file.kind.set(FileKind::Memfd as u16);
        file.inode.set(7);
        let path = b"/SYSV0000abcd".to_vec();
        tree.files.push(OpenFile { file, path });
        let mut one = Vma::new_zeroed();
        one.start.set(0x10_0000);
        one.end.set(0x10_1000);
        one.offset.set(pmig_wire::PAGE_SIZE);
        one.flags
            .set(vma::READ | vma::SHARED | vma::FILE | vma::SYSV);
        one.file.set(1);
        tree.processes[0].vmas.push(one);
        let mut segment = SharedMemory::new_zeroed();
        segment.ipc = ipc(7);
        segment.size.set(5000);
        tree.sysv.segments.push(segment);
        let mut set = SemaphoreSet::new_zeroed();
        set.ipc = ipc(7);
        let mut semaphore = Semaphore::new_zeroed();
        semaphore.value.set(32767);
        let all = vec![semaphore; 2];
        tree.sysv.sets.push(Semaphores { set, all });
        let mut undo = SemaphoreUndo::new_zeroed();
        undo.set.set(7);
        undo.tid.set(5);
        let adjustments = vec![-3, 4];
        tree.sysv.undos.push(Undo { undo, adjustments });
        let mut queue = MessageQueue::new_zeroed();
        queue.ipc = ipc(7);
        tree.sysv.queues.push(queue);
        for length in [0, 5, 3 * PIECE + 1] {
            tree.sysv.messages.push(SysvMessage {
                queue: 7,
                kind: 1 << 40,
                bytes: vec![length as u8; length],
            });
        }
        tree
    }

    #[test]
    fn objects_are_read_as_they_were_written() {
        let tree = tree();
        assert_eq!(validate(&tree), Ok(()));
        assert_eq!(complete(&tree), Ok(()));
        let mut bytes = Buffer::default();
        encode(&tree.sysv, &mut bytes);
        let mut sysv = Sysv::default();
        for record in pmig_wire::record::Reader::new(&bytes.0) {
            take(&mut sysv, &mut 0, &record.expect("a record")).expect("a good record");
        }
        assert_eq!(sysv, tree.sysv);
    }

    #[test]
    fn keys_are_read_from_names() {
        assert_eq!(tree().files[0].segment_key(), Some(0xabcd));
    }

    #[test]
    fn invalid_records_are_refused() {
        let broken = |change: fn(&mut Tree)| {
            let mut tree = tree();
            change(&mut tree);
            validate(&tree).is_err()
        };
        assert!(broken(|tree| tree.sysv.segments[0].size.set(0)));
        assert!(broken(|tree| tree.sysv.segments[0].size.set(u64::MAX)));
        assert!(broken(|tree| tree.sysv.segments[0].size.set(4096)));
        assert!(broken(|tree| tree.sysv.segments[0].ipc.mode.set(0o1600)));
        assert!(broken(|tree| tree.sysv.segments[0].ipc.flags.set(1 << 20)));
        assert!(broken(|tree| tree.sysv.sets[0].set.ipc.uid.set(u32::MAX)));
        assert!(broken(|tree| tree.sysv.sets[0].set.ipc.id.set(1 << 31)));
        assert!(broken(|tree| tree.sysv.sets[0].all[0].value.set(32768)));
        assert!(broken(|tree| tree.sysv.undos[0].adjustments.push(1)));
        assert!(broken(|tree| tree.sysv.undos[0].undo.tid.set(6)));
        assert!(broken(|tree| tree.sysv.messages[0].kind = 0));
        assert!(broken(|tree| tree.sysv.messages[0].queue = 8));
        assert!(broken(|tree| tree.sysv.queues.push(tree.sysv.queues[0])));
        assert!(broken(|tree| tree.processes[0].vmas[0]
            .flags
            .set(vma::SYSV | vma::FILE)));
    }

    #[test]
    fn a_segment_without_a_record_is_noticed() {
        let mut tree = tree();
        tree.sysv.segments.clear();
        assert_eq!(
            complete(&tree),
            Err(ImageError::Missing(Kind::SharedMemory))
        );
    }
}
