// SPDX-License-Identifier: GPL-2.0
//! Captures fanotify groups and their marks.

use crate::fsnotify::capture::watchers;
use crate::fsnotify::capture::Search;
use crate::fsnotify::capture::Target;
use crate::fsnotify::capture::Words;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::CaptureError;
use pmig_image::fsnotify::Mark;
use pmig_image::tree::Tree;
use pmig_wire::event::Fanotify;
use pmig_wire::event::FanotifyMark;
use pmig_wire::event::FANOTIFY_FLAGS;
use pmig_wire::file::FileKind;

/// Captures the fanotify groups.
pub(crate) fn describe(
    tree: &mut Tree,
    search: &mut Search,
    capture_mode: CaptureMode,
) -> Result<(), CaptureError> {
    let mut groups = Vec::new();
    let mut marks = Vec::new();
    for of in watchers(tree, FileKind::Fanotify, capture_mode, shown)? {
        groups.push(Fanotify {
            file: of.id.into(),
            waiting: of.waiting.into(),
            flags: of.shown.flags.into(),
            event_flags: of.shown.event_flags.into(),
        });
        // A group with permission events cannot migrate, and looking up its files could trigger such an event.
        let moves = of.shown.flags & !FANOTIFY_FLAGS == 0;
        for one in of.shown.marks.into_iter().filter(|_| moves) {
            let target = one.target.as_ref();
            let found =
                target.and_then(|target| search.find(tree, target).or_else(|| search.walk(target)));
            let (path, mode) = found.unwrap_or_default();
            let mark = FanotifyMark {
                file: of.id.into(),
                flags: one.flags.into(),
                mask: one.mask.into(),
                ignored: one.ignored.into(),
                mode: mode.into(),
            };
            marks.push(Mark { mark, path });
        }
    }
    tree.fanotifies = groups;
    tree.marks = marks;
    Ok(())
}

/// A fanotify group as fdinfo shows it.
#[derive(Debug, PartialEq, Eq)]
struct GroupInfo {
    flags: u32,
    event_flags: u32,
    marks: Vec<MarkInfo>,
}

/// A mark as fdinfo shows it.
#[derive(Debug, PartialEq, Eq)]
struct MarkInfo {
    flags: u32,
    mask: u32,
    ignored: u32,
    /// `None` for a mark on a mount, a file system or a mount namespace.
    target: Option<Target>,
}

/// Parses the fdinfo of a group. Its first line looks like `fanotify flags:10 event-flags:8000`.
fn shown(text: &str) -> Option<GroupInfo> {
    let lines = text.lines();
    let mut lines = lines.filter_map(|line| line.strip_prefix("fanotify "));
    let words = Words::of(lines.next()?);
    Some(GroupInfo {
        flags: words.number("flags")?,
        event_flags: words.number("event-flags")?,
        marks: lines.map(mark).collect::<Option<_>>()?,
    })
}

/// Parses a line such as `ino:61af sdev:fe00001 mflags:40 mask:8 ignored_mask:1 fhandle-bytes:8 fhandle-type:1
/// f_handle:af610000d0a0ab05`.
fn mark(line: &str) -> Option<MarkInfo> {
    let words = Words::of(line);
    Some(MarkInfo {
        flags: words.number("mflags")?,
        mask: words.number("mask")?,
        ignored: words.number("ignored_mask")?,
        target: Target::of(&words),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_read() {
        let text = "pos:\t0\nflags:\t02004002\nfanotify flags:12 event-flags:8002\n\
                    fanotify ino:61af sdev:fe00001 mflags:40 mask:8000008 ignored_mask:1 \
                    fhandle-bytes:8 fhandle-type:1 f_handle:af610000d0a0ab05\n\
                    fanotify mnt_id:1c mflags:0 mask:20 ignored_mask:0\n\
                    fanotify sdev:16 mflags:0 mask:20 ignored_mask:0\n";
        let found = shown(text).expect("readable");
        assert_eq!((found.flags, found.event_flags), (0x12, 0x8002));
        let [file, mount, system] = found.marks.as_slice() else {
            panic!("{found:?}");
        };
        assert_eq!((file.flags, file.mask, file.ignored), (0x40, 0x800_0008, 1));
        assert_eq!(file.target.as_ref().map(|one| one.inode), Some(0x61af));
        assert_eq!((&mount.target, &system.target), (&None, &None));
        assert_eq!(shown("pos:\t0\n"), None);
    }
}
