// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the image records of POSIX message queues.

use pmig_image::error::ImageError;
use pmig_image::file::OpenFile;
use pmig_image::limits;
use pmig_image::mqueue::PosixMessage;
use pmig_image::mqueue::PosixQueue;
use pmig_image::records::charge;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::mqueue::Mqueue;
use pmig_wire::mqueue::MqueueMessage;
use pmig_wire::mqueue::MqueueNotification;
use pmig_wire::mqueue::NotificationKind;
use pmig_wire::mqueue::MAX_MQUEUE_BYTES;
use pmig_wire::mqueue::MQUEUE_TOO_LARGE;
use pmig_wire::mqueue::PRIORITY_END;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Record;
use std::collections::HashSet;

/// Maximum total size of all messages, including record overhead.
const MAX_BYTES: usize = 1 << 30;
/// Message bytes per record.
const PIECE: usize = 32 * 1024;
/// `HARD_MSGMAX` and `HARD_MSGSIZEMAX` of include/linux/ipc_namespace.h.
const MAX_MESSAGES: u64 = 65536;
const MAX_SIZE: u64 = 16 * 1024 * 1024;
/// `-1` means "unchanged" to `fchown`.
const NOBODY: u32 = u32::MAX;
/// The highest signal number (`_NSIG`).
const LAST_SIGNAL: u32 = 64;

fn parse<'a, T: Payload>(record: &Record<'a>) -> Result<(&'a T, &'a [u8]), ImageError> {
    record.parse().map_err(ImageError::Decode)
}

/// Decodes one record of this module. `size` accumulates the size of all message records.
pub(crate) fn take(
    queues: &mut Vec<PosixQueue>,
    size: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let kind = record.kind;
    if kind == Kind::Mqueue {
        if queues.len() >= limits::MAX_FILES {
            return Err(ImageError::TooMany(kind));
        }
        queues.push(PosixQueue {
            queue: *parse::<Mqueue>(record)?.0,
            messages: Vec::new(),
            notification: None,
        });
        return Ok(());
    }
    let last = queues.last_mut();
    if kind == Kind::MqueueNotification {
        let (one, _) = parse::<MqueueNotification>(record)?;
        let id = one.file.get();
        return match last.filter(|queue| queue.id() == id) {
            None => invalid(kind, id.into(), "it does not follow its queue"),
            Some(queue) => match queue.notification.replace(*one) {
                None => Ok(()),
                Some(_) => Err(ImageError::Duplicate(kind, id.into())),
            },
        };
    }
    let (message, bytes) = parse::<MqueueMessage>(record)?;
    charge(size, MAX_BYTES, record)?;
    let (id, priority) = (message.file.get(), message.priority.get());
    let Some(queue) = last.filter(|queue| queue.id() == id) else {
        return invalid(kind, id.into(), "it does not follow its queue");
    };
    match (message.goes_on.get(), queue.messages.last_mut()) {
        (0, _) => {
            let bytes = bytes.to_vec();
            queue.messages.push(PosixMessage { priority, bytes });
            Ok(())
        }
        (1, Some(last)) if last.priority == priority => {
            last.bytes.extend_from_slice(bytes);
            Ok(())
        }
        _ => invalid(kind, id.into(), "it continues no message"),
    }
}

/// Appends the records of all queues.
pub(crate) fn encode(queues: &[PosixQueue], out: &mut Buffer) {
    for one in queues {
        out.record(&one.queue, &[]);
        if let Some(notification) = &one.notification {
            out.record(notification, &[]);
        }
        for message in &one.messages {
            let head = |goes_on: u32| MqueueMessage {
                file: one.queue.file,
                priority: message.priority.into(),
                goes_on: goes_on.into(),
                reserved: 0.into(),
            };
            let (first, rest) = message.bytes.split_at(message.bytes.len().min(PIECE));
            out.record(&head(0), first);
            for piece in rest.chunks(PIECE) {
                out.record(&head(1), piece);
            }
        }
    }
}

/// Checks that queue names, attributes, messages and notifications are within the kernel's limits.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let is_queue = |of: &&OpenFile| of.kind() == FileKind::MessageQueue;
    for of in tree.files.iter().filter(is_queue) {
        if !of.has(open::UNLINKED) && of.queue_name().is_none() {
            return invalid(Kind::File, of.id().into(), "invalid message queue name");
        }
    }
    let mut seen = HashSet::new();
    for one in &tree.mqueues {
        let id = one.id();
        let of = resolve(tree, Kind::Mqueue, id.into(), id)?;
        if of.kind() != FileKind::MessageQueue {
            return invalid(Kind::Mqueue, id.into(), "wrong file type");
        }
        if !seen.insert(of.object()) {
            return Err(ImageError::Duplicate(Kind::Mqueue, id.into()));
        }
        queue(tree, one)?;
    }
    Ok(())
}

fn queue(tree: &Tree, one: &PosixQueue) -> Result<(), ImageError> {
    let queue = &one.queue;
    let wrong = |reason| invalid(Kind::Mqueue, one.id().into(), reason);
    if queue.flags.get() & !MQUEUE_TOO_LARGE != 0 {
        return wrong("unknown flags");
    }
    let (most, size) = (queue.most.get(), queue.size.get());
    if !(1..=MAX_MESSAGES).contains(&most) || !(1..=MAX_SIZE).contains(&size) {
        return wrong("mq_maxmsg or mq_msgsize out of range");
    }
    if [queue.uid, queue.gid, queue.payer].contains(&NOBODY.into()) {
        return wrong("invalid UID or GID");
    }
    let lengths = one.messages.iter().map(|one| one.bytes.len() as u64);
    let fits = lengths.clone().all(|length| length <= size);
    if !fits || one.messages.len() as u64 > most || lengths.sum::<u64>() > MAX_MQUEUE_BYTES {
        return wrong("the messages exceed the queue's limits");
    }
    if one.messages.iter().any(|one| one.priority >= PRIORITY_END) {
        return wrong("message priority out of range");
    }
    let Some(notification) = &one.notification else {
        return Ok(());
    };
    let (pid, signal) = (notification.pid.get(), notification.signal.get());
    let is_signal = match NotificationKind::from_wire(notification.kind.get()) {
        Some(kind) => kind == NotificationKind::Signal,
        None => return wrong("unknown notification method"),
    };
    if is_signal && !(1..=LAST_SIGNAL).contains(&signal) {
        return wrong("invalid signal");
    }
    match pid == 0 || tree.place_of(pid).is_some() {
        true => Ok(()),
        false => wrong("the process to notify is not in the tree"),
    }
}

/// Checks that each queue has a record, and that a process registered for notification holds an fd of the queue.
pub(crate) fn complete(tree: &Tree) -> Result<(), ImageError> {
    let of = |one: &PosixQueue| tree.file(one.id()).map(OpenFile::object);
    let known: HashSet<_> = tree.mqueues.iter().filter_map(of).collect();
    let is_queue = |of: &&OpenFile| of.kind() == FileKind::MessageQueue;
    let mut files = tree.files.iter().filter(is_queue);
    if !files.all(|of| known.contains(&of.object())) {
        return Err(ImageError::Missing(Kind::Mqueue));
    }
    for one in &tree.mqueues {
        let Some(notification) = &one.notification else {
            continue;
        };
        let place = tree.place_of(notification.pid.get());
        let fd = place.and_then(|place| tree.descriptor_of_queue(one, place));
        if fd.is_none() {
            return Err(ImageError::Missing(Kind::Descriptor));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::file;
    use pmig_image::process::Image;
    use pmig_wire::file::Descriptor;
    use zerocopy::FromZeros;

    /// Builds a process with two open files of a non-empty queue and a `SIGEV_SIGNAL` registration.
    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        for id in [1, 2] {
            let mut of = file(id, FileKind::MessageQueue, "/a queue");
            of.file.inode.set(7);
            tree.files.push(of);
        }
        tree.processes[0].descriptors.push(Descriptor {
            fd: 3.into(),
            file: 2.into(),
            flags: 0.into(),
        });
        let mut queue = Mqueue::new_zeroed();
        queue.file.set(1);
        queue.most.set(3);
        queue.size.set(100_000);
        let mut notification = MqueueNotification::new_zeroed();
        notification.file.set(1);
        notification.pid.set(5);
        notification.kind.set(NotificationKind::Signal as u32);
        notification.signal.set(64);
        let message = |priority: u32, length: usize| PosixMessage {
            priority,
            bytes: vec![length as u8; length],
        };
        tree.mqueues.push(PosixQueue {
            queue,
            messages: vec![
                message(32767, 0),
                message(9, 3 * PIECE + 1),
                message(9, PIECE),
            ],
            notification: Some(notification),
        });
        tree
    }

    #[test]
    fn queues_are_read_as_they_were_written() {
        let tree = tree();
        assert_eq!(validate(&tree), Ok(()));
        assert_eq!(complete(&tree), Ok(()));
        let mut bytes = Buffer::default();
        encode(&tree.mqueues, &mut bytes);
        let mut queues = Vec::new();
        for record in pmig_wire::record::Reader::new(&bytes.0) {
            take(&mut queues, &mut 0, &record.expect("a record")).expect("a good record");
        }
        assert_eq!(queues, tree.mqueues);
    }

    #[test]
    fn descriptors_are_found_by_the_inode() {
        let tree = tree();
        assert_eq!(tree.descriptor_of_queue(&tree.mqueues[0], 0), Some(3));
        assert_eq!(tree.files_of_queue(&tree.mqueues[0]).count(), 2);
    }

    #[test]
    fn invalid_records_are_refused() {
        let broken = |change: fn(&mut Tree)| {
            let mut tree = tree();
            change(&mut tree);
            validate(&tree).is_err()
        };
        assert!(broken(|tree| tree.files[1].path = b"/a/b".to_vec()));
        assert!(broken(|tree| tree.files[1].path = b"/".to_vec()));
        assert!(broken(|tree| tree.mqueues[0].queue.file.set(3)));
        assert!(broken(|tree| tree.mqueues[0].queue.most.set(2)));
        assert!(broken(|tree| tree.mqueues[0].queue.most.set(65537)));
        assert!(broken(|tree| tree.mqueues[0].queue.size.set(PIECE as u64)));
        assert!(broken(|tree| tree.mqueues[0].queue.size.set(1 << 25)));
        assert!(broken(|tree| tree.mqueues[0].queue.flags.set(2)));
        assert!(broken(|tree| tree.mqueues[0].queue.payer.set(NOBODY)));
        assert!(broken(|tree| tree.mqueues[0].messages[0].priority = 32768));
        assert!(broken(|tree| tree.mqueues.push(tree.mqueues[0].clone())));
        let told = |change: fn(&mut MqueueNotification)| {
            let mut tree = tree();
            change(tree.mqueues[0].notification.as_mut().expect("one"));
            validate(&tree).is_err()
        };
        assert!(told(|one| one.pid.set(6)));
        assert!(told(|one| one.kind.set(0)));
        assert!(told(|one| one.signal.set(65)));
    }

    #[test]
    fn missing_records_are_noticed() {
        let mut lost = tree();
        lost.mqueues.clear();
        assert_eq!(complete(&lost), Err(ImageError::Missing(Kind::Mqueue)));
        let mut lost = tree();
        lost.processes[0].descriptors.clear();
        assert_eq!(complete(&lost), Err(ImageError::Missing(Kind::Descriptor)));
    }
}
