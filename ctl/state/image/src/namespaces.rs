// SPDX-License-Identifier: GPL-2.0
//! Image records of the tree's UTS, IPC, network, cgroup and user namespaces, and of its boot ID.

use crate::netns::NetlinkConfigImage;
use crate::netns::NFTABLES_MESSAGES;
use pmig_sys::id_ranges::IdRanges;
use pmig_sys::procfs::names;
use pmig_wire::namespace::IdRange;
use pmig_wire::namespace::NetworkDevice;
use pmig_wire::namespace::DEVICE_BRIDGE;
use pmig_wire::namespace::DEVICE_TUN;
use pmig_wire::namespace::DEVICE_UP;
use std::collections::HashMap;

/// Path of the boot ID ([`pmig_wire::namespace::Boot`]).
pub const BOOT_ID_PATH: &[u8] = b"/proc/sys/kernel/random/boot_id";

/// The names of a UTS namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UtsImage {
    /// The hostname.
    pub host: Vec<u8>,
    /// The NIS domain name.
    pub domain: Vec<u8>,
}

/// Per-IPC-namespace sysctls, relative to `/proc/sys` (ipc/ipc_sysctl.c, ipc/mq_sysctl.c).
pub const IPC_SYSCTLS: [&str; 13] = [
    "kernel/shmmax",
    "kernel/shmall",
    "kernel/shmmni",
    "kernel/shm_rmid_forced",
    "kernel/msgmax",
    "kernel/msgmni",
    "kernel/msgmnb",
    "kernel/sem",
    "fs/mqueue/queues_max",
    "fs/mqueue/msg_max",
    "fs/mqueue/msgsize_max",
    "fs/mqueue/msg_default",
    "fs/mqueue/msgsize_default",
];

/// Sysctl directories of a network namespace, excluding those of devices other than `lo`. `conf/all` comes before the
/// per-device directories, because writing it changes them.
pub const NETWORK_SYSCTLS: [&str; 14] = [
    "net/core",
    "net/ipv4",
    "net/ipv6",
    "net/unix",
    "net/ipv4/conf/all",
    "net/ipv4/conf/default",
    "net/ipv4/conf/lo",
    "net/ipv4/neigh/default",
    "net/ipv4/neigh/lo",
    "net/ipv6/conf/all",
    "net/ipv6/conf/default",
    "net/ipv6/conf/lo",
    "net/ipv6/neigh/default",
    "net/ipv6/neigh/lo",
];

/// Sysctl directories of a network namespace from which only changed values migrate. Most exist only with their module.
pub const SPARSE_SYSCTLS: [&str; 9] = [
    "net/netfilter",
    "net/netfilter/nf_log",
    "net/bridge",
    "net/ipv4/vs",
    "net/ipv4/route",
    "net/ipv6/route",
    "net/ipv6/icmp",
    "net/mptcp",
    "net/sctp",
];

/// Returns whether `name` is in one of those, and acts only on its namespace.
pub fn is_sparse_sysctl(name: &str) -> bool {
    const GLOBAL: [&str; 2] = ["net/netfilter/nf_hooks_lwtunnel", "net/ipv4/vs/debug_level"];
    is_in(name, &SPARSE_SYSCTLS) && !GLOBAL.contains(&name)
}

/// Returns the sysctl directories of the network device `name`.
pub fn device_sysctls(name: &[u8]) -> [String; 4] {
    let name = names::escape(name);
    ["ipv4/conf", "ipv4/neigh", "ipv6/conf", "ipv6/neigh"].map(|kind| format!("net/{kind}/{name}"))
}

/// A namespace that the destination recreates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NamespaceImage {
    /// [`pmig_wire::namespace::LOOPBACK_UP`], or 0.
    pub flags: u32,
    /// Sysctls: path relative to `/proc/sys`, and value.
    pub settings: Vec<(String, String)>,
    /// The devices of a network namespace, except `lo`.
    pub devices: Vec<NetworkDevice>,
    /// The addresses, routes, neighbours, rules and nftables of a network namespace.
    pub setup: Vec<NetlinkConfigImage>,
}

impl NamespaceImage {
    /// Returns the devices that connect the network namespace to the host.
    pub fn plugged(&self) -> impl Iterator<Item = &NetworkDevice> {
        let leads = |one: &&NetworkDevice| one.flags.get() & (DEVICE_TUN | DEVICE_BRIDGE) == 0;
        self.devices.iter().filter(leads)
    }

    /// Returns whether both network namespaces look the same from inside, however they are attached to their hosts.
    pub fn is_like(&self, other: &Self) -> bool {
        let devices = |one: &Self| {
            let mut all = one.devices.clone();
            for device in &mut all {
                device.peer = Default::default();
                device.bridge = Default::default();
                device.flags = (device.flags.get() & DEVICE_UP).into();
            }
            all
        };
        // Their kernels may have different sysctls.
        let values: HashMap<_, _> = other.settings.iter().cloned().collect();
        devices(self) == devices(other)
            && self.flags == other.flags
            && self
                .settings
                .iter()
                .all(|(name, value)| values.get(name).is_none_or(|theirs| theirs == value))
            && self.setup.len() == other.setup.len()
            && self
                .setup
                .iter()
                .zip(&other.setup)
                .all(|(own, theirs)| own.is_like(theirs))
    }

    pub fn parse(flags: u32, text: &[u8]) -> Option<Self> {
        Some(Self {
            flags,
            settings: settings_of(text)?,
            ..Self::default()
        })
    }
}

/// Parses sysctls, one `NAME VALUE` per line.
pub fn settings_of(text: &[u8]) -> Option<Vec<(String, String)>> {
    let text = std::str::from_utf8(text).ok()?;
    let pair = |line: &str| {
        let (name, value) = line.split_once(' ')?;
        Some((name.to_owned(), value.to_owned()))
    };
    text.lines().map(pair).collect()
}

/// Formats sysctls, one `NAME VALUE` per line.
pub fn lines(settings: &[(String, String)]) -> String {
    let all = settings.iter();
    all.map(|(name, value)| format!("{name} {value}\n"))
        .collect()
}

/// Returns whether sysctl `name` is directly in one of `directories`.
pub fn is_in(name: &str, directories: &[impl AsRef<str>]) -> bool {
    let mut all = directories.iter();
    name.rsplit_once('/')
        .is_some_and(|(at, name)| all.any(|own| own.as_ref() == at) && name != "..")
}

/// The ID mappings of a user namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserNamespaceImage {
    /// `uid_map`.
    pub users: Vec<IdRange>,
    /// `gid_map`.
    pub groups: Vec<IdRange>,
    /// Whether `setgroups` is denied.
    pub no_groups: bool,
}

impl UserNamespaceImage {
    /// Returns the host's IDs that it maps.
    pub(crate) fn ranges(&self) -> IdRanges {
        let of = |all: &[IdRange]| {
            all.iter()
                .map(|one| (one.outside.get(), one.count.get()))
                .collect()
        };
        IdRanges {
            users: of(&self.users),
            groups: of(&self.groups),
        }
    }

    /// Returns the host's UID and GID for its root, if both are mapped.
    pub fn root(&self) -> Option<(u32, u32)> {
        let of =
            |all: &[IdRange]| Some(all.iter().find(|one| one.inside.get() == 0)?.outside.get());
        of(&self.users).zip(of(&self.groups))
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
