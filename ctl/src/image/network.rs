// SPDX-License-Identifier: GPL-2.0
//! What is in a network that processes have for themselves: devices, and what is set up for them.

use super::encode::Buffer;
use super::validate::invalid;
use super::ImageError;
use super::NamespaceImage;
use super::Tree;
use pmig_wire::namespace::NetworkSetup;
use pmig_wire::namespace::DEVICE_BRIDGE;
use pmig_wire::namespace::DEVICE_CLOSED;
use pmig_wire::namespace::DEVICE_MACVLAN;
use pmig_wire::namespace::DEVICE_TUN;
use pmig_wire::namespace::DEVICE_UP;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use std::cmp::Ordering;

/// The most devices of a network.
const MAX_DEVICES: usize = 256;
/// The most that is set up in it.
const MAX_SETUP: usize = 65_536;
/// The most bytes of one message.
const MAX_MESSAGE: usize = 16_384;

/// The messages that set something up, besides those of filters: addresses, routes, neighbours, rules.
pub const SETUP: [u16; 4] = [
    libc::RTM_NEWADDR,
    libc::RTM_NEWROUTE,
    libc::RTM_NEWNEIGH,
    libc::RTM_NEWRULE,
];

/// Those of a single device.
pub(super) const SETUP_OF_DEVICE: [u16; 3] =
    [libc::RTM_NEWADDR, libc::RTM_NEWROUTE, libc::RTM_NEWNEIGH];

/// The messages that make filters, in this order: tables, sets, objects, chains, elements, flow tables, rules. The upper byte is
/// `NFNL_SUBSYS_NFTABLES`, the lower one `NFT_MSG_NEW*` (include/uapi/linux/netfilter/nf_tables.h).
pub const FILTERS: [u16; 7] = [0xa00, 0xa09, 0xa12, 0xa03, 0xa0c, 0xa16, 0xa06];

/// Something that is set up in a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SetupImage {
    /// One of [`SETUP`], or of [`FILTERS`].
    pub message: u16,
    /// What follows the header of netlink.
    pub content: Vec<u8>,
    /// For how long.
    pub lifetime: Lifetime,
}

/// For how long an address or a route is there, seconds. That passes, so it makes no difference between two of them.
#[derive(Debug, Clone, Copy)]
pub struct Lifetime {
    /// For how long it is used for new connections.
    pub preferred: u32,
    /// For how long it is there.
    pub valid: u32,
}

impl Lifetime {
    /// It has no end.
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
    /// The filters of a network: they change while it is used.
    pub fn filters(&self) -> Vec<&SetupImage> {
        let is_filter = |one: &&SetupImage| FILTERS.contains(&one.message);
        self.setup.iter().filter(is_filter).collect()
    }

    /// The same without them.
    pub fn without_filters(&self) -> Self {
        let mut rest = self.clone();
        rest.setup.retain(|one| !FILTERS.contains(&one.message));
        rest
    }
}

/// A name of a device, without the zeros behind it.
pub fn device_name(bytes: &[u8; 16]) -> &[u8] {
    let name = bytes.split(|byte| *byte == 0).next();
    name.unwrap_or_default()
}

/// Takes a record of one of these kinds. The network comes first.
pub(super) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    let Some(network) = &mut tree.network else {
        return invalid(kind, 0, "there is no network for it");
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

/// Takes one more that is set up.
pub(super) fn take_setup(all: &mut Vec<SetupImage>, record: &Record<'_>) -> Result<(), ImageError> {
    let (setup, content) = record.parse::<NetworkSetup>().map_err(ImageError::Decode)?;
    if all.len() >= MAX_SETUP {
        return Err(ImageError::TooMany(record.kind));
    }
    all.push(SetupImage {
        message: u16::try_from(setup.message.get()).unwrap_or(0),
        content: content.to_vec(),
        lifetime: Lifetime {
            preferred: setup.preferred.get(),
            valid: setup.valid.get(),
        },
    });
    Ok(())
}

pub(super) fn encode(tree: &Tree, buffer: &mut Buffer) {
    let Some(network) = &tree.network else { return };
    for device in &network.devices {
        buffer.record(device, &[]);
    }
    encode_setup(&network.setup, buffer);
}

/// Adds what is set up.
pub(super) fn encode_setup(all: &[SetupImage], buffer: &mut Buffer) {
    for one in all {
        let setup = NetworkSetup {
            message: u32::from(one.message).into(),
            preferred: one.lifetime.preferred.into(),
            valid: one.lifetime.valid.into(),
        };
        buffer.record(&setup, &one.content);
    }
}

/// Whether a name is one that a device can have (`dev_valid_name()` of net/core/dev.c).
pub(super) fn is_name(bytes: &[u8; 16]) -> bool {
    let name = device_name(bytes);
    let is_good = |byte: &u8| byte.is_ascii_graphic() && !b"/:".contains(byte);
    !name.is_empty()
        && name.len() < bytes.len()
        && name.iter().all(is_good)
        && !name.starts_with(b".")
}

/// What is sent to the kernel with the rights of the agent is what it says, and in the new network only.
pub(super) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let Some(network) = &tree.network else {
        return Ok(());
    };
    for one in &network.devices {
        let index = one.index.get();
        let is = |flag: u32| one.flags.get() & flag != 0;
        let are_names = is_name(&one.name)
            && (is(DEVICE_TUN | DEVICE_BRIDGE) || is_name(&one.bridge))
            && (is(DEVICE_TUN | DEVICE_BRIDGE | DEVICE_MACVLAN) || is_name(&one.peer));
        // The first is `lo`.
        if index <= 1
            || i32::try_from(index).is_err()
            || is(!(DEVICE_UP | DEVICE_CLOSED | DEVICE_MACVLAN | DEVICE_TUN | DEVICE_BRIDGE))
        {
            return invalid(Kind::NetworkDevice, index.into(), "there is no such device");
        }
        if !are_names {
            return invalid(Kind::NetworkDevice, index.into(), "a name is none");
        }
    }
    validate_setup(&network.setup, &[&SETUP[..], &FILTERS].concat())
}

/// What is set up is of some kinds only.
pub(super) fn validate_setup(all: &[SetupImage], kinds: &[u16]) -> Result<(), ImageError> {
    for one in all {
        if !kinds.contains(&one.message) || one.content.len() > MAX_MESSAGE {
            return invalid(Kind::NetworkSetup, one.message.into(), "it sets nothing up");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::Image;
    use crate::image::NamespaceImage;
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
            setup: vec![SetupImage {
                message: libc::RTM_NEWROUTE,
                content: vec![2, 0, 0],
                lifetime: Lifetime::EVER,
            }],
            ..NamespaceImage::default()
        });
        tree
    }

    #[test]
    fn networks_travel_with_their_devices() {
        let tree = tree();
        let mut buffer = Buffer(Vec::new());
        super::super::namespaces::encode(&tree, &mut buffer);
        encode(&tree, &mut buffer);
        let mut again = Tree::default();
        for record in pmig_wire::record::Reader::new(&buffer.0) {
            let record = record.expect("a record");
            let taken = match record.kind {
                Kind::OwnNamespace => super::super::namespaces::take(&mut again, &record),
                _ => take(&mut again, &record),
            };
            taken.expect("taken");
        }
        assert_eq!(again.network, tree.network);
        assert!(validate(&again).is_ok());
        assert!(super::super::namespaces::validate(&again).is_ok());
        again.network = None;
        let first = pmig_wire::record::Reader::new(&buffer.0).nth(1);
        let device = first.expect("a device").expect("a record");
        assert!(take(&mut again, &device).is_err());
    }

    #[test]
    fn a_peer_sets_nothing_else_up() {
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
