// SPDX-License-Identifier: GPL-2.0
//! What a workload could notice of its host's operating system. The source describes it, and the destination compares it with its
//! own. These types are stored with the workload, as JSON: a new field needs a default.

use crate::workload::Subnet;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The surroundings of a workload on the host that it leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Surroundings {
    /// The host name of the host that has started the workload, or has last drained it temporarily.
    pub home: String,
    /// The host's IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Where other programs of the host reach the workload.
    pub listeners: BTreeSet<Endpoint>,
    /// Where other hosts reach it.
    pub ports: Vec<FilteredPort>,
    /// What the firewall does with the packets that it sends, if it has the host's network namespace.
    pub outgoing: Vec<FilteredPort>,
    /// The local endpoints that it connects to, or could.
    pub peers: Vec<Peer>,
    /// The local users and groups that it runs as, or names. Groups come first.
    pub accounts: Vec<Account>,
    /// What it needs of the installed software.
    pub software: Software,
    /// The files of other packages' directories that its own code may use.
    pub files: Vec<StayingFile>,
    /// A checksum of the configuration and scripts that name those accounts and that software.
    pub checksum: u32,
    /// The scheduled jobs that use it or its data.
    pub jobs: Vec<Dependent>,
    /// Its commands that work only on the host where it runs.
    pub commands: Vec<String>,
    /// The running services of the host.
    pub neighbours: BTreeSet<String>,
    /// Those that start at its boot.
    pub enabled: BTreeSet<String>,
}

/// Where a server listens for clients of its own host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Endpoint {
    /// A TCP port of the loopback interface.
    Tcp(u16),
    /// A UDP port of it.
    Udp(u16),
    /// A socket file, or an abstract name after `@`.
    Unix(PathBuf),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(port) => write!(formatter, "localhost:{port}"),
            Self::Udp(port) => write!(formatter, "localhost:{port}/udp"),
            Self::Unix(path) => path.display().fmt(formatter),
        }
    }
}

/// An endpoint that a workload connects to, or could.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its address.
    pub endpoint: Endpoint,
    /// Who listens there.
    pub server: Option<Server>,
    /// Whether the workload uses it.
    #[serde(default)]
    pub usage: Usage,
}

/// What is known about a workload's use of a [`Peer`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Usage {
    /// It is connected there, or its configuration or scripts name it.
    #[default]
    Known,
    /// Its code may name any peer, and this one exists for the programs of its host.
    Likely,
    /// It can reach it. Only another server in its place counts as a difference.
    Possible,
}

/// Who answers at an [`Endpoint`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Server {
    /// The name of a workload, or else of a process.
    pub name: String,
    /// Its lineage, if it has ever migrated.
    pub lineage: Option<String>,
    /// Whether the host forwards its clients to another host.
    pub is_forwarded: bool,
    /// Whether that of any host will do, as a resolver or mail relay does.
    pub is_interchangeable: bool,
}

/// A port of a workload, and what the host's firewall does with its new clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilteredPort {
    /// `tcp` or `udp`.
    pub protocol: String,
    /// What it is bound to or published at.
    pub address: SocketAddr,
    /// The port in a container to which DNAT leads. Its clients then pass the forward hook, and not the input hook.
    pub target: Option<u16>,
    /// With a `target`: whether a listener of the host in its place can serve the same clients.
    pub is_forwardable: bool,
    /// One for each address of the host at which it is reached.
    pub filters: Vec<Filter>,
    /// Which packets they describe. Unless those are incoming, the port is zero, and the ranges are those of recipients.
    #[serde(default)]
    pub flow: Flow,
    /// The conditions of each NAT rule that leads to it from another port.
    #[serde(default)]
    pub redirections: BTreeSet<String>,
}

/// The packets of a workload that a firewall judges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flow {
    /// The first of a client.
    #[default]
    Incoming,
    /// The first of a connection that it opens.
    Outgoing,
    /// Those that it sends on an established connection.
    Established,
}

/// What a firewall does with the clients that connect to one address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// That address.
    pub subnet: Subnet,
    /// Whether it is a secondary address.
    pub is_secondary: bool,
    /// The first address of each range of clients, ascending from zero, and the verdict for that range.
    pub verdicts: Vec<(IpAddr, String)>,
}

/// An entry of `/etc/passwd` or `/etc/group`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Its name.
    pub name: String,
    /// Its UID or GID.
    pub id: u32,
    /// `None` for a group.
    pub user: Option<UserDetails>,
}

/// What `useradd` needs to know besides the name and the UID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserDetails {
    /// The name of its primary group, or else the GID.
    pub group: String,
    /// Its supplementary groups.
    pub groups: Vec<String>,
    /// Its home directory.
    pub home: String,
    /// Its login shell.
    pub shell: String,
}

/// The installed software that a service uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Software {
    /// Packages, each with the files that the service uses of it. If it lists any, other packages may provide them.
    pub packages: BTreeMap<String, BTreeSet<PathBuf>>,
    /// Programs that no package has, and that do not move with it.
    pub programs: BTreeSet<PathBuf>,
    /// The versions of its own packages.
    pub versions: BTreeMap<String, String>,
    /// Locales, as `locale -a` names them.
    pub locales: BTreeSet<String>,
}

/// A file that stays on the source, and that the destination must have too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StayingFile {
    /// What the administrator would name to take it along.
    pub directory: PathBuf,
    /// Its absolute path.
    pub path: PathBuf,
    /// The digest of its contents.
    pub digest: String,
}

/// A scheduled job that depends on a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dependent {
    /// The service that it is, or that runs it.
    pub unit: String,
    /// What it is and what it uses, for a refusal.
    pub description: String,
    /// Whether it is a backup of a directory above the data. That goes on working, but without the data.
    #[serde(default)]
    pub is_wider_backup: bool,
}
