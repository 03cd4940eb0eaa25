// SPDX-License-Identifier: GPL-2.0
//! The channel of a socket that keeps the boundaries of messages. A message is delivered whole, or its loss is reported.

use crate::channel::errno;
use crate::channel::Channel;
use crate::channel::CHUNK;
use crate::frame::MAX_BODY;
use crate::poll;
use crate::spec::Endpoint;
use crate::stream::Stream;
use nix::errno::Errno;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::MsgFlags;
use pmig_sys::file;
use pmig_sys::job;
use pmig_sys::net;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// The largest message that fits into a frame. The kernel allocates none of much more than 4 MiB.
const MAX_MESSAGE: usize = MAX_BODY - CHUNK;
/// By how much the send buffer must exceed a message (`unix_dgram_sendmsg()`).
const HEADROOM: usize = 32;
/// `SO_MEMINFO`, and the offset of `SK_MEMINFO_DROPS` in it (include/uapi/linux/sock_diag.h).
const MEMINFO: (i32, i32) = (libc::SOL_SOCKET, 55);
const DROPS: usize = 32;

/// Grows the send buffer of a socket to `size`, as far as this process may.
pub(crate) fn grow_send_buffer(socket: &OwnedFd, size: usize) -> nix::Result<()> {
    if socket::getsockopt(socket, sockopt::SndBuf)? >= size {
        return Ok(());
    }
    // The kernel doubles the value.
    let half = size.min(2 * MAX_BODY).div_ceil(2);
    socket::setsockopt(socket, sockopt::SndBufForce, &half)
        .or_else(|_| socket::setsockopt(socket, sockopt::SndBuf, &half))
}

/// Returns how many datagrams a UDP socket has dropped.
pub(crate) fn drops(socket: &OwnedFd) -> Option<u32> {
    let info = net::option(socket.as_fd(), MEMINFO, DROPS + size_of::<u32>()).ok()?;
    Some(u32::from_ne_bytes(*info.get(DROPS..)?.first_chunk()?))
}

impl Channel {
    /// Reads one datagram or packet. End of file is `ENODATA`.
    pub(crate) fn read_message(&mut self, stream: &mut Stream) -> nix::Result<()> {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_PEEK | MsgFlags::MSG_TRUNC;
        let length = socket::recv(self.fd.as_raw_fd(), &mut [], flags)?;
        if length == 0 && self.is_at_end().map_err(errno)? {
            return Err(Errno::ENODATA);
        }
        let mut message = vec![0; length.min(MAX_MESSAGE)];
        if length > MAX_MESSAGE {
            socket::recv(self.fd.as_raw_fd(), &mut [], MsgFlags::MSG_DONTWAIT)?;
            return self.lose_message(Errno::EMSGSIZE, stream);
        }
        let count = self.receive_from_socket(stream, &mut message)?;
        self.send_data(&message[..count], stream);
        if self
            .drops
            .is_some_and(|known| drops(&self.fd) != Some(known))
        {
            self.drops = None;
            stream.report("a relayed UDP socket has dropped datagrams, which came faster than they were relayed");
        }
        Ok(())
    }

    /// Tells end of file from an empty packet, which other packets may follow.
    fn is_at_end(&self) -> std::io::Result<bool> {
        let mut entry = [poll::entry(self.fd.as_fd(), libc::POLLRDHUP)];
        job::poll(&mut entry, Some(Duration::ZERO))?;
        // `FIONREAD` counts all packets (`unix_inq_len()`).
        Ok(entry[0].revents != 0 && file::pipe_queued_bytes(self.fd.as_fd())? == 0)
    }

    /// Returns whether a message of `length` bytes that has failed with `errno` may succeed now.
    pub(crate) fn may_resend(&self, length: usize, errno: Errno) -> bool {
        match self.spec.endpoint {
            // The error may be the ICMP answer to an earlier datagram.
            Endpoint::Udp(_) => errno != Errno::EAGAIN,
            // Its sender has a larger buffer.
            _ => errno == Errno::EMSGSIZE && grow_send_buffer(&self.fd, length + HEADROOM).is_ok(),
        }
    }

    /// Reports a message that cannot be delivered. Fails if the connection has to end, since packets must have no gap.
    pub(crate) fn lose_message(&self, errno: Errno, stream: &mut Stream) -> nix::Result<()> {
        let (what, result) = match self.spec.endpoint {
            Endpoint::Unix { kind, .. } if kind == libc::SOCK_SEQPACKET => (
                "a relayed unix connection was ended, because a packet cannot be delivered",
                Err(errno),
            ),
            Endpoint::Udp(_) => ("a relayed UDP datagram cannot be delivered", Ok(())),
            _ => ("a relayed unix datagram cannot be delivered", Ok(())),
        };
        stream.report(&format!("{what}: {}", errno.desc()));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::Side;
    use crate::flow::Flow;
    use crate::message::Event;
    use crate::spec::ChannelSpec;
    use crate::tests::data;
    use crate::tests::socket_pair;
    use crate::tests::stream_socket;
    use crate::tests::Relay;
    use pmig_sys::net::rights;
    use std::io;
    use std::net::UdpSocket;
    use std::os::fd::BorrowedFd;

    const KINDS: [i32; 2] = [libc::SOCK_SEQPACKET, libc::SOCK_DGRAM];

    fn receive(socket: impl AsFd) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
        let mut buffer = vec![0; 2 << 20];
        let (count, files, _) = rights::receive_now(socket.as_fd(), &mut buffer)?;
        buffer.truncate(count);
        Ok((buffer, files))
    }

    fn send(socket: &OwnedFd, message: &[u8], files: &[BorrowedFd<'_>]) -> io::Result<()> {
        grow_send_buffer(socket, 4 << 20)?;
        rights::send(socket.as_fd(), message, files)
    }

    #[test]
    fn messages_larger_than_the_default_buffer_and_the_window_arrive_both_ways() -> io::Result<()> {
        for kind in KINDS {
            let (mut relay, peer, process) = Relay::of(kind);
            let all = [data(300_000), data(8), data(1 << 20)];
            for (from, to) in [(&peer, &process), (&process, &peer)] {
                all.iter().try_for_each(|one| send(from, one, &[]))?;
                for one in &all {
                    relay.settle();
                    assert!(receive(to)?.0 == *one, "{} bytes", one.len());
                }
            }
        }
        Ok(())
    }

    #[test]
    fn a_socket_that_is_passed_with_a_large_message_keeps_its_send_buffer() -> io::Result<()> {
        for kind in KINDS {
            let (mut relay, peer, process) = Relay::of(kind);
            let ((kept, passed), large) = (socket_pair(kind), data(300_000));
            grow_send_buffer(&passed, 400_000)?;
            send(&peer, &large, &[passed.as_fd()])?;
            relay.settle();
            let (message, files) = receive(&process)?;
            assert!(message == large && files.len() == 1);
            rights::send(files[0].as_fd(), &large, &[])?;
            relay.settle();
            assert!(receive(&kept)?.0 == large);
        }
        Ok(())
    }

    #[test]
    fn an_empty_packet_is_not_taken_for_the_end() -> io::Result<()> {
        let (mut relay, peer, process) = Relay::of(libc::SOCK_SEQPACKET);
        send(&peer, b"", &[])?;
        send(&peer, b"last", &[])?;
        drop(peer);
        relay.settle();
        assert_eq!(receive(&process)?.0, b"");
        assert_eq!(receive(&process)?.0, b"last");
        Ok(())
    }

    /// Returns the channel of a UDP socket, and its peer.
    fn udp() -> io::Result<(Channel, UdpSocket)> {
        let (own, peer) = (
            UdpSocket::bind("127.0.0.1:0")?,
            UdpSocket::bind("127.0.0.1:0")?,
        );
        own.connect(peer.local_addr()?)?;
        peer.connect(own.local_addr()?)?;
        let spec = ChannelSpec {
            endpoint: Endpoint::Udp([own.local_addr()?, peer.local_addr()?]),
            ..stream_socket()
        };
        Ok((
            Channel::new(spec, Side::Home, own.into(), Flow::default()),
            peer,
        ))
    }

    #[test]
    fn a_datagram_that_cannot_be_delivered_is_reported() -> io::Result<()> {
        let (mut stream, (mut channel, peer)) = (Stream::default(), udp()?);
        channel.receive(Event::Data, data(70_000), &mut stream, &mut []);
        channel.receive(Event::Data, data(8), &mut stream, &mut []);
        assert_eq!(receive(&peer)?.0, data(8));
        let text = "a relayed UDP datagram cannot be delivered: Message too long";
        assert_eq!(stream.reports(), [text]);
        Ok(())
    }

    #[test]
    fn an_overflow_of_a_udp_socket_is_reported() -> io::Result<()> {
        let (mut stream, (mut channel, peer)) = (Stream::default(), udp()?);
        socket::setsockopt(&channel.fd, sockopt::RcvBuf, &0)?;
        (0..100).try_for_each(|_| peer.send(&data(1000)).map(drop))?;
        channel.drain(&mut stream, &mut []);
        assert!(stream.reports()[0].contains("has dropped datagrams"));
        Ok(())
    }
}
