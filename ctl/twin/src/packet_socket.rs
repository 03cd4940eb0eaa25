// SPDX-License-Identifier: GPL-2.0
//! Sends and receives the [frames](crate::frames) of an interface, past this host's own network stack (packet(7)).

use crate::frames::Mac;
use nix::sys::socket::recvfrom;
use nix::sys::socket::sendto;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use nix::sys::socket::LinkAddr;
use nix::sys::socket::MsgFlags;
use pmig_sys::net;
use socket2::SockFilter;
use socket2::Socket;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;

/// It has to last while the reader waits for a CPU.
const BUFFER_BYTES: usize = 16 << 20;

/// A packet socket that does not block.
pub(crate) struct PacketSocket(Socket);

impl PacketSocket {
    /// Receives the packets of one protocol from all interfaces, also from later ones. Of a VLAN or a bond, it gets each once.
    pub(crate) fn new(protocol: i32) -> io::Result<Self> {
        let kind = libc::SOCK_RAW | libc::SOCK_NONBLOCK;
        let socket = net::socket(libc::AF_PACKET, kind, (protocol as u16).to_be().into())?;
        net::set_option(
            socket.as_fd(),
            (libc::SOL_PACKET, libc::PACKET_VNET_HDR),
            &1i32.to_ne_bytes(),
        )?;
        setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES)?;
        setsockopt(&socket, sockopt::SndBufForce, &BUFFER_BYTES)?;
        Ok(Self(socket.into()))
    }

    /// Acts as another station with the address `mac` at the interface `index`. It also gets what this host sends to that.
    pub(crate) fn station(index: u32, mac: Mac) -> io::Result<Self> {
        let own = Self::new(0)?;
        own.0.attach_filter(&filter(mac))?;
        // `struct packet_mreq`. A bridge passes no frames up for a secondary address.
        let promiscuous = (libc::PACKET_MR_PROMISC as u16).to_ne_bytes();
        let membership = [&index.to_ne_bytes()[..], &promiscuous, &[0; 10]].concat();
        net::set_option(
            own.as_fd(),
            (libc::SOL_PACKET, libc::PACKET_ADD_MEMBERSHIP),
            &membership,
        )?;
        // `struct sockaddr_ll`
        let family = (libc::AF_PACKET as u16).to_ne_bytes();
        let all = (libc::ETH_P_ALL as u16).to_be_bytes();
        net::bind(
            own.as_fd(),
            &[&family[..], &all, &index.to_ne_bytes(), &[0; 12]].concat(),
        )?;
        Ok(own)
    }

    /// Returns the length of the next frame and its interface, or `None` if there is none.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<(usize, LinkAddr)>> {
        use nix::errno::Errno;
        match recvfrom(self.0.as_raw_fd(), buffer) {
            // The last is for a frame whose offload the header cannot describe.
            Err(Errno::EAGAIN | Errno::ENETDOWN | Errno::EINVAL) => Ok(None),
            received => Ok(received.map(|(length, from)| Some((length, from?)))?),
        }
    }

    /// Sends a frame at its interface. As on any wire, it may be lost.
    pub(crate) fn send(&self, frame: &[u8]) {
        let _ = (&self.0).write(frame);
    }

    /// Likewise at the interface from which a frame has been received.
    pub(crate) fn send_back(&self, frame: &[u8], interface: &LinkAddr) {
        let _ = sendto(self.0.as_raw_fd(), frame, interface, MsgFlags::empty());
    }
}

impl AsFd for PacketSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Passes the frames to `mac` and to groups, unless they have the tag of a VLAN.
fn filter(mac: Mac) -> [SockFilter; 10] {
    let load = |size: u32, offset: u32| {
        SockFilter::new((libc::BPF_LD | size | libc::BPF_ABS) as u16, 0, 0, offset)
    };
    let jump =
        |test: u32, value, yes, no| SockFilter::new((libc::BPF_JMP | test) as u16, yes, no, value);
    let end = |length| SockFilter::new(libc::BPF_RET as u16, 0, 0, length);
    let [a, b, c, d, e, f] = mac;
    [
        load(
            libc::BPF_W,
            (libc::SKF_AD_OFF + libc::SKF_AD_VLAN_TAG_PRESENT) as u32,
        ),
        jump(libc::BPF_JEQ, 0, 0, 7),
        load(libc::BPF_B, 0),
        jump(libc::BPF_JSET, 1, 4, 0),
        load(libc::BPF_W, 0),
        jump(libc::BPF_JEQ, u32::from_be_bytes([a, b, c, d]), 0, 3),
        load(libc::BPF_H, 4),
        jump(libc::BPF_JEQ, u16::from_be_bytes([e, f]).into(), 0, 1),
        end(u32::MAX),
        end(0),
    ]
}
