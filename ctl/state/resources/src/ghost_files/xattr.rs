// SPDX-License-Identifier: GPL-2.0
//! Captures the extended attributes, including ACLs, of files that the destination creates.

use crate::ghost_files::capture::link_of;
use pmig_files::held;
use pmig_files::held::HeldFile;
use pmig_files::xattrs::belongs_to_file;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::filesync::FileAttribute;
use pmig_image::tree::Tree;
use pmig_sys::xattr;
use pmig_wire::file::FileKind;
use pmig_wire::filesync::MAX_ATTRIBUTE;
use std::cell::LazyCell;

/// Reads the extended attributes of all ghost files and offered files. In a survey, files may disappear meanwhile.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let mut all = Vec::new();
    {
        let (uses, places) = (LazyCell::new(|| tree.uses()), held::places(tree));
        let mut groups = tree.made();
        groups.extend(tree.offered().into_iter().map(|offer| {
            // The `Contents` record names this open file.
            let mut group = vec![offer.first];
            group.extend(offer.group);
            group
        }));
        for group in groups {
            let Some((of, link)) = link_of(tree, &uses, &places, &group) else {
                continue;
            };
            if matches!(of.kind(), FileKind::Fifo | FileKind::Directory) {
                continue;
            }
            let attributes = held::unless_closed(read(of, &link), capture_mode);
            let what = format!("read the extended attributes of {}", of.display());
            all.extend(attributes.map_err(io(what))?.unwrap_or_default());
        }
    }
    all.sort_by_key(|one| one.file);
    tree.attributes = all;
    Ok(())
}

fn read(of: &OpenFile, link: &str) -> std::io::Result<Vec<FileAttribute>> {
    let held = HeldFile::open(of, link)?;
    let attribute = |(name, value): (Vec<u8>, Vec<u8>)| FileAttribute {
        file: of.id(),
        value: (name.len() + value.len() <= MAX_ATTRIBUTE).then_some(value),
        name,
    };
    let all = xattr::all(&held.path(), belongs_to_file)?;
    Ok(all.into_iter().map(attribute).collect())
}
