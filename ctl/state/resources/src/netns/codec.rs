// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the tree's own network namespace.

use pmig_image::error::ImageError;
use pmig_image::netns::is_name;
use pmig_image::netns::Lifetime;
use pmig_image::netns::NetlinkConfigImage;
use pmig_image::netns::NFTABLES_MESSAGES;
use pmig_image::netns::RTM_NEWNEXTHOP;
use pmig_image::netns::RTNETLINK_MESSAGES;
use pmig_image::records::push_record;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_wire::namespace::NetworkSetup;
use pmig_wire::namespace::DEVICE_BRIDGE;
use pmig_wire::namespace::DEVICE_CLOSED;
use pmig_wire::namespace::DEVICE_MACVLAN;
use pmig_wire::namespace::DEVICE_TUN;
use pmig_wire::namespace::DEVICE_UP;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

/// Maximum number of devices in a network namespace.
const MAX_DEVICES: usize = 256;
/// Maximum number of configuration messages.
const MAX_SETUP: usize = 65_536;
/// Maximum size of one netlink message, in bytes.
const MAX_MESSAGE: usize = 16_384;

/// Decodes a `NetworkDevice` or `NetworkSetup` record, which must follow the namespace's record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    let Some(network) = &mut tree.network else {
        return invalid(kind, 0, "it does not follow a network namespace");
    };
    if kind == Kind::NetworkDevice {
        return push_record(&mut network.devices, MAX_DEVICES, record);
    }
    take_setup(&mut network.setup, record)
}

/// Decodes a `NetworkSetup` record into `all`.
pub(crate) fn take_setup(
    all: &mut Vec<NetlinkConfigImage>,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    let (setup, content) = record.parse::<NetworkSetup>().map_err(ImageError::Decode)?;
    if all.len() >= MAX_SETUP {
        return Err(ImageError::TooMany(record.kind));
    }
    all.push(NetlinkConfigImage {
        message: u16::try_from(setup.message.get()).unwrap_or(0),
        content: content.to_vec(),
        lifetime: Lifetime {
            preferred: setup.preferred.get(),
            valid: setup.valid.get(),
        },
    });
    Ok(())
}

pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    let Some(network) = &tree.network else { return };
    for device in &network.devices {
        buffer.record(device, &[]);
    }
    encode_setup(&network.setup, buffer);
}

/// Appends `NetworkSetup` records.
pub(crate) fn encode_setup(all: &[NetlinkConfigImage], buffer: &mut Buffer) {
    for one in all {
        let setup = NetworkSetup {
            message: u32::from(one.message).into(),
            preferred: one.lifetime.preferred.into(),
            valid: one.lifetime.valid.into(),
        };
        buffer.record(&setup, &one.content);
    }
}

/// Checks devices and message types. The agent sends the messages with its own privileges, so they must affect only the
/// new network namespace.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let Some(network) = &tree.network else {
        return Ok(());
    };
    for one in &network.devices {
        let index = one.index.get();
        let is = |flag: u32| one.flags.get() & flag != 0;
        let are_names = is_name(&one.name)
            && (is(DEVICE_TUN | DEVICE_BRIDGE) || is_name(&one.bridge))
            && (is(DEVICE_TUN | DEVICE_BRIDGE | DEVICE_MACVLAN) || is_name(&one.peer));
        // Index 1 is `lo`.
        if index <= 1
            || i32::try_from(index).is_err()
            || is(!(DEVICE_UP | DEVICE_CLOSED | DEVICE_MACVLAN | DEVICE_TUN | DEVICE_BRIDGE))
        {
            return invalid(Kind::NetworkDevice, index.into(), "invalid network device");
        }
        if !are_names {
            return invalid(Kind::NetworkDevice, index.into(), "invalid device name");
        }
    }
    validate_setup(
        &network.setup,
        &[
            &RTNETLINK_MESSAGES[..],
            &[RTM_NEWNEXTHOP],
            &NFTABLES_MESSAGES,
        ]
        .concat(),
    )
}

/// Checks that each message is of one of `kinds` and within the size limit.
pub(crate) fn validate_setup(all: &[NetlinkConfigImage], kinds: &[u16]) -> Result<(), ImageError> {
    for one in all {
        if !kinds.contains(&one.message) || one.content.len() > MAX_MESSAGE {
            return invalid(
                Kind::NetworkSetup,
                one.message.into(),
                "unsupported or oversized netlink message",
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespaces;
    use pmig_image::namespaces::NamespaceImage;
    use pmig_image::process::Image;
    use pmig_wire::namespace::NetworkDevice;
    use zerocopy::FromZeros;

    fn named(name: &[u8]) -> [u8; 16] {
        let mut all = [0; 16];
        all[..name.len()].copy_from_slice(name);
        all
    }

    fn tree() -> Tree {
        let mut device = NetworkDevice::new_zeroed();
        device.index.set(2);
        device.flags.set(DEVICE_UP);
        (device.name, device.peer, device.bridge) =
            (named(b"eth0"), named(b"veth1"), named(b"br0"));
        let mut tree = Tree::from(Image::empty(7));
        tree.network = Some(NamespaceImage {
            settings: vec![("net/ipv4/conf/eth0/rp_filter".to_owned(), "1".to_owned())],
            devices: vec![device],
            setup: vec![NetlinkConfigImage {
                message: libc::RTM_NEWROUTE,
                content: vec![2, 0, 0],
                lifetime: Lifetime::EVER,
            }],
            ..NamespaceImage::default()
        });
        tree
    }

    #[test]
    fn network_namespaces_round_trip() {
        let tree = tree();
        let mut buffer = Buffer(Vec::new());
        namespaces::codec::encode(&tree, &mut buffer);
        encode(&tree, &mut buffer);
        let mut again = Tree::default();
        for record in pmig_wire::record::Reader::new(&buffer.0) {
            let record = record.expect("a record");
            let taken = match record.kind {
                Kind::OwnNamespace => namespaces::codec::take(&mut again, &record),
                _ => take(&mut again, &record),
            };
            taken.expect("taken");
        }
        assert_eq!(again.network, tree.network);
        assert!(validate(&again).is_ok());
        assert!(namespaces::codec::validate(&again).is_ok());
        again.network = None;
        let first = pmig_wire::record::Reader::new(&buffer.0).nth(1);
        let device = first.expect("a device").expect("a record");
        assert!(take(&mut again, &device).is_err());
    }

    #[test]
    fn invalid_devices_and_messages_are_refused() {
        let refused = |change: fn(&mut NamespaceImage)| {
            let mut tree = tree();
            change(tree.network.as_mut().expect("a network"));
            assert!(validate(&tree).is_err());
        };
        refused(|network| network.setup[0].message = libc::RTM_NEWLINK);
        refused(|network| network.devices[0].index.set(1));
        refused(|network| network.devices[0].name = named(b"../all"));
        refused(|network| network.devices[0].bridge = [0; 16]);
        refused(|network| network.devices[0].peer = [b'a'; 16]);
    }
}
