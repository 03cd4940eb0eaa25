// SPDX-License-Identifier: GPL-2.0
//! Image records of the tree's own network namespace: devices, addresses, routes, neighbours, rules and nftables.

use pmig_sys::rtnetlink::attributes;
use std::cmp::Ordering;

/// The rtnetlink messages that configure a network namespace: addresses, routes, neighbours, rules.
pub const RTNETLINK_MESSAGES: [u16; 4] = [
    libc::RTM_NEWADDR,
    libc::RTM_NEWROUTE,
    libc::RTM_NEWNEIGH,
    libc::RTM_NEWRULE,
];

/// The message that creates a nexthop object, as systemd-networkd does for an IPv6 router.
pub const RTM_NEWNEXTHOP: u16 = 104;

/// The rtnetlink messages that configure a single device.
pub const SETUP_OF_DEVICE: [u16; 3] = [libc::RTM_NEWADDR, libc::RTM_NEWROUTE, libc::RTM_NEWNEIGH];

/// The messages that create an nftables ruleset, in order: tables, sets, objects, chains, elements, flowtables, rules.
/// The upper byte is `NFNL_SUBSYS_NFTABLES`, the lower one `NFT_MSG_NEW*` (include/uapi/linux/netfilter/nf_tables.h).
pub const NFTABLES_MESSAGES: [u16; 7] = [0xa00, 0xa09, 0xa12, 0xa03, 0xa0c, 0xa16, 0xa06];

/// A netlink message that configures a network namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NetlinkConfigImage {
    /// The message type: `RTM_NEWNEXTHOP`, or one of [`RTNETLINK_MESSAGES`] or [`NFTABLES_MESSAGES`].
    pub message: u16,
    /// The payload after the netlink header.
    pub content: Vec<u8>,
    /// The remaining lifetime of an address or route.
    pub lifetime: Lifetime,
}

impl NetlinkConfigImage {
    /// Returns whether both are the same object, as any kernel may dump it.
    pub fn is_like(&self, other: &Self) -> bool {
        /// `struct fib_rule_hdr`
        const HEADER: usize = 12;
        /// The `FRA_SPORT_MASK`, `FRA_DPORT_MASK` and `FRA_DSCP_MASK` of an exact match, which Linux 6.12 does not dump.
        const FULL_MASKS: [(u16, &[u8]); 3] = [(28, &[0xff; 2]), (29, &[0xff; 2]), (30, &[0x3f])];
        if [self.message, other.message] != [libc::RTM_NEWRULE; 2] {
            return self == other;
        }
        let [own, theirs] = [self, other].map(|rule| {
            let (header, rest) = rule.content.split_at(HEADER.min(rule.content.len()));
            let mut selectors = attributes(rest);
            selectors.retain(|selector| !FULL_MASKS.contains(selector));
            (header, selectors)
        });
        own == theirs
    }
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

/// Returns a device name without its NUL padding.
pub fn device_name(bytes: &[u8; 16]) -> &[u8] {
    let name = bytes.split(|byte| *byte == 0).next();
    name.unwrap_or_default()
}

/// Returns whether a device name is valid (`dev_valid_name()`, net/core/dev.c).
pub fn is_name(bytes: &[u8; 16]) -> bool {
    let name = device_name(bytes);
    let is_good = |byte: &u8| byte.is_ascii_graphic() && !b"/:".contains(byte);
    !name.is_empty()
        && name.len() < bytes.len()
        && name.iter().all(is_good)
        && !name.starts_with(b".")
}
