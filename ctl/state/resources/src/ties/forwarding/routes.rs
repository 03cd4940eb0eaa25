// SPDX-License-Identifier: GPL-2.0
//! The routing rules of the scratch network namespace of UDP servers whose address stays.
//!
//! Every address is local there, so a datagram for a port without a socket would vanish. Only the ports that have one get a
//! rule, and `sendto` to any other fails with `ENETUNREACH`.

use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use pmig_sys::rtnetlink::attribute;
use pmig_sys::rtnetlink::Rtnetlink;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;

/// From include/uapi/linux/fib_rules.h.
const FRA_DST: u16 = 1;
const FRA_PRIORITY: u16 = 6;
const FRA_DPORT_RANGE: u16 = 24;
const FR_ACT_TO_TBL: u8 = 1;

/// Adds or deletes a rule that looks up the local table, in the calling thread's namespace.
fn change(message: u16, family: i32, prefix: usize, attributes: &[u8]) -> io::Result<()> {
    // `struct fib_rule_hdr`
    let mut rule = vec![family as u8, prefix as u8, 0, 0, libc::RT_TABLE_LOCAL];
    rule.extend([0, 0, FR_ACT_TO_TBL, 0, 0, 0, 0]);
    rule.extend(attributes);
    let netlink = Rtnetlink::connect(NlFamily::Route)?;
    netlink.send(message, NlmF::ACK, rule).map(drop)
}

/// Deletes the rule that reaches every port.
pub(super) fn close_all(family: i32) -> io::Result<()> {
    change(libc::RTM_DELRULE, family, 0, &[])
}

/// Adds a rule for `port`, or deletes one. A port can have several.
pub(super) fn set(port: SocketAddr, is_reachable: bool) -> io::Result<()> {
    let (family, address) = match port.ip().to_canonical() {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec()),
    };
    // No range includes the last port (`fib_rule_port_range_valid()`). Its rule has none, and so needs another priority: a
    // deletion would match the rule of any port.
    let (priority, range) = match port.port() {
        u16::MAX => (2u32, Vec::new()),
        number => (
            1,
            attribute(FRA_DPORT_RANGE, &number.to_ne_bytes().repeat(2)),
        ),
    };
    let attributes = [
        attribute(FRA_PRIORITY, &priority.to_ne_bytes()),
        attribute(FRA_DST, &address),
        range,
    ];
    let message = match is_reachable {
        true => libc::RTM_NEWRULE,
        false => libc::RTM_DELRULE,
    };
    change(message, family, 8 * address.len(), &attributes.concat())
}
