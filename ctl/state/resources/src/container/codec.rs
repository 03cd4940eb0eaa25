// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the container that a tree runs as.

use pmig_host::paths::is_plain;
use pmig_image::error::ImageError;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_runtime::container::image::ContainerImage;
use pmig_runtime::container::image::EngineKind;
use pmig_runtime::container::image::Storage;
use pmig_wire::container::Container;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;

/// Maximum length of a container or volume name.
const MAX_NAME: usize = 255;

/// Returns whether `name` is valid for every engine (`NameRegex`, libpod/define/config.go).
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

/// Returns the container among the records of a tree.
pub fn among(records: &[u8]) -> Option<ContainerImage> {
    let (mut all, mut tree) = (Reader::new(records).map_while(Result::ok), Tree::default());
    take(
        &mut tree,
        &all.find(|record| record.kind == Kind::Container)?,
    )
    .ok()?;
    tree.container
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
    let mut image = ContainerImage {
        id: text(&own.id),
        image: text(&own.image),
        name: text(name),
        odd: (!odd.is_empty()).then(|| text(odd)),
        restart: lines.next().unwrap_or_default().to_owned(),
        outputs: own.outputs.map(|inode| inode.get()),
        ..ContainerImage::default()
    };
    if lines.any(|line| take_attribute(&mut image, line).is_none()) {
        return invalid(record.kind, 0, "unknown or invalid container attribute");
    }
    match tree.container.replace(image) {
        Some(_) => Err(ImageError::TooMany(record.kind)),
        None => Ok(()),
    }
}

fn take_attribute(image: &mut ContainerImage, line: &str) -> Option<()> {
    let unescaped = |text| serde_json::from_str::<String>(text).ok();
    match line.split_once(' ')? {
        ("engine", name) => image.engine = EngineKind::named(name)?,
        ("volume", name) => image.volumes.push(name.to_owned()),
        ("port", port) => image.ports.push(port.parse().ok()?),
        ("network", name) => image.networks.push(unescaped(name)?),
        ("bind", path) => image.binds.push(unescaped(path)?),
        ("input", inode) => image.input = inode.parse().ok()?,
        ("unit", name) => {
            image.unit = Some(
                unescaped(name).filter(|name| name.ends_with(".service") && !name.contains('/'))?,
            )
        }
        ("storage", name) => image.storage = Storage::named(name)?,
        ("directory", path) => (image.id, image.image) = (unescaped(path)?, String::new()),
        ("pod", name) => image.pod = Some(name.to_owned()),
        ("sibling", id) => image.siblings.push(id.to_owned()),
        ("ipc", "shared") => image.shares_ipc = true,
        ("role", "follower") => image.is_follower = true,
        ("address", address) => image.addresses.push(address.parse().ok()?),
        ("client", "attached") => image.is_attached = true,
        _ => return None,
    }
    Some(())
}

/// Leaves out what has its default.
fn attributes(one: &ContainerImage) -> Vec<String> {
    let escaped = |text: &String| serde_json::Value::from(text.as_str());
    let mut all = Vec::new();
    all.extend(
        (one.engine != EngineKind::Podman).then(|| format!("engine {}", one.engine.label())),
    );
    all.extend(
        one.engine
            .is_system()
            .then(|| format!("directory {}", escaped(&one.id))),
    );
    all.extend((one.storage != Storage::Layers).then(|| format!("storage {}", one.storage.name())));
    all.extend(one.volumes.iter().map(|name| format!("volume {name}")));
    all.extend(one.ports.iter().map(|port| format!("port {port}")));
    all.extend(
        one.networks
            .iter()
            .map(|name| format!("network {}", escaped(name))),
    );
    all.extend(
        one.binds
            .iter()
            .map(|path| format!("bind {}", escaped(path))),
    );
    all.extend(
        one.unit
            .iter()
            .map(|name| format!("unit {}", escaped(name))),
    );
    all.extend(one.pod.iter().map(|name| format!("pod {name}")));
    all.extend(one.siblings.iter().map(|id| format!("sibling {id}")));
    all.extend(one.shares_ipc.then(|| "ipc shared".to_owned()));
    all.extend(one.is_follower.then(|| "role follower".to_owned()));
    all.extend(one.addresses.iter().map(|own| format!("address {own}")));
    all.extend((one.input != 0).then(|| format!("input {}", one.input)));
    all.extend(one.is_attached.then(|| "client attached".to_owned()));
    all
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
    let rest: String = attributes(one)
        .iter()
        .flat_map(|line| ["\n", line])
        .collect();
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
    let is_known = is_name(&one.name)
        && match one.engine.is_system() {
            true => {
                is_plain(one.id.as_bytes())
                    && one.id.ends_with(&one.name)
                    && !one.id.contains('\n')
                    && one.storage != Storage::Layers
            }
            false => {
                is_hex_id(&one.id)
                    && is_hex_id(&one.image)
                    && matches!(one.storage, Storage::Layers | Storage::Kept)
            }
        };
    if !is_known
        || !is_policy(&one.restart)
        || !one.volumes.iter().chain(&one.pod).all(|name| is_name(name))
    {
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
    use crate::codec::tree::TreeCodec;
    use pmig_image::process;

    #[test]
    fn records_round_trip() {
        let mut tree = Tree::from(process::Image::empty(1));
        let mut root = pmig_image::mounts::MountPoint {
            source: pmig_wire::mount::MountSource::Memory,
            flags: 0,
            path: b"/".to_vec(),
            from: Vec::new(),
        };
        let named = vec!["data".to_owned(), "b".repeat(64)];
        for (volumes, storage) in [(Vec::new(), Storage::Layers), (named, Storage::Kept)] {
            tree.mounts = vec![root.clone()];
            tree.container = Some(ContainerImage {
                unit: Some("web@1.service".into()),
                id: "0f".repeat(32),
                image: "1e".repeat(32),
                name: "web".to_owned(),
                odd: Some("it is in a pod".to_owned()),
                restart: "on-failure:3".to_owned(),
                volumes,
                storage,
                ports: vec!["[::]:80".parse().expect("a port")],
                outputs: [7, 8],
                engine: EngineKind::Docker,
                networks: vec!["a b".to_owned()],
                binds: vec!["/srv/\nvolume ü".to_owned()],
                input: 6,
                is_attached: true,
                ..ContainerImage::default()
            });
            assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree.clone()));
        }
        let system = ContainerImage {
            engine: EngineKind::Incus,
            id: "/var/lib/incus/containers/a_web".into(),
            name: "web".into(),
            storage: Storage::Copied,
            ..ContainerImage::default()
        };
        tree.container = Some(ContainerImage {
            id: "/var/lib/../web".into(),
            ..system.clone()
        });
        assert!(Tree::from_records(&tree.to_records()).is_err());
        tree.container = Some(system);
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree.clone()));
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
