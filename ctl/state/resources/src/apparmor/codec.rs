// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the AppArmor labels of threads, open files and sockets.

use pmig_image::apparmor::Compilation;
use pmig_image::apparmor::Labels;
use pmig_image::apparmor::ProfileImage;
use pmig_image::error::ImageError;
use pmig_image::limits::MAX_FILES;
use pmig_image::process::Image;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::apparmor::FileLabel;
use pmig_wire::apparmor::Label;
use pmig_wire::apparmor::Mode;
use pmig_wire::apparmor::Profile;
use pmig_wire::apparmor::ThreadLabel;
use pmig_wire::apparmor::MAX_LABELS;
use pmig_wire::apparmor::MAX_NAME;
use pmig_wire::apparmor::PEER_SEEN;
use pmig_wire::record::Kind;
use pmig_wire::record::Payload;
use pmig_wire::record::Record;
use std::collections::HashSet;
use zerocopy::little_endian::U32;
use zerocopy::FromBytes;

fn parse<'a, T: Payload>(record: &Record<'a>) -> Result<(&'a T, &'a [u8]), ImageError> {
    record.parse().map_err(ImageError::Decode)
}

/// Decodes a `Label`, `FileLabel` or `Profile` record.
pub(crate) fn take(labels: &mut Labels, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    match kind {
        Kind::FileLabel if labels.files.len() < MAX_FILES => {
            labels.files.push(*parse(record)?.0);
        }
        Kind::Profile if labels.profiles.len() < MAX_LABELS => {
            let (profile, tail) = parse::<Profile>(record)?;
            let mut parts = tail.splitn(2, |byte| *byte == 0);
            let name = parts.next().unwrap_or_default();
            let Ok(digests) = parts
                .next()
                .map(<[[u8; 32]; 2]>::read_from_bytes)
                .transpose()
            else {
                return invalid(kind, 0, "it has no digests after its name");
            };
            labels.profiles.push(ProfileImage {
                profile: *profile,
                name: name.to_vec(),
                compilation: digests.map(|[kernel, text]| Compilation { kernel, text }),
            });
        }
        Kind::Label if labels.names.len() < MAX_LABELS => {
            let (label, name) = parse::<Label>(record)?;
            if label.id.get() as usize != labels.names.len() + 1 {
                return invalid(kind, label.id.get().into(), "label IDs are not consecutive");
            }
            labels.names.push(name.to_vec());
        }
        _ => return Err(ImageError::TooMany(kind)),
    }
    Ok(())
}

fn names(labels: &Labels, buffer: &mut Buffer) {
    for (name, id) in labels.names.iter().zip(1..) {
        buffer.record(&Label { id: U32::new(id) }, name);
    }
}

/// Appends the tree-wide label records.
pub(crate) fn encode(labels: &Labels, buffer: &mut Buffer) {
    names(labels, buffer);
    for one in &labels.files {
        buffer.record(one, &[]);
    }
    for one in &labels.profiles {
        match &one.compilation {
            Some(digests) => buffer.record(
                &one.profile,
                &[&one.name[..], &[0], &digests.kernel, &digests.text].concat(),
            ),
            None => buffer.record(&one.profile, &one.name),
        }
    }
}

/// Appends the label of each confined thread.
pub(crate) fn threads(image: &Image, buffer: &mut Buffer) {
    for own in image.threads.iter().filter_map(|one| one.label.as_ref()) {
        buffer.record(own, &[]);
    }
}

/// Appends the label records that the module needs for the process at index `place`. File labels go with the first
/// process; `descriptor` maps a file ID to the agent's fd.
pub(crate) fn objects(
    tree: &Tree,
    place: usize,
    descriptor: impl Fn(u32) -> Option<u32>,
    buffer: &mut Buffer,
) {
    let Some(image) = tree.processes.get(place) else {
        return;
    };
    let files: Vec<FileLabel> = tree
        .labels
        .files
        .iter()
        .filter(|_| place == 0)
        .filter_map(|one| {
            let fd = U32::new(descriptor(one.file.get())?);
            Some(FileLabel { fd, ..*one })
        })
        .collect();
    if files.is_empty() && image.threads.iter().all(|one| one.label.is_none()) {
        return;
    }
    names(&tree.labels, buffer);
    threads(image, buffer);
    for one in &files {
        buffer.record(one, &[]);
    }
}

/// Checks that label names are valid and unique, and that all references resolve.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let labels = &tree.labels;
    let mut seen = HashSet::new();
    for (name, id) in labels.names.iter().zip(1u64..) {
        // AppArmor strips surrounding whitespace when it parses a name.
        let is_name = !name.is_empty()
            && name.len() <= MAX_NAME
            && !name.iter().any(u8::is_ascii_control)
            && name.trim_ascii() == name.as_slice();
        if !is_name || !seen.insert(name) {
            return invalid(Kind::Label, id, "invalid or duplicate label name");
        }
    }
    let has = |numbers: &[U32]| {
        let mut numbers = numbers.iter();
        numbers.all(|number| number.get() as usize <= labels.names.len())
    };
    let mut files = HashSet::new();
    for one in &labels.files {
        let id = one.file.get();
        resolve(tree, Kind::FileLabel, id.into(), id)?;
        let is_known = has(&[one.label, one.socket, one.peer]);
        if !is_known || one.flags.get() & !PEER_SEEN != 0 || !files.insert(id) {
            return invalid(Kind::FileLabel, id.into(), "unknown label");
        }
    }
    for one in &labels.profiles {
        if Mode::from_wire(one.profile.mode.get()).is_none() {
            return invalid(Kind::Profile, 0, "unknown mode");
        }
    }
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    for own in threads.filter_map(|one| one.label.as_ref()) {
        let ThreadLabel {
            label,
            previous,
            next,
            bound,
            ..
        } = *own;
        if !has(&[label, previous, next, bound]) {
            return invalid(Kind::ThreadLabel, own.tid.get().into(), "unknown label");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_wire::file::FileKind;
    use pmig_wire::record::Reader;
    use zerocopy::FromZeros;

    fn tree() -> Tree {
        let mut image = Image::empty(5);
        let mut own = ThreadLabel::new_zeroed();
        own.tid.set(5);
        own.label.set(1);
        own.previous.set(2);
        own.token.set(77);
        image.threads[0].label = Some(own);
        let mut tree = Tree::from(image);
        tree.files.push(file(3, FileKind::Regular, "/etc/passwd"));
        let mut one = FileLabel::new_zeroed();
        one.file.set(3);
        one.label.set(2);
        one.allowed.set(4);
        tree.labels.names = vec![b"web//hat".to_vec(), b"web".to_vec()];
        tree.labels.files.push(one);
        let mut profile = Profile::new_zeroed();
        profile.mode.set(Mode::Enforce as u32);
        let name = b"web".to_vec();
        for compilation in [None, Some(Compilation::default())] {
            tree.labels.profiles.push(ProfileImage {
                profile,
                name: name.clone(),
                compilation,
            });
        }
        tree
    }

    #[test]
    fn labels_are_read_as_they_were_written() {
        let tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
    }

    #[test]
    fn the_module_is_told_where_the_agent_has_files() {
        let mut buffer = Buffer::default();
        objects(&tree(), 0, |id| (id == 3).then_some(40), &mut buffer);
        let records = Reader::new(&buffer.0).map(|one| one.expect("a record"));
        let kinds: Vec<Kind> = records.clone().map(|one| one.kind).collect();
        // Labels precede the records that refer to them.
        assert_eq!(
            kinds,
            [Kind::Label, Kind::Label, Kind::ThreadLabel, Kind::FileLabel]
        );
        let last = records.last().expect("a record");
        let (file, _) = last.parse::<FileLabel>().expect("a file's label");
        assert_eq!((file.fd.get(), file.label.get()), (40, 2));
    }

    #[test]
    fn invalid_records_are_refused() {
        let changes: [fn(&mut Tree); 9] = [
            |tree| tree.labels.names[0].clear(),
            |tree| tree.labels.names[0] = b"web".to_vec(),
            |tree| tree.labels.names[0] = b"web ".to_vec(),
            |tree| tree.labels.names[0] = b"we\nb".to_vec(),
            |tree| tree.labels.names.truncate(1),
            |tree| tree.labels.files[0].peer.set(3),
            |tree| tree.labels.files[0].file.set(4),
            |tree| tree.labels.files.push(tree.labels.files[0]),
            |tree| tree.labels.profiles[0].profile.mode.set(9),
        ];
        assert_eq!(validate(&tree()), Ok(()));
        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = tree();
            change(&mut tree);
            assert!(validate(&tree).is_err(), "{index}");
        }
    }
}
