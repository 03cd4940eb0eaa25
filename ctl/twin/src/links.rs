// SPDX-License-Identifier: GPL-2.0
//! The server's network interfaces, of which its twin gets a copy.

use crate::frames::Mac;
use crate::ip;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

/// How the interfaces of container engines begin. The twin's engines make them again.
const OF_ENGINES: [&str; 7] = ["br-", "cni", "docker", "incusbr", "lxcbr", "podman", "veth"];
/// The tables of the routing rules that every host has.
const TABLES: [&str; 3] = ["local", "main", "default"];

/// An address with the length of its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// The address.
    pub local: IpAddr,
    /// In bits.
    pub prefixlen: u8,
}

/// An Ethernet interface that has addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its name, by which the firewall knows it.
    pub name: String,
    /// Its index.
    pub index: u32,
    /// Its Ethernet address.
    pub mac: Mac,
    /// Its MTU.
    pub mtu: u32,
    /// Without those that are link-local.
    pub addresses: Vec<Address>,
    /// The arguments of `ip` that add each of its routes.
    pub routes: Vec<String>,
    /// The stations that know it, such as its router.
    pub neighbours: BTreeSet<Mac>,
}

#[derive(Deserialize)]
struct ListedAddress {
    #[serde(flatten)]
    address: Address,
    scope: String,
}

#[derive(Deserialize)]
struct ListedLink {
    ifname: String,
    ifindex: u32,
    mtu: u32,
    flags: Vec<String>,
    link_type: String,
    #[serde(default)]
    address: String,
    addr_info: Vec<ListedAddress>,
}

#[derive(Deserialize)]
struct ListedRoute {
    dst: String,
    dev: Option<String>,
    gateway: Option<IpAddr>,
    prefsrc: Option<IpAddr>,
    metric: Option<u32>,
    protocol: Option<String>,
    #[serde(default)]
    flags: Vec<String>,
}

#[derive(Deserialize)]
struct ListedNeighbour {
    dev: String,
    lladdr: Option<String>,
}

#[derive(Deserialize)]
struct ListedRule {
    table: Option<String>,
}

fn parse_mac(text: &str) -> Option<Mac> {
    let bytes = text
        .split(':')
        .map(|byte| u8::from_str_radix(byte, 16).ok());
    bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
}

/// Formats an Ethernet address for `ip`.
pub(crate) fn show_mac(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

impl Address {
    /// Returns whether `other` is in its subnet.
    pub(crate) fn covers(&self, other: IpAddr) -> bool {
        let differing = match (self.local, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (IpAddr::V6(own), IpAddr::V6(other)) => {
                (own.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        differing >= self.prefixlen.into()
    }
}

impl ListedRoute {
    fn arguments(&self, family: &str, link: &str) -> String {
        let options = [
            self.gateway.map(|gateway| format!(" via {gateway}")),
            self.prefsrc.map(|source| format!(" src {source}")),
            self.metric.map(|metric| format!(" metric {metric}")),
            self.flags
                .contains(&"onlink".into())
                .then(|| " onlink".into()),
        ];
        let options = String::from_iter(options.into_iter().flatten());
        format!("{family} route append {} dev {link}{options}", self.dst)
    }
}

impl Link {
    /// Lists those of this host. Also returns what else its network has, which a twin would lack.
    pub fn of_host() -> io::Result<(Vec<Self>, Vec<String>)> {
        let (mut links, mut lacking) = (Vec::new(), Vec::new());
        for listed in ip::list::<ListedLink>("address show")? {
            let global = listed.addr_info.iter().filter(|own| own.scope == "global");
            let (addresses, name) = (Vec::from_iter(global.map(|own| own.address)), listed.ifname);
            let is_up = listed.flags.contains(&"UP".into());
            if !is_up
                || addresses.is_empty()
                || OF_ENGINES.iter().any(|start| name.starts_with(start))
            {
                continue;
            }
            match parse_mac(&listed.address).filter(|_| listed.link_type == "ether") {
                Some(mac) => links.push(Self {
                    name,
                    index: listed.ifindex,
                    mac,
                    mtu: listed.mtu,
                    addresses,
                    routes: Vec::new(),
                    neighbours: BTreeSet::new(),
                }),
                None => lacking.push(format!("the address {} of {name}", addresses[0].local)),
            }
        }
        for family in ["-4", "-6"] {
            let mut routes = ip::list::<ListedRoute>(&format!("{family} route show"))?;
            routes.retain(|route| route.protocol.as_deref() != Some("kernel"));
            // A gateway may need another route.
            routes.sort_by_key(|route| route.gateway.is_some());
            for route in routes {
                match links
                    .iter_mut()
                    .find(|link| Some(&link.name) == route.dev.as_ref())
                {
                    Some(link) => link.routes.push(route.arguments(family, &link.name)),
                    None if route.dev.is_none() => {
                        lacking.push(format!("the route to {}", route.dst))
                    }
                    None => {}
                }
            }
            let rules = ip::list::<ListedRule>(&format!("{family} rule show"))?;
            if !rules
                .iter()
                .all(|rule| TABLES.contains(&rule.table.as_deref().unwrap_or_default()))
            {
                lacking.push(format!("the routing rules that `ip {family} rule` lists"));
            }
        }
        for ListedNeighbour { dev, lladdr } in ip::list("neighbour show")? {
            for link in links.iter_mut().filter(|link| link.name == dev) {
                link.neighbours
                    .extend(lladdr.as_deref().and_then(parse_mac));
            }
        }
        Ok((links, lacking))
    }

    /// Returns its addresses.
    pub fn locals(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses.iter().map(|address| address.local)
    }
}
