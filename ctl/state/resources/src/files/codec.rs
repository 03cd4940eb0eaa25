// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the unlinked names by which files were opened, locks without a file descriptor, and
//! unread `seq_file` text.

use crate::locks::validate::lock;
use pmig_host::paths::is_plain;
use pmig_image::error::ImageError;
use pmig_image::files::UnreadText;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_LOCKS;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::file::DetachedLock;
use pmig_wire::file::FileKind;
use pmig_wire::file::FormerName;
use pmig_wire::file::LockKind;
use pmig_wire::kernel_file::KernelText;
use pmig_wire::kernel_file::KERNEL_TEXT_FIRST;
use pmig_wire::kernel_file::KERNEL_TEXT_INCOMPLETE;
use pmig_wire::kernel_file::MAX_KERNEL_TEXT;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

/// Decodes one record of this module. `size` accumulates the bytes of `seq_file` text.
pub(crate) fn take(
    tree: &mut Tree,
    size: &mut usize,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let kind = record.kind;
    let is_within_limits = match kind {
        Kind::DetachedLock => {
            let (one, _) = record.parse::<DetachedLock>().map_err(ImageError::Decode)?;
            tree.detached_locks.push(one.lock);
            tree.detached_locks.len() <= MAX_LOCKS
        }
        Kind::FormerName => {
            let (one, path) = record.parse::<FormerName>().map_err(ImageError::Decode)?;
            let id = one.file.get();
            if tree.former_names.insert(id, path.to_vec()).is_some() {
                return Err(ImageError::Duplicate(kind, id.into()));
            }
            tree.former_names.len() <= MAX_FILES
        }
        _ => {
            let (one, bytes) = record.parse::<KernelText>().map_err(ImageError::Decode)?;
            take_text(tree, one, bytes)?;
            *size = size.saturating_add(bytes.len());
            *size <= MAX_KERNEL_TEXT && tree.unread_texts.len() <= MAX_FILES
        }
    };
    match is_within_limits {
        true => Ok(()),
        false => Err(ImageError::TooMany(kind)),
    }
}

fn take_text(tree: &mut Tree, one: &KernelText, bytes: &[u8]) -> Result<(), ImageError> {
    let (id, flags) = (one.file.get(), one.flags.get());
    match tree.unread_texts.get_mut(&id) {
        Some(text) if flags == 0 => text.bytes.extend_from_slice(bytes),
        None if flags & !KERNEL_TEXT_INCOMPLETE == KERNEL_TEXT_FIRST => {
            let text = UnreadText {
                bytes: bytes.to_vec(),
                is_complete: flags & KERNEL_TEXT_INCOMPLETE == 0,
            };
            tree.unread_texts.insert(id, text);
        }
        _ => return invalid(Kind::KernelText, id.into(), "wrong flags"),
    }
    Ok(())
}

pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for lock in &tree.detached_locks {
        buffer.record(&DetachedLock { lock: *lock }, &[]);
    }
    for (id, path) in &tree.former_names {
        buffer.record(&FormerName { file: (*id).into() }, path);
    }
    for id in tree.unread_texts.keys() {
        encode_text(tree, *id, (0, 0), buffer);
    }
}

/// Appends the unread text of an open file, if any. The module finds the file as `fd` in the table of thread `tid`.
pub(crate) fn encode_text(tree: &Tree, id: u32, (tid, fd): (u32, u32), buffer: &mut Buffer) {
    let Some((text, of)) = tree.unread_texts.get(&id).zip(tree.file(id)) else {
        return;
    };
    let flags = match text.is_complete {
        true => KERNEL_TEXT_FIRST,
        false => KERNEL_TEXT_FIRST | KERNEL_TEXT_INCOMPLETE,
    };
    let first = KernelText {
        file: id.into(),
        fd: fd.into(),
        tid: tid.into(),
        flags: flags.into(),
        position: of.file.position,
    };
    for (record, piece) in first.pieces(&text.bytes) {
        buffer.record(&record, piece);
    }
}

/// Checks that each record belongs to a file that can have that state.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let file = |kind, id: u32| resolve(tree, kind, id.into(), id);
    for one in &tree.detached_locks {
        lock(tree, one)?;
        let kind = LockKind::from_wire(one.kind.get());
        if !matches!(kind, Some(LockKind::Whole | LockKind::OpenFile)) {
            let id = one.file.get().into();
            return invalid(
                Kind::DetachedLock,
                id,
                "such a lock needs a file descriptor",
            );
        }
    }
    for (id, path) in &tree.former_names {
        let of = file(Kind::FormerName, *id)?;
        if !of.can_be_offered() || !is_plain(path) || path.len() >= libc::PATH_MAX as usize {
            return invalid(Kind::FormerName, (*id).into(), "invalid former name");
        }
    }
    for id in tree.unread_texts.keys() {
        if file(Kind::KernelText, *id)?.kind() != FileKind::Kernel {
            return invalid(Kind::KernelText, (*id).into(), "not a pseudo-file");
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
    use pmig_wire::file::FileLock;
    use zerocopy::FromZeros;

    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        tree.files.push(file(1, FileKind::Regular, "/srv/new"));
        tree.files.push(file(2, FileKind::Kernel, "/proc/5/maps"));
        tree.former_names.insert(1, b"/srv/old".to_vec());
        tree.detached_locks.push(FileLock {
            file: 1.into(),
            kind: (LockKind::Whole as u32).into(),
            last: u64::MAX.into(),
            ..FileLock::new_zeroed()
        });
        let text = UnreadText {
            bytes: (0..=250).cycle().take(100_000).collect(),
            is_complete: true,
        };
        tree.unread_texts.insert(2, text);
        tree
    }

    #[test]
    fn records_round_trip() {
        assert_eq!(Tree::from_records(&tree().to_records()), Ok(tree()));
    }

    #[test]
    fn values_of_a_peer_are_checked() {
        let changes: [fn(&mut Tree); 7] = [
            |tree| tree.detached_locks[0].file.set(3),
            |tree| tree.detached_locks[0].kind.set(LockKind::Lease as u32),
            |tree| tree.detached_locks[0].start.set(u64::MAX),
            |tree| drop(tree.former_names.insert(1, b"/srv/../old".to_vec())),
            |tree| drop(tree.former_names.insert(2, b"/srv/old".to_vec())),
            |tree| tree.files[1].file.kind.set(FileKind::Regular as u16),
            |tree| {
                let text = tree.unread_texts.get_mut(&2).expect("a text");
                text.bytes.resize(MAX_KERNEL_TEXT + 1, 0);
            },
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = tree();
            change(&mut tree);
            assert!(Tree::from_records(&tree.to_records()).is_err(), "{index}");
        }
    }
}
