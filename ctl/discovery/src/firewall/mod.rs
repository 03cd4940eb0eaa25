// SPDX-License-Identifier: GPL-2.0
//! Tells what the host's firewall does with the clients of a port and with outgoing packets, be it written for nftables or iptables.
//!
//! Hosts are compared by their verdicts, and not by their rules: those for other ports, their order, and the names of interfaces
//! do not count.

mod bridges;
mod ipsets;
mod iptables;
mod kernel;
mod nftables;
mod openings;
mod rules;
#[cfg(test)]
mod tests;
mod verdicts;

pub use openings::Openings;

use crate::firewall::rules::Field;
use crate::firewall::rules::Hook;
use crate::firewall::rules::Ruleset;
use crate::firewall::rules::Translation;
use crate::firewall::rules::Verdict;
use crate::firewall::verdicts::number;
use crate::firewall::verdicts::Packet;
use crate::firewall::verdicts::UNKNOWN_PORT;
use nix::net::if_::if_nameindex;
use pmig_host::addresses;
use pmig_host::surroundings::Filter;
use pmig_host::surroundings::FilteredPort;
use pmig_host::surroundings::Flow;
use pmig_host::workload::Network;
use pmig_host::workload::Subnet;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::net::Ipv4Addr;
use std::net::Ipv6Addr;
use std::net::SocketAddr;

/// An address at which other hosts reach this one.
#[derive(Clone)]
struct Entrance {
    interface: String,
    subnet: Subnet,
    is_secondary: bool,
}

/// The ruleset of this host, and its addresses.
pub(crate) struct Firewall {
    ruleset: Ruleset,
    entrances: Vec<Entrance>,
}

fn single(address: IpAddr) -> Subnet {
    let prefix = if address.is_ipv6() { 128 } else { 32 };
    Subnet { address, prefix }
}

impl Firewall {
    pub(crate) fn load() -> io::Result<Self> {
        let (interfaces, mut entrances) = (if_nameindex()?, Vec::new());
        for own in addresses::all()? {
            let found = interfaces.iter().find(|link| link.index() == own.interface);
            let name = found.map(|link| link.name().to_string_lossy().into_owned());
            let is_external =
                |name: &String| name != "lo" && !verdicts::is_container_interface(name);
            entrances.extend(name.filter(is_external).map(|interface| Entrance {
                interface,
                subnet: Subnet {
                    address: own.address,
                    prefix: own.prefix,
                },
                is_secondary: own.is_secondary,
            }));
        }
        Ok(Self {
            ruleset: kernel::ruleset()?,
            entrances,
        })
    }

    /// Describes a rule that would miss the bridge that an Incus container of `network` gets here.
    pub(crate) fn missing_rule(&self, network: &Network) -> io::Result<Option<String>> {
        let (assigned, mut interfaces) = (addresses::all()?, bridges::Interfaces::new());
        for link in &if_nameindex()? {
            let of_link = assigned
                .iter()
                .filter(|assigned| assigned.interface == link.index());
            let subnets = of_link.map(|assigned| Subnet {
                address: assigned.address,
                prefix: assigned.prefix,
            });
            // All bridges have the same link-local subnet.
            let subnets = subnets.filter(|subnet| !matches!(subnet.address, IpAddr::V6(address) if address.is_unicast_link_local()));
            interfaces.insert(
                link.name().to_string_lossy().into_owned(),
                subnets.collect(),
            );
        }
        Ok(bridges::missing_rule(&self.ruleset, &interfaces, network))
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.entrances.iter().map(|own| own.subnet.address)
    }

    /// Returns the entrance that `address` has, or would have.
    fn entrance(&self, address: IpAddr) -> Entrance {
        let all = || self.entrances.iter();
        let near = all()
            .find(|own| own.subnet.address == address)
            .or(all().find(|own| own.subnet.overlaps(single(address))))
            .or(all().next());
        Entrance {
            interface: near.map(|own| own.interface.clone()).unwrap_or_default(),
            subnet: single(address),
            is_secondary: false,
        }
    }

    /// Returns the entrances to a socket that is bound to `address`; at least one.
    fn entrances_to(&self, address: IpAddr) -> Vec<Entrance> {
        let mut all = self.entrances.clone();
        all.retain(|own| {
            let own = own.subnet.address;
            let is_link_local = matches!(own, IpAddr::V6(own) if own.is_unicast_link_local());
            address.is_unspecified() && own.is_ipv6() == address.is_ipv6() && !is_link_local
        });
        if all.is_empty() {
            all.push(self.entrance(address));
        }
        all
    }

    fn filter(&self, port: &FilteredPort, entrance: &Entrance) -> Filter {
        let first = match port.flow {
            Flow::Incoming => Hook::Ingress,
            _ => Hook::Output,
        };
        let verdicts = verdicts::from_hook(&self.ruleset, first, packet(port, entrance));
        Filter {
            subnet: entrance.subnet,
            is_secondary: entrance.is_secondary,
            verdicts: verdicts.into_list(port.address.is_ipv6()),
        }
    }

    /// Describes the port of a listener, or with a `target` that of a container.
    pub(crate) fn describe(
        &self,
        protocol: &str,
        address: SocketAddr,
        target: Option<u16>,
    ) -> FilteredPort {
        self.describe_flow(protocol, address, target, Flow::Incoming)
    }

    /// Describes the packets that a program sends, to any port.
    pub(crate) fn describe_outgoing(&self) -> Vec<FilteredPort> {
        let mut all = Vec::new();
        for any in [
            IpAddr::from(Ipv4Addr::UNSPECIFIED),
            Ipv6Addr::UNSPECIFIED.into(),
        ] {
            let entrances = self.entrances_to(any);
            if entrances
                .iter()
                .all(|entrance| entrance.subnet.address == any)
            {
                continue;
            }
            for flow in [Flow::Outgoing, Flow::Established] {
                let address = SocketAddr::new(any, UNKNOWN_PORT);
                all.extend(
                    ["tcp", "udp"].map(|name| self.describe_flow(name, address, None, flow)),
                );
            }
        }
        all
    }

    fn describe_flow(
        &self,
        protocol: &str,
        address: SocketAddr,
        target: Option<u16>,
        flow: Flow,
    ) -> FilteredPort {
        let mut port = FilteredPort {
            protocol: protocol.into(),
            address,
            target,
            is_forwardable: true,
            filters: Vec::new(),
            flow,
            redirections: BTreeSet::new(),
        };
        for entrance in self.entrances_to(address.ip()) {
            port.filters.push(self.filter(&port, &entrance));
            port.is_forwardable &= target.is_none() || self.can_stand_in(packet(&port, &entrance));
        }
        port.redirections = self.redirections(&port);
        port
    }

    /// See [`FilteredPort::redirections`]. A rule whose address or port is a range may lead to any.
    fn redirections(&self, port: &FilteredPort) -> BTreeSet<String> {
        let leads_there = |Translation { address, port: to }: &Translation| {
            let is_local = |ip: IpAddr| ip.is_loopback() || self.addresses().any(|own| own == ip);
            !to.is_empty()
                && to.parse().map_or(true, |to: u16| to == port.address.port())
                && address.parse().map_or(true, is_local)
        };
        let mut all = BTreeSet::new();
        if port.flow != Flow::Incoming || port.target.is_some() {
            return all;
        }
        for entrance in self.entrances_to(port.address.ip()) {
            let mut packet = packet(port, &entrance);
            packet.local.set_port(UNKNOWN_PORT);
            let tables = self.ruleset.iter();
            let tables = tables.filter(|(table, _)| verdicts::applies(table, &packet));
            for rule in tables
                .flat_map(|(_, chains)| chains.values())
                .flat_map(|chain| &chain.rules)
            {
                if matches!(&rule.verdict, Verdict::Translate(to) if leads_there(to)) {
                    all.extend(match verdicts::scope(rule, &packet) {
                        (clients, _) if clients.is_empty() => None,
                        (clients, ports) if clients == [0..=u128::MAX] => Some(ports),
                        (clients, ports) => {
                            let checksum = crc32c::crc32c(format!("{clients:?}").as_bytes());
                            Some(format!("{ports} for some clients, checksum {checksum:x}"))
                        }
                    });
                }
            }
        }
        all
    }

    /// Returns whether a listener would bypass no rule of the forward hook, and [`Openings`] can get its clients through.
    fn can_stand_in(&self, packet: Packet<'_>) -> bool {
        let local = Packet {
            target: None,
            ..packet
        };
        verdicts::from_hook(&self.ruleset, Hook::Forward, packet).accepts_all()
            && openings::barriers(&self.ruleset, local).all(|(.., chain)| !chain.is_owned)
    }

    /// Describes a port that an engine publishes, for each protocol that it translates. Otherwise its proxy listens there.
    pub(crate) fn describe_published(&self, address: SocketAddr) -> Vec<FilteredPort> {
        let translated = |protocol| {
            let target = self.target(protocol, address)?;
            Some(self.describe(protocol, address, Some(target)))
        };
        let mut ports = Vec::from_iter(["tcp", "udp"].into_iter().filter_map(translated));
        if ports.is_empty() {
            ports.push(self.describe("tcp", address, None));
        }
        ports
    }

    /// Returns the port to which a DNAT rule leads from `destination`.
    fn target(&self, protocol: &str, destination: SocketAddr) -> Option<u16> {
        let packet = Packet {
            protocol,
            local: destination,
            flow: Flow::Incoming,
            interface: "",
            target: None,
        };
        let tables = self.ruleset.iter();
        let tables = tables.filter(|(table, _)| table.sees(destination.is_ipv6()));
        let chains = tables.flat_map(|(_, chains)| chains.values());
        chains.flat_map(|chain| &chain.rules).find_map(|rule| {
            let Verdict::Translate(Translation { port, .. }) = &rule.verdict else {
                return None;
            };
            let all = || rule.conditions.iter();
            let is_its = all().any(|condition| condition.field == Field::Port)
                && all().all(|condition| packet.meets(condition) != Some(false));
            is_its.then(|| match port.as_str() {
                "" => destination.port(),
                port => port.parse().unwrap_or(UNKNOWN_PORT),
            })
        })
    }

    /// Returns how this host would treat the clients of `port` differently than the host with the `addresses` has described it.
    /// The addresses `moving` come with it.
    pub(crate) fn difference(
        &self,
        port: &FilteredPort,
        addresses: &[IpAddr],
        moving: &[IpAddr],
    ) -> Option<String> {
        // Each host reaches its own ports, and has to let the other in.
        let hosts = BTreeSet::from_iter(self.addresses().chain(addresses.iter().copied()));
        let others = match port.flow {
            Flow::Incoming => "clients",
            _ => "recipients",
        };
        let compare = |theirs: &Filter, own: &Filter| first_difference(theirs, own, &hosts, others);
        let redirected = || {
            let here = self.redirections(port);
            let rule = port.redirections.symmetric_difference(&here).next()?;
            let host = if here.contains(rule) {
                "destination"
            } else {
                "source"
            };
            Some(format!("only on the {host}, NAT leads to it from {rule}"))
        };
        let filters = port.filters.iter().cloned();
        let (arriving, mut theirs): (Vec<_>, Vec<_>) =
            filters.partition(|filter| moving.contains(&filter.subnet.address));
        let of_arriving = arriving.iter().find_map(|filter| {
            let entrance = self.entrance(filter.subnet.address);
            compare(filter, &self.filter(port, &entrance))
        });
        // At an address that stays, the old host forwards the clients that its own firewall lets in.
        let bound = port.address.ip();
        if !bound.is_unspecified() && self.addresses().all(|own| own != bound) {
            return of_arriving.or_else(|| redirected().filter(|_| !arriving.is_empty()));
        }
        let entrances = self.entrances_to(bound);
        let mut own = Vec::from_iter(entrances.iter().map(|own| self.filter(port, own)));
        // The secondary addresses that stay are those of other services.
        theirs.retain(|filter| !filter.is_secondary);
        own.retain(|filter| !filter.is_secondary);
        of_arriving
            .or_else(|| unmatched(&theirs, &own, compare))
            .or_else(|| unmatched(&own, &theirs, |own, theirs| compare(theirs, own)))
            .or_else(redirected)
    }
}

fn packet<'a>(port: &'a FilteredPort, entrance: &'a Entrance) -> Packet<'a> {
    Packet {
        protocol: &port.protocol,
        local: SocketAddr::new(entrance.subnet.address, port.address.port()),
        flow: port.flow,
        interface: &entrance.interface,
        target: port.target,
    }
}

/// Returns the difference of one of `filters` from all its counterparts: the `others` of its subnet, or else all of them.
fn unmatched(
    filters: &[Filter],
    others: &[Filter],
    compare: impl Fn(&Filter, &Filter) -> Option<String>,
) -> Option<String> {
    filters.iter().find_map(|filter| {
        let is_near = |other: &&Filter| other.subnet.overlaps(filter.subnet);
        let has_near = others.iter().any(|other| is_near(&other));
        let counterparts = others.iter().filter(|other| !has_near || is_near(other));
        let differences = counterparts.map(|other| compare(filter, other));
        differences.collect::<Option<Vec<_>>>()?.pop()
    })
}

/// Describes the first of the `others`, who are not the `hosts`, that gets different verdicts.
fn first_difference(
    theirs: &Filter,
    own: &Filter,
    hosts: &BTreeSet<IpAddr>,
    others: &str,
) -> Option<String> {
    fn at(filter: &Filter, client: u128) -> Option<&str> {
        let mut ranges = filter.verdicts.iter();
        let range = ranges.rfind(|(first, _)| number(*first) <= client);
        range.map(|(_, verdict)| verdict.as_str())
    }
    let ranges = theirs.verdicts.iter().chain(&own.verdicts);
    let firsts = Vec::from_iter(BTreeSet::from_iter(ranges.map(|(first, _)| *first)));
    firsts.iter().enumerate().find_map(|(index, first)| {
        let (start, next) = (number(*first), firsts.get(index + 1));
        let is_of_hosts = next.is_some_and(|next| {
            hosts.range(first..next).count() as u128 == number(*next).wrapping_sub(start)
        });
        let (there, here) = (at(theirs, start)?, at(own, start)?);
        let clients = match next {
            None if index == 0 => format!("all {others}"),
            None => format!("{others} from {first} on"),
            Some(next) if number(*next).wrapping_sub(start) == 1 => first.to_string(),
            Some(next) => format!("{others} from {first} to before {next}"),
        };
        (there != here && !is_of_hosts)
            .then(|| format!("for {clients}, {there} on the source and {here} on the destination"))
    })
}
