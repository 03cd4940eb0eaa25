// SPDX-License-Identifier: GPL-2.0
//! Image records of the tree's own network namespace: devices, addresses, routes, neighbours, rules and nftables.

use crate::codec::records::Buffer;
use crate::codec::references::invalid;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resources::namespaces::image::NamespaceImage;
use pmig_wire::namespace::NetworkSetup;
use pmig_wire::namespace::DEVICE_BRIDGE;
use pmig_wire::namespace::DEVICE_CLOSED;
use pmig_wire::namespace::DEVICE_MACVLAN;
use pmig_wire::namespace::DEVICE_TUN;
use pmig_wire::namespace::DEVICE_UP;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::cmp::Ordering;

/// Maximum number of devices in a network namespace.
const MAX_DEVICES: usize = 256;
/// Maximum number of configuration messages.
const MAX_SETUP: usize = 65_536;
/// Maximum size of one netlink message, in bytes.
const MAX_MESSAGE: usize = 16_384;

/// The rtnetlink messages that configure a network namespace: addresses, routes, neighbours, rules.
pub const RTNETLINK_MESSAGES: [u16; 4] = [
    libc::RTM_NEWADDR,
    libc::RTM_NEWROUTE,
    libc::RTM_NEWNEIGH,
    libc::RTM_NEWRULE,
];

/// The rtnetlink messages that configure a single device.
pub(crate) const SETUP_OF_DEVICE: [u16; 3] =
    [libc::RTM_NEWADDR, libc::RTM_NEWROUTE, libc::RTM_NEWNEIGH];

/// The messages that create an nftables ruleset, in order: tables, sets, objects, chains, elements, flowtables, rules.
/// The upper byte is `NFNL_SUBSYS_NFTABLES`, the lower one `NFT_MSG_NEW*` (include/uapi/linux/netfilter/nf_tables.h).
pub const NFTABLES_MESSAGES: [u16; 7] = [0xa00, 0xa09, 0xa12, 0xa03, 0xa0c, 0xa16, 0xa06];

/// A netlink message that configures a network namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NetlinkConfigImage {
    /// The message type: one of [`RTNETLINK_MESSAGES`] or [`NFTABLES_MESSAGES`].
    pub message: u16,
    /// The payload after the netlink header.
    pub content: Vec<u8>,
    /// The remaining lifetime of an address or route.
    pub lifetime: Lifetime,
}

/// The remaining lifetime of an address or route, in seconds. It counts down, so all values compare equal.
#[derive(Debug, Clone, Copy)]
pub struct Lifetime {
    /// Preferred lifetime (`preferred_lft`).
    pub preferred: u32,
    /// Valid lifetime (`valid_lft`).
    pub valid: u32,
}

impl Lifetime {
    /// An infinite lifetime.
    pub const EVER: Self = Self {
        preferred: u32::MAX,
        valid: u32::MAX,
    };
}

impl PartialEq for Lifetime {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Lifetime {}

impl PartialOrd for Lifetime {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Lifetime {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl NamespaceImage {
    /// Returns the nftables messages. The ruleset changes while the namespace is in use.
    pub fn filters(&self) -> Vec<&NetlinkConfigImage> {
        let is_filter = |one: &&NetlinkConfigImage| NFTABLES_MESSAGES.contains(&one.message);
        self.setup.iter().filter(is_filter).collect()
    }

    /// Returns a copy without the nftables messages.
    pub fn without_filters(&self) -> Self {
        let mut rest = self.clone();
        rest.setup
            .retain(|one| !NFTABLES_MESSAGES.contains(&one.message));
        rest
    }
}

/// Returns a device name without its NUL padding.
pub fn device_name(bytes: &[u8; 16]) -> &[u8] {
    let name = bytes.split(|byte| *byte == 0).next();
    name.unwrap_or_default()
}

/// Decodes a `NetworkDevice` or `NetworkSetup` record, which must follow the namespace's record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    let Some(network) = &mut tree.network else {
        return invalid(kind, 0, "it does not follow a network namespace");
    };
    if kind == Kind::NetworkDevice {
        let (device, _) = record.parse().map_err(ImageError::Decode)?;
        if network.devices.len() >= MAX_DEVICES {
            return Err(ImageError::TooMany(kind));
        }
        network.devices.push(*device);
        return Ok(());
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

/// Returns whether a device name is valid (`dev_valid_name()`, net/core/dev.c).
pub(crate) fn is_name(bytes: &[u8; 16]) -> bool {
    let name = device_name(bytes);
    let is_good = |byte: &u8| byte.is_ascii_graphic() && !b"/:".contains(byte);
    !name.is_empty()
        && name.len() < bytes.len()
        && name.iter().all(is_good)
        && !name.starts_with(b".")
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
        &[&RTNETLINK_MESSAGES[..], &NFTABLES_MESSAGES].concat(),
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
    use crate::image::process::Image;
    use crate::resources::namespaces;
    use crate::resources::namespaces::image::NamespaceImage;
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
        namespaces::image::encode(&tree, &mut buffer);
        encode(&tree, &mut buffer);
        let mut again = Tree::default();
        for record in pmig_wire::record::Reader::new(&buffer.0) {
            let record = record.expect("a record");
            let taken = match record.kind {
                Kind::OwnNamespace => namespaces::image::take(&mut again, &record),
                _ => take(&mut again, &record),
            };
            taken.expect("taken");
        }
        assert_eq!(again.network, tree.network);
        assert!(validate(&again).is_ok());
        assert!(namespaces::image::validate(&again).is_ok());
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
