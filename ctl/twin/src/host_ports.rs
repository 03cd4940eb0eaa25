// SPDX-License-Identifier: GPL-2.0
//! Divides the ports of the server's addresses between the server and its twin, so that no packet needs state to find its host.

use pmig_sys::gone::UnlessGone;
use pmig_sys::net::ports::Ports;
use pmig_sys::procfs;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;

/// The server's new connections use these meanwhile. By default, Linux uses none of them.
pub const EPHEMERAL: RangeInclusive<u16> = 61_000..=65_535;
/// The clients of DHCP and DHCPv6, which may have no socket between two renewals.
const OF_DHCP: [u16; 2] = [68, 546];

/// The ports that the server keeps, of TCP and UDP alike. All others are the twin's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPorts {
    /// Those of its sockets, such as sshd's.
    bound: BTreeSet<u16>,
    /// Those of [`EPHEMERAL`] that the work has.
    of_work: BTreeSet<u16>,
}

impl HostPorts {
    /// Lists the ports that are left once the work, which had the ports `of_work`, has ended.
    pub fn of_host(of_work: &BTreeSet<u16>) -> io::Result<Self> {
        let mut bound = BTreeSet::from(OF_DHCP);
        for table in ["tcp", "tcp6", "udp", "udp6"] {
            let text = procfs::read_to_string(procfs::path::net(table)).unless_gone()?;
            bound.extend(
                text.iter()
                    .flat_map(|text| text.lines())
                    .filter_map(port_in),
            );
        }
        Ok(Self::new(bound, of_work))
    }

    pub(crate) fn new(bound: BTreeSet<u16>, of_work: &BTreeSet<u16>) -> Self {
        Self {
            bound: &bound - of_work,
            of_work: of_work.range(EPHEMERAL).copied().collect(),
        }
    }

    pub(crate) fn contains(&self, port: u16) -> bool {
        self.bound.contains(&port) || EPHEMERAL.contains(&port) && !self.of_work.contains(&port)
    }

    /// Returns the twin's ports.
    pub fn others(&self) -> Ports {
        let mut others = Ports::default();
        for port in (0..=u16::MAX).filter(|port| !self.contains(*port)) {
            others.insert(true, port);
            others.insert(false, port);
        }
        others
    }

    /// Lists them with commas and ranges.
    pub(crate) fn as_list(&self) -> String {
        let kept = Vec::from_iter((0..=u16::MAX).filter(|port| self.contains(*port)));
        let runs = kept.chunk_by(|one, next| one + 1 == *next);
        let shown = runs.map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
        Vec::from_iter(shown).join(",")
    }
}

/// Returns the local port in a line of `/proc/net/tcp`, if a process has that socket and other hosts can reach it.
fn port_in(line: &str) -> Option<u16> {
    const LOOPBACK_V6: &str = "00000000000000000000000001000000";
    let mut fields = line.split_ascii_whitespace();
    let (address, port) = fields.nth(1)?.split_once(':')?;
    let is_loopback = address == LOOPBACK_V6 || address.len() == 8 && address.ends_with("7F");
    let is_orphan = fields.nth(7)? == "0";
    u16::from_str_radix(port, 16)
        .ok()
        .filter(|_| !is_loopback && !is_orphan)
}
