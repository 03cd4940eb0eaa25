// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the image records of BPF maps.

use pmig_image::bpf::BpfImage;
use pmig_image::error::ImageError;
use pmig_image::file::OpenFile;
use pmig_image::limits;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::bpf::BpfData;
use pmig_wire::bpf::MAX_BPF_BYTES;
use pmig_wire::file::FileKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::collections::HashSet;

/// Bytes of map elements per record.
const PIECE: usize = 32 * 1024;

/// Decodes a `BpfMap` or `BpfData` record.
pub(crate) fn take(maps: &mut Vec<BpfImage>, record: &Record<'_>) -> Result<(), ImageError> {
    if record.kind == Kind::BpfMap {
        if maps.len() >= limits::MAX_FILES {
            return Err(ImageError::TooMany(record.kind));
        }
        maps.push(BpfImage {
            map: *record.parse().map_err(ImageError::Decode)?.0,
            elements: Vec::new(),
        });
        return Ok(());
    }
    let (data, bytes) = record.parse::<BpfData>().map_err(ImageError::Decode)?;
    match maps.last_mut().filter(|one| one.map.file == data.file) {
        None => invalid(
            record.kind,
            data.file.get().into(),
            "it does not follow its BPF map",
        ),
        Some(one) if (one.elements.len() + bytes.len()) as u64 > MAX_BPF_BYTES => {
            Err(ImageError::TooMany(record.kind))
        }
        Some(one) => {
            one.elements.extend_from_slice(bytes);
            Ok(())
        }
    }
}

/// Appends the records of all maps.
pub(crate) fn encode(maps: &[BpfImage], out: &mut Buffer) {
    for one in maps {
        out.record(&one.map, &[]);
        for piece in one.elements.chunks(PIECE) {
            let file = one.map.file;
            out.record(&BpfData { file }, piece);
        }
    }
}

/// Checks that each map has an open file, and a whole number of elements within `max_entries`.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for one in &tree.bpf_maps {
        let id = one.map.file.get();
        let of = resolve(tree, Kind::BpfMap, id.into(), id)?;
        if of.kind() != FileKind::BpfMap {
            return invalid(Kind::BpfMap, id.into(), "wrong file type");
        }
        if !seen.insert(of.file.special) {
            return Err(ImageError::Duplicate(Kind::BpfMap, id.into()));
        }
        let size = one.elements.len() as u64;
        let element = one.map.bytes(1);
        if size != 0 && (element == 0 || !size.is_multiple_of(element))
            || size > one.map.bytes(one.map.most.get())
        {
            return invalid(
                Kind::BpfMap,
                id.into(),
                "the elements do not match the map's sizes",
            );
        }
    }
    Ok(())
}

/// Checks that each open file of a BPF map has a map record.
pub(crate) fn complete(tree: &Tree) -> Result<(), ImageError> {
    let described = tree.bpf_maps.iter().flat_map(|one| tree.files_of_map(one));
    let described: HashSet<u32> = described.map(OpenFile::id).collect();
    let mut maps = tree.files.iter().filter(|of| of.kind() == FileKind::BpfMap);
    match maps.all(|of| described.contains(&of.id())) {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::BpfMap)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::file;
    use pmig_image::process::Image;
    use pmig_wire::bpf::BpfMap;
    use zerocopy::FromZeros;

    /// Builds a tree with a full map that two open files refer to.
    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        for id in [1, 2] {
            let mut of = file(id, FileKind::BpfMap, "");
            of.file.special.set(7);
            tree.files.push(of);
        }
        let mut map = BpfMap::new_zeroed();
        map.file.set(1);
        map.kind.set(6);
        map.key_size.set(4);
        map.value_size.set(5);
        map.cpus.set(2);
        map.most.set(3000);
        let elements = (0..3000 * 20u32).map(|byte| byte as u8).collect();
        tree.bpf_maps.push(BpfImage { map, elements });
        tree
    }

    #[test]
    fn maps_are_read_as_they_were_written() {
        let tree = tree();
        assert_eq!(validate(&tree), Ok(()));
        assert_eq!(complete(&tree), Ok(()));
        assert_eq!(tree.files_of_map(&tree.bpf_maps[0]).count(), 2);
        let mut bytes = Buffer::default();
        encode(&tree.bpf_maps, &mut bytes);
        let mut maps = Vec::new();
        for record in pmig_wire::record::Reader::new(&bytes.0) {
            take(&mut maps, &record.expect("a record")).expect("a good record");
        }
        assert_eq!(maps, tree.bpf_maps);
    }

    #[test]
    fn invalid_records_are_refused() {
        let broken = |change: fn(&mut Tree)| {
            let mut tree = tree();
            change(&mut tree);
            validate(&tree).is_err()
        };
        assert!(broken(|tree| tree.bpf_maps[0].map.file.set(3)));
        assert!(broken(|tree| tree.bpf_maps[0].map.most.set(2999)));
        assert!(broken(|tree| tree.bpf_maps[0].map.cpus.set(3)));
        assert!(broken(|tree| tree.bpf_maps.push(tree.bpf_maps[0].clone())));
        assert!(broken(|tree| tree.files[0]
            .file
            .kind
            .set(FileKind::Bpf as u16)));
        let mut lost = tree();
        lost.files[1].file.special.set(8);
        assert_eq!(complete(&lost), Err(ImageError::Missing(Kind::BpfMap)));
    }
}
