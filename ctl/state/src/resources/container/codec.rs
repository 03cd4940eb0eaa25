// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the Podman container that a tree runs as.

use crate::image::error::ImageError;
use crate::image::records::Buffer;
use crate::image::references::invalid;
use crate::image::tree::Tree;
use pmig_runtime::podman::image::ContainerImage;
use pmig_wire::container::Container;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::path::PathBuf;

/// Maximum length of a container or volume name.
const MAX_NAME: usize = 255;

/// Returns whether `name` is a valid Podman name (`NameRegex`, libpod/define/config.go).
fn is_name(name: &str) -> bool {
    let is_good = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
    name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(is_good)
        && name.len() <= MAX_NAME
}

fn is_hex_id(text: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    text.len() == 64 && text.bytes().all(is_digit)
}

/// Decodes a `Container` record.
pub(crate) fn take<'a>(tree: &mut Tree, record: &Record<'a>) -> Result<(), ImageError> {
    let (own, tail) = record.parse::<Container>().map_err(ImageError::Decode)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let part = |tail: &'a [u8], length: u32| tail.split_at((length as usize).min(tail.len()));
    let (name, rest) = part(tail, own.name.get());
    let (odd, rest) = part(rest, own.odd.get());
    let rest = text(rest);
    let mut lines = rest.lines();
    let restart = lines.next().unwrap_or_default().to_owned();
    let (mut volumes, mut ports) = (Vec::new(), Vec::new());
    for line in lines {
        match line.split_once(' ') {
            Some(("volume", name)) => volumes.push(name.to_owned()),
            Some(("port", port)) => match port.parse() {
                Ok(port) => ports.push(port),
                Err(_) => return invalid(record.kind, 0, "invalid port"),
            },
            _ => return invalid(record.kind, 0, "unknown container attribute"),
        }
    }
    let image = ContainerImage {
        id: text(&own.id),
        image: text(&own.image),
        name: text(name),
        odd: (!odd.is_empty()).then(|| text(odd)),
        restart,
        volumes,
        ports,
        outputs: own.outputs.map(|inode| inode.get()),
        changes: PathBuf::new(),
    };
    match tree.container.replace(image) {
        Some(_) => Err(ImageError::TooMany(record.kind)),
        None => Ok(()),
    }
}

pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    let Some(one) = &tree.container else { return };
    let digits = |text: &str| text.as_bytes().try_into().unwrap_or([0; 64]);
    let odd = one.odd.as_deref().unwrap_or_default();
    let own = Container {
        id: digits(&one.id),
        image: digits(&one.image),
        outputs: one.outputs.map(Into::into),
        name: (one.name.len() as u32).into(),
        odd: (odd.len() as u32).into(),
    };
    let volumes = one.volumes.iter().map(|name| format!("\nvolume {name}"));
    let ports = one.ports.iter().map(|port| format!("\nport {port}"));
    let rest: String = volumes.chain(ports).collect();
    let tail = [&one.name, odd, &one.restart, &rest].concat();
    buffer.record(&own, tail.as_bytes());
}

/// Checks that IDs, names and restart policy are well-formed, and that the tree has the container's init and root.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let Some(one) = &tree.container else {
        return Ok(());
    };
    let is_policy = |text: &str| {
        text.chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "-:".contains(letter))
    };
    let is_known = is_hex_id(&one.id) && is_hex_id(&one.image) && is_name(&one.name);
    if !is_known || !is_policy(&one.restart) || !one.volumes.iter().all(|name| is_name(name)) {
        return invalid(
            Kind::Container,
            0,
            "invalid container ID, name, volume or restart policy",
        );
    }
    if tree.place_of(1).is_none() || !tree.has_other_root() {
        return invalid(
            Kind::Container,
            0,
            "the container's init or root directory is missing",
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image;
    use crate::image::process;

    #[test]
    fn records_round_trip() {
        let mut tree = Tree::from(process::Image::empty(1));
        let mut root = image::mounts::MountPoint {
            source: pmig_wire::mount::MountSource::Memory,
            flags: 0,
            path: b"/".to_vec(),
            from: Vec::new(),
        };
        for volumes in [Vec::new(), vec!["data".to_owned(), "b".repeat(64)]] {
            tree.mounts = vec![root.clone()];
            tree.container = Some(ContainerImage {
                id: "0f".repeat(32),
                image: "1e".repeat(32),
                name: "web".to_owned(),
                odd: Some("it is in a pod".to_owned()),
                restart: "on-failure:3".to_owned(),
                volumes,
                ports: vec!["[::]:80".parse().expect("a port")],
                outputs: [7, 8],
                changes: PathBuf::new(),
            });
            assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree.clone()));
        }
        root.source = pmig_wire::mount::MountSource::Host;
        tree.mounts = vec![root];
        assert!(Tree::from_records(&tree.to_records()).is_err());
    }

    #[test]
    fn names_cannot_be_options_or_paths() {
        for good in ["web", "a_b.c-1", "0"] {
            assert!(is_name(good), "{good}");
        }
        for bad in ["", "--all", "../a", "a/b", "a b", &"a".repeat(MAX_NAME + 1)] {
            assert!(!is_name(bad), "{bad}");
        }
        assert!(is_hex_id(&"0f".repeat(32)));
        assert!(!is_hex_id(&"0F".repeat(32)) && !is_hex_id("0f"));
    }
}
