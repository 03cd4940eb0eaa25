// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of mount and UTS namespaces that differ from those of the root process.

use crate::mounts;
use crate::namespaces;
use pmig_image::error::ImageError;
use pmig_image::nested_namespaces::numbers;
use pmig_image::nested_namespaces::SubNamespaceImage;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_wire::mount::Space;
use pmig_wire::mount::SpacePath;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

/// Maximum number of spaces.
const MAX_SUB_NAMESPACES: usize = 1 << 10;

/// Decodes a `Space` or `SpacePath` record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    if record.kind == Kind::Space {
        let (own, _) = record.parse::<Space>().map_err(ImageError::Decode)?;
        tree.spaces
            .push(SubNamespaceImage::new((own.mnt.get(), own.uts.get())));
        return match tree.spaces.len() > MAX_SUB_NAMESPACES {
            true => Err(ImageError::TooMany(record.kind)),
            false => Ok(()),
        };
    }
    let (own, path) = record.parse::<SpacePath>().map_err(ImageError::Decode)?;
    let space = tree.spaces.last_mut();
    let space = space.ok_or(ImageError::Missing(Kind::Space))?;
    space.paths.push((own.file.get(), path.to_vec()));
    Ok(())
}

pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for one in &tree.spaces {
        let (mnt, uts) = one.numbers;
        let own = Space {
            mnt: mnt.into(),
            uts: uts.into(),
        };
        buffer.record(&own, &[]);
        mounts::codec::encode(&one.mounts, &one.nodes, buffer);
        if let Some(names) = &one.host_names {
            namespaces::codec::encode_names(names, buffer);
        }
        for (file, path) in &one.paths {
            let file = (*file).into();
            buffer.record(&SpacePath { file }, path);
        }
    }
}

/// Checks that spaces are distinct, and validates their paths, mounts and names like those of the tree.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let first = tree.first().map(numbers);
    for (index, one) in tree.spaces.iter().enumerate() {
        let wrong = |reason| invalid(Kind::Space, index as u64, reason);
        let mut others = tree.spaces.iter().take(index);
        if Some(one.numbers) == first || others.any(|other| other.numbers == one.numbers) {
            return wrong("duplicate namespaces");
        }
        let is_known = |(file, path): &(u32, Vec<u8>)| {
            tree.file(*file).is_some() && path.starts_with(b"/") && !path.contains(&0)
        };
        if !one.paths.iter().all(is_known) {
            return wrong("unknown file or invalid path");
        }
        mounts::codec::validate(&one.as_tree())?;
        one.host_names
            .as_ref()
            .map_or(Ok(()), namespaces::codec::validate_names)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_image::mounts::MountPoint;
    use pmig_image::namespaces::UtsImage;
    use pmig_image::process::Image;
    use pmig_wire::file::FileKind;
    use pmig_wire::mount::MountSource;

    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        tree.files
            .push(file(1, FileKind::Directory, "/tmp/private/tmp/a"));
        let mut space = SubNamespaceImage::new((7, 0));
        space.mounts.push(MountPoint {
            source: MountSource::Host,
            flags: 0,
            path: b"/".to_vec(),
            from: Vec::new(),
        });
        space.host_names = Some(UtsImage {
            host: b"b".to_vec(),
            domain: Vec::new(),
        });
        space.paths.push((1, b"/tmp/a".to_vec()));
        tree.spaces = vec![space, SubNamespaceImage::new((8, 9))];
        tree
    }

    #[test]
    fn records_round_trip() {
        let tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree.clone()));
        let mut image = Image::empty(6);
        let path = |image: &Image| tree.path_for(image, &tree.files[0]).to_vec();
        assert_eq!(path(&image), b"/tmp/private/tmp/a");
        image.namespaces.mnt.set(7);
        assert_eq!(
            (tree.space_of(&image), path(&image)),
            (Some(0), b"/tmp/a".to_vec())
        );
    }

    #[test]
    fn invalid_or_duplicate_spaces_are_refused() {
        let refused = |change: fn(&mut Tree)| {
            let mut tree = tree();
            change(&mut tree);
            assert!(Tree::from_records(&tree.to_records()).is_err());
        };
        refused(|tree| tree.spaces[0].numbers = (0, 0));
        refused(|tree| tree.spaces[1].numbers = (7, 0));
        refused(|tree| tree.spaces[0].paths[0].0 = 2);
        refused(|tree| tree.spaces[0].mounts[0].path = b"/a".to_vec());
    }
}
