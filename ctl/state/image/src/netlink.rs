// SPDX-License-Identifier: GPL-2.0
//! Image records of netlink sockets.

use crate::sockopt::OptionValue;
use pmig_wire::netlink_socket::NetlinkSocket;
use pmig_wire::netlink_socket::GROUPS;
use pmig_wire::netlink_socket::LEVEL;

/// A netlink socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetlinkSocketImage {
    /// The fixed part.
    pub socket: NetlinkSocket,
    /// Socket options that differ from the defaults.
    pub options: Vec<OptionValue>,
}

impl NetlinkSocketImage {
    /// Returns the ID of its open file.
    pub fn id(&self) -> u32 {
        self.socket.socket.get()
    }

    /// Returns the multicast groups that it has joined.
    pub fn groups(&self) -> Vec<u32> {
        let mut options = self.options.iter();
        let joined = options.find(|one| one.is(LEVEL as i32, GROUPS as i32));
        let bytes = joined.map_or(&[][..], |one| &one.value);
        let is_set = |group: &u32| {
            // Groups are numbered from 1.
            let bit = group - 1;
            let byte = bytes.get(bit as usize / 8);
            byte.is_some_and(|byte| byte & 1 << (bit % 8) != 0)
        };
        let end = bytes.len() as u32 * 8;
        (1..=end).filter(is_set).collect()
    }
}
