// SPDX-License-Identifier: GPL-2.0
//! The ports of this host's bridges.

use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use pmig_sys::rtnetlink::attribute;
use pmig_sys::rtnetlink::attributes;
use pmig_sys::rtnetlink::Rtnetlink;
use std::io;

/// `struct ifinfomsg`
const HEADER: usize = 16;
/// `IFLA_BRIDGE_VLAN_INFO` of include/uapi/linux/if_bridge.h.
const IFLA_BRIDGE_VLAN_INFO: u16 = 2;
/// `BRIDGE_VLAN_INFO_PVID | BRIDGE_VLAN_INFO_UNTAGGED` and VLAN 1, which a new port has.
const DEFAULT_VLAN: [u16; 2] = [2 | 4, 1];

/// Makes the device `index` a port of the device `bridge`; of none, if that is 0.
pub fn set_master(index: u32, bridge: u32) -> io::Result<()> {
    let mut request = [[0; 4], index.to_ne_bytes(), [0; 4], [0; 4]].concat();
    request.extend(attribute(libc::IFLA_MASTER, &bridge.to_ne_bytes()));
    Rtnetlink::connect(NlFamily::Route)?
        .send(libc::RTM_NEWLINK, NlmF::ACK, request)
        .map(drop)
}

/// Returns the indices of the ports that are not just in the default VLAN.
pub fn ports_in_other_vlans() -> io::Result<Vec<u32>> {
    let mut request = vec![0; HEADER];
    request[0] = libc::AF_BRIDGE as u8;
    request.extend(attribute(
        libc::IFLA_EXT_MASK,
        &libc::RTEXT_FILTER_BRVLAN.to_ne_bytes(),
    ));
    let ports =
        Rtnetlink::connect(NlFamily::Route)?.send(libc::RTM_GETLINK, NlmF::DUMP, request)?;
    let has_others = |port: &&Vec<u8>| {
        let parts = attributes(port.get(HEADER..).unwrap_or_default()).into_iter();
        let nested = parts
            .filter(|(kind, _)| *kind == libc::IFLA_AF_SPEC)
            .flat_map(|(_, own)| attributes(own));
        let vlans = nested
            .filter(|(kind, _)| *kind == IFLA_BRIDGE_VLAN_INFO)
            .map(|(_, own)| own);
        vlans.ne([DEFAULT_VLAN.map(u16::to_ne_bytes).as_flattened()])
    };
    let index = |port: &Vec<u8>| Some(u32::from_ne_bytes(*port.get(4..)?.first_chunk()?));
    Ok(ports.iter().filter(has_others).filter_map(index).collect())
}
