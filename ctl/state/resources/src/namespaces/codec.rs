// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the tree's UTS, IPC, network, cgroup and user namespaces, and of its
//! boot ID.

use pmig_image::error::ImageError;
use pmig_image::namespaces::device_sysctls;
use pmig_image::namespaces::is_in;
use pmig_image::namespaces::is_sparse_sysctl;
use pmig_image::namespaces::lines;
use pmig_image::namespaces::NamespaceImage;
use pmig_image::namespaces::UserNamespaceImage;
use pmig_image::namespaces::UtsImage;
use pmig_image::namespaces::IPC_SYSCTLS;
use pmig_image::namespaces::NETWORK_SYSCTLS;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_wire::namespace::Boot;
use pmig_wire::namespace::HostNames;
use pmig_wire::namespace::IdRange;
use pmig_wire::namespace::NamespaceKind;
use pmig_wire::namespace::OwnNamespace;
use pmig_wire::namespace::UserNamespace;
use pmig_wire::namespace::LOOPBACK_UP;
use pmig_wire::namespace::NO_GROUPS;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use zerocopy::FromBytes;
use zerocopy::IntoBytes;

/// `__NEW_UTS_LEN`
const MAX_HOST_NAME: usize = 64;
/// `UID_GID_MAP_MAX_EXTENTS`
const MAX_RANGES: usize = 340;

/// Decodes a `HostNames`, `Boot`, `OwnNamespace` or `UserNamespace` record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    let damaged = || ImageError::Decode(DecodeError::Size(kind as u16));
    let is_again = match kind {
        Kind::HostNames => {
            let (own, tail) = record.parse::<HostNames>().map_err(ImageError::Decode)?;
            let parts = tail.split_at_checked(own.host.get() as usize);
            let (host, domain) = parts.ok_or_else(damaged)?;
            let [host, domain] = [host, domain].map(<[u8]>::to_vec);
            let names = match tree.spaces.last_mut() {
                Some(space) => &mut space.host_names,
                None => &mut tree.host_names,
            };
            names.replace(UtsImage { host, domain }).is_some()
        }
        Kind::Boot => {
            let (own, _) = record.parse::<Boot>().map_err(ImageError::Decode)?;
            tree.boot.replace(*own).is_some()
        }
        Kind::OwnNamespace => {
            let (own, tail) = record.parse::<OwnNamespace>().map_err(ImageError::Decode)?;
            let image = NamespaceImage::parse(own.flags.get(), tail).ok_or_else(damaged)?;
            let place = match NamespaceKind::from_wire(own.kind.get()) {
                Some(NamespaceKind::Ipc) => &mut tree.ipc_namespace,
                Some(NamespaceKind::Network) => &mut tree.network,
                Some(NamespaceKind::Cgroup) => &mut tree.cgroup_namespace,
                None => return invalid(kind, own.kind.get().into(), "unknown kind"),
            };
            place.replace(image).is_some()
        }
        _ => {
            let (own, tail) = record
                .parse::<UserNamespace>()
                .map_err(ImageError::Decode)?;
            let ranges = <[IdRange]>::ref_from_bytes(tail).map_err(|_| damaged())?;
            let parts = ranges.split_at_checked(own.users.get() as usize);
            let (users, groups) = parts.ok_or_else(damaged)?;
            let [users, groups] = [users, groups].map(<[IdRange]>::to_vec);
            let no_groups = own.flags.get() & NO_GROUPS != 0;
            let image = UserNamespaceImage {
                users,
                groups,
                no_groups,
            };
            tree.user_namespace.replace(image).is_some()
        }
    };
    match is_again {
        true => Err(ImageError::Duplicate(kind, 0)),
        false => Ok(()),
    }
}

pub(crate) fn encode_names(names: &UtsImage, buffer: &mut Buffer) {
    let length = u32::try_from(names.host.len()).unwrap_or(u32::MAX);
    let own = HostNames {
        host: length.into(),
    };
    buffer.record(&own, &[&names.host[..], &names.domain].concat());
}

pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    if let Some(boot) = &tree.boot {
        buffer.record(boot, &[]);
    }
    if let Some(names) = &tree.host_names {
        encode_names(names, buffer);
    }
    let own = [
        (NamespaceKind::Ipc, &tree.ipc_namespace),
        (NamespaceKind::Network, &tree.network),
        (NamespaceKind::Cgroup, &tree.cgroup_namespace),
    ];
    for (kind, image) in own {
        let Some(image) = image else { continue };
        let own = OwnNamespace {
            kind: (kind as u32).into(),
            flags: image.flags.into(),
        };
        buffer.record(&own, lines(&image.settings).as_bytes());
    }
    if let Some(image) = &tree.user_namespace {
        let users = u32::try_from(image.users.len()).unwrap_or(u32::MAX);
        let own = UserNamespace {
            donor: 0.into(),
            flags: if image.no_groups { NO_GROUPS } else { 0 }.into(),
            users: users.into(),
        };
        let ranges = [&image.users[..], &image.groups].concat();
        buffer.record(&own, ranges.as_bytes());
    }
}

pub(crate) fn validate_names(names: &UtsImage) -> Result<(), ImageError> {
    match names.host.len() > MAX_HOST_NAME || names.domain.len() > MAX_HOST_NAME {
        true => invalid(
            Kind::HostNames,
            0,
            "the hostname or domain name is too long",
        ),
        false => Ok(()),
    }
}

/// Checks names, flags and sysctls. The kernel checks the ID ranges itself when the user namespace is created.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    tree.host_names.as_ref().map_or(Ok(()), validate_names)?;
    let is_digit = |byte: &u8| byte.is_ascii_hexdigit() || *byte == b'-';
    if tree.boot.iter().any(|one| !one.number.iter().all(is_digit)) {
        return invalid(Kind::Boot, 0, "invalid boot ID");
    }
    // The agent writes sysctls with its own privileges.
    let is_good = |one: &Option<NamespaceImage>, is_known: &dyn Fn(&str) -> bool| {
        let mut settings = one.iter().flat_map(|one| &one.settings);
        settings.all(|(name, _)| is_known(name))
    };
    let devices = tree.network.iter().flat_map(|one| &one.devices);
    let of_devices =
        devices.flat_map(|one| device_sysctls(pmig_image::netns::device_name(&one.name)));
    let of_devices: Vec<String> = of_devices.collect();
    let is_of_network = |name: &str| {
        is_in(name, &NETWORK_SYSCTLS) || is_in(name, &of_devices) || is_sparse_sysctl(name)
    };
    let all = tree.ipc_namespace.iter().chain(&tree.network);
    let mut all = all.chain(&tree.cgroup_namespace);
    if all.any(|one| one.flags & !LOOPBACK_UP != 0) {
        return invalid(Kind::OwnNamespace, 0, "unknown flags");
    }
    if !is_good(&tree.ipc_namespace, &|name| IPC_SYSCTLS.contains(&name))
        || !is_good(&tree.network, &is_of_network)
        || !is_good(&tree.cgroup_namespace, &|_| false)
    {
        return invalid(Kind::OwnNamespace, 0, "unsupported setting");
    }
    if let Some(image) = &tree.user_namespace
        && (image.users.len() > MAX_RANGES || image.groups.len() > MAX_RANGES)
    {
        return invalid(Kind::UserNamespace, 0, "too many ID ranges");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::process::Image;

    #[test]
    fn namespaces_round_trip() {
        let range = |inside: u32| IdRange {
            inside: inside.into(),
            outside: 5.into(),
            count: 1.into(),
        };
        let mut tree = Tree::from(Image::empty(7));
        tree.host_names = Some(UtsImage {
            host: b"a".to_vec(),
            domain: b"(none)".to_vec(),
        });
        tree.boot = Some(Boot {
            number: *b"01234567-89ab-4cde-8f01-23456789abcd",
        });
        tree.user_namespace = Some(UserNamespaceImage {
            users: vec![range(0), range(5)],
            groups: vec![range(1)],
            no_groups: true,
        });
        let limit = ("kernel/sem".to_owned(), "250\t32000".to_owned());
        tree.ipc_namespace = Some(NamespaceImage {
            settings: vec![limit],
            ..NamespaceImage::default()
        });
        tree.network = Some(NamespaceImage {
            flags: LOOPBACK_UP,
            ..NamespaceImage::default()
        });
        let mut buffer = Buffer(Vec::new());
        encode(&tree, &mut buffer);
        let mut again = Tree::default();
        for record in pmig_wire::record::Reader::new(&buffer.0) {
            take(&mut again, &record.expect("a record")).expect("taken");
        }
        assert_eq!(again.host_names, tree.host_names);
        assert_eq!(again.ipc_namespace, tree.ipc_namespace);
        assert_eq!(again.network, tree.network);
        assert_eq!(again.user_namespace, tree.user_namespace);
        assert_eq!(again.boot, tree.boot);
        assert!(validate(&again).is_ok());
        let pattern = ("kernel/core_pattern".to_owned(), "1".to_owned());
        let with = |settings| {
            Some(NamespaceImage {
                settings,
                ..NamespaceImage::default()
            })
        };
        again.ipc_namespace = with(vec![pattern]);
        assert!(validate(&again).is_err());
        again.ipc_namespace = None;
        let above = ("net/ipv4/..".to_owned(), "1".to_owned());
        again.network = with(vec![above]);
        assert!(validate(&again).is_err());
        again.network = None;
        again.host_names = Some(UtsImage {
            host: vec![b'a'; 65],
            domain: Vec::new(),
        });
        assert!(validate(&again).is_err());
    }
}
