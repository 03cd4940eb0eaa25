// SPDX-License-Identifier: GPL-2.0
//! Runs on the server while its work is away, and passes the work's frames on to the twin.
//!
//! Both hosts answer for the server's addresses, so a neighbour may send to either. The module keeps the server's own network stack
//! from answering these packets.

use crate::frames::Content;
use crate::frames::Frame;
use crate::frames::Mac;
use crate::frames::MAX_FRAME;
use crate::host_ports::HostPorts;
use crate::packet_socket::PacketSocket;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;

/// Passes on what arrives for the addresses of `twin`, to their Ethernet addresses there. It returns only with an error.
pub fn run(twin: &BTreeMap<IpAddr, Mac>, kept: &HostPorts, ready: impl FnOnce()) -> io::Result<()> {
    let sockets = [
        PacketSocket::new(libc::ETH_P_IP)?,
        PacketSocket::new(libc::ETH_P_IPV6)?,
    ];
    ready();
    let mut buffer = vec![0; MAX_FRAME];
    loop {
        let mut files = sockets
            .each_ref()
            .map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN));
        match poll(&mut files, PollTimeout::NONE) {
            Err(nix::errno::Errno::EINTR) => continue,
            polled => polled?,
        };
        for socket in &sockets {
            let Some((length, interface)) = socket.receive(&mut buffer)? else {
                continue;
            };
            let is_own = interface.pkttype() == libc::PACKET_HOST
                && interface.hatype() == libc::ARPHRD_ETHER;
            if let Some(mut frame) = Frame::new(&mut buffer[..length]).filter(|_| is_own)
                && let Content::Ip {
                    to,
                    port: Some(port),
                } = frame.content()
                && let Some(&mac) = twin.get(&to).filter(|mac| frame.source() != **mac)
                && !kept.contains(port)
            {
                frame.pass_on(mac);
                socket.send_back(frame.bytes(), &interface);
            }
        }
    }
}
