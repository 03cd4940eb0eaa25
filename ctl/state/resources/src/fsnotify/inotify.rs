// SPDX-License-Identifier: GPL-2.0
//! Captures inotify instances and their watches.

use crate::fsnotify::capture::watchers;
use crate::fsnotify::capture::Search;
use crate::fsnotify::capture::Target;
use crate::fsnotify::capture::Words;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::CaptureError;
use pmig_image::fsnotify::Watch;
use pmig_image::tree::Tree;
use pmig_wire::event::Inotify;
use pmig_wire::event::InotifyWatch;
use pmig_wire::file::FileKind;
use std::collections::HashMap;

/// The bytes of unread events of the instances that report reads, by file ID. Later events are the capture's own.
#[derive(Default)]
pub(crate) struct EarlyCounts(HashMap<u32, u32>);

pub(crate) fn count_early(
    tree: &Tree,
    counts: &mut EarlyCounts,
    capture_mode: CaptureMode,
) -> Result<(), CaptureError> {
    const READS: u32 = libc::IN_ACCESS | libc::IN_OPEN | libc::IN_CLOSE_NOWRITE;
    for of in watchers(tree, FileKind::Inotify, capture_mode, shown)? {
        if of.shown.iter().any(|watch| watch.mask & READS != 0) {
            counts.0.insert(of.id, of.waiting);
        }
    }
    Ok(())
}

/// Captures the inotify instances.
pub(crate) fn describe(
    tree: &mut Tree,
    search: &mut Search,
    early: &EarlyCounts,
    capture_mode: CaptureMode,
) -> Result<(), CaptureError> {
    let mut inotifies = Vec::new();
    let mut watches = Vec::new();
    for of in watchers(tree, FileKind::Inotify, capture_mode, shown)? {
        inotifies.push(Inotify {
            file: of.id.into(),
            waiting: early.0.get(&of.id).copied().unwrap_or(of.waiting).into(),
        });
        for one in of.shown {
            let (path, mode) = search
                .find(tree, &one.target)
                .or_else(|| search.deleted(tree, &one.target))
                .or_else(|| search.walk(&one.target))
                .unwrap_or_default();
            let watch = InotifyWatch {
                file: of.id.into(),
                number: one.number.into(),
                mask: one.mask.into(),
                mode: mode.into(),
            };
            watches.push(Watch { watch, path });
        }
    }
    tree.inotifies = inotifies;
    tree.watches = watches;
    Ok(())
}

/// A watch as fdinfo shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct WatchInfo {
    number: u32,
    mask: u32,
    target: Target,
}

fn shown(text: &str) -> Option<Vec<WatchInfo>> {
    let lines = text.lines();
    let lines = lines.filter_map(|line| line.strip_prefix("inotify "));
    lines.map(line).collect()
}

/// Parses a line such as `wd:1 ino:61af sdev:fe00001 mask:fc6 ignored_mask:0 fhandle-bytes:8 fhandle-type:1
/// f_handle:af610000d0a0ab05`.
fn line(line: &str) -> Option<WatchInfo> {
    let words = Words::of(line);
    Some(WatchInfo {
        number: words.number("wd")?,
        mask: words.number("mask")?,
        target: Target::of(&words)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_are_read() {
        let text = "pos:\t0\nflags:\t02000000\n\
                    inotify wd:1f ino:61af sdev:fe00001 mask:84000fc6 ignored_mask:0 \
                    fhandle-bytes:8 fhandle-type:1 f_handle:af610000d0a0ab05\n\
                    inotify wd:1 ino:2 sdev:16 mask:2 ignored_mask:0 \n";
        let all = shown(text).expect("readable");
        assert_eq!(all.len(), 2);
        assert_eq!((all[0].number, all[0].target.inode), (31, 0x61af));
        assert_eq!(all[0].target.device, libc::makedev(0xfe, 1));
        assert_eq!(all[0].mask, 0x8400_0fc6);
        let bytes = vec![0xaf, 0x61, 0, 0, 0xd0, 0xa0, 0xab, 5];
        assert_eq!(all[0].target.handle, Some((1, bytes)));
        assert_eq!((all[1].target.device, &all[1].target.handle), (0x16, &None));
        assert_eq!(shown("inotify wd:1 ino:2\n"), None);
        assert_eq!(shown("pos:\t0\n"), Some(Vec::new()));
    }
}
