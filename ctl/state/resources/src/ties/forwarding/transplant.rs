// SPDX-License-Identifier: GPL-2.0
//! Moves a container's TCP connection into the host's network namespace, so that it outlives the container's route.
//!
//! The peer knows only the address that the host's NAT has given the connection. A new socket on that address continues it in
//! `TCP_REPAIR` mode, and a conntrack entry without NAT replaces the old one.

use crate::inet::conntrack;
use crate::inet::conntrack::plain;
use libc::SOL_SOCKET;
use libc::SOL_TCP;
use linux_raw_sys::net as uapi;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::MsgFlags;
use nix::sys::socket::SockaddrStorage;
use pmig_core::inet::has_peer_ended;
use pmig_files::undo_log::network::NatMapping;
use pmig_sys::file;
use pmig_sys::net;
use pmig_sys::setns;
use pmig_wire::inet::state;
use std::io;
use std::io::Write;
use std::net::Shutdown;
use std::net::SocketAddr;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// `sizeof(struct tcp_repair_window)`
const WINDOW_SIZE: usize = 20;
/// The most that one segment holds. The first one of a send queue may begin with acknowledged bytes.
const MAX_SEGMENT: usize = 1 << 20;
/// The options that decide when a silent peer is given up.
const TIMEOUTS: [(i32, i32); 5] = [
    (SOL_TCP, libc::TCP_KEEPIDLE),
    (SOL_TCP, libc::TCP_KEEPINTVL),
    (SOL_TCP, libc::TCP_KEEPCNT),
    (SOL_TCP, libc::TCP_USER_TIMEOUT),
    (SOL_SOCKET, libc::SO_KEEPALIVE),
];

fn get(socket: BorrowedFd<'_>, name: i32) -> io::Result<u32> {
    net::number_option(socket, (SOL_TCP, name)).map(|value| value as u32)
}

fn set(socket: BorrowedFd<'_>, name: i32, value: u32) -> io::Result<()> {
    net::set_option(socket, (SOL_TCP, name), &value.to_ne_bytes())
}

/// Returns the last `length` bytes of the selected queue.
fn peek(socket: BorrowedFd<'_>, length: usize) -> io::Result<Vec<u8>> {
    if length == 0 {
        return Ok(Vec::new());
    }
    let mut bytes = vec![0; length + MAX_SEGMENT];
    let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
    let count = socket::recv(socket.as_raw_fd(), &mut bytes, flags)?;
    let start = count
        .checked_sub(length)
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(bytes[start..count].to_vec())
}

/// Returns a socket of the host that continues the connection of `old`, which its peer knows as `outside`. `old` falls silent.
/// Returns `None` if the connection has ended, so that `old` has all that is left of it.
pub fn transplant(old: BorrowedFd<'_>, outside: SocketAddr) -> io::Result<Option<OwnedFd>> {
    continue_on_host(old, outside, end_translation)
}

/// `reroute` gets both addresses once the new socket can take their packets.
fn continue_on_host(
    old: BorrowedFd<'_>,
    outside: SocketAddr,
    reroute: fn(SocketAddr, SocketAddr) -> io::Result<()>,
) -> io::Result<Option<OwnedFd>> {
    // It must not acknowledge what the new socket will lack.
    net::drop_all_packets(old)?;
    // `tcpi_state`, `tcpi_options` and both window scales.
    let [now, _, _, _, _, options, scales] = net::option(old, (SOL_TCP, libc::TCP_INFO), 7)?[..]
    else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let (now, options) = (u32::from(now), u32::from(options));
    if !state::CONNECTED.contains(&now) {
        return Ok(None);
    }
    let peer = plain(TcpStream::from(old.try_clone_to_owned()?).peer_addr()?);
    let has_ended = ![state::ESTABLISHED, state::CLOSE_WAIT].contains(&now);

    set(old, libc::TCP_REPAIR, uapi::TCP_REPAIR_ON)?;
    set(old, libc::TCP_REPAIR_QUEUE, uapi::TCP_RECV_QUEUE as u32)?;
    let received = peek(old, file::pipe_queued_bytes(old)? as usize)?;
    // The peer's FIN counts as data that was read.
    let receive_first = get(old, libc::TCP_QUEUE_SEQ)?.wrapping_sub(received.len() as u32);
    // From here on it sends no new data (`tcp_write_xmit()`).
    set(old, libc::TCP_REPAIR_QUEUE, uapi::TCP_SEND_QUEUE as u32)?;
    // Its own FIN counts in both, and is sent again.
    let (queued, unsent) = net::send_queue(old)?;
    let [queued, unsent] = [queued, unsent].map(|count| count.saturating_sub(has_ended.into()));
    let written = peek(old, queued)?;
    let send_first =
        get(old, libc::TCP_QUEUE_SEQ)?.wrapping_sub(queued as u32 + u32::from(has_ended));
    let (sent, unsent) = written.split_at(queued.saturating_sub(unsent));

    let family = if peer.is_ipv6() {
        libc::AF_INET6
    } else {
        libc::AF_INET
    };
    let new = setns::outside(|| net::socket(family, libc::SOCK_STREAM | libc::SOCK_NONBLOCK, 0))?;
    let stream = TcpStream::from(new);
    let new = stream.as_fd();
    socket::setsockopt(&new, sockopt::RcvBufForce, &(received.len() + MAX_SEGMENT))?;
    socket::setsockopt(&new, sockopt::SndBufForce, &(written.len() + MAX_SEGMENT))?;
    set(new, libc::TCP_REPAIR, uapi::TCP_REPAIR_ON)?;
    for (queue, first) in [
        (uapi::TCP_RECV_QUEUE, receive_first),
        (uapi::TCP_SEND_QUEUE, send_first),
    ] {
        set(new, libc::TCP_REPAIR_QUEUE, queue as u32)?;
        set(new, libc::TCP_QUEUE_SEQ, first)?;
    }
    socket::bind(new.as_raw_fd(), &SockaddrStorage::from(outside))?;
    socket::connect(new.as_raw_fd(), &SockaddrStorage::from(peer))?;
    // `TCPOPT_MSS`, `TCPOPT_WINDOW`, `TCPOPT_SACK_PERM` and `TCPOPT_TIMESTAMP`, as `struct tcp_repair_opt`.
    let mut negotiated = vec![2, get(old, libc::TCP_MAXSEG)?];
    for (flag, option) in [
        (
            uapi::TCPI_OPT_WSCALE,
            [3, u32::from(scales & 0xf) | u32::from(scales >> 4) << 16],
        ),
        (uapi::TCPI_OPT_SACK, [4, 0]),
        (uapi::TCPI_OPT_TIMESTAMPS, [8, 0]),
    ] {
        negotiated.extend(option.into_iter().filter(|_| options & flag != 0));
    }
    let negotiated: Vec<u8> = negotiated.into_iter().flat_map(u32::to_ne_bytes).collect();
    net::set_option(new, (SOL_TCP, libc::TCP_REPAIR_OPTIONS), &negotiated)?;
    // Its lowest bit is a flag, so it was rounded, and the peer drops segments with an earlier one.
    set(
        new,
        libc::TCP_TIMESTAMP,
        get(old, libc::TCP_TIMESTAMP)?.wrapping_add(2),
    )?;
    for (queue, bytes) in [
        (uapi::TCP_RECV_QUEUE, &received[..]),
        (uapi::TCP_SEND_QUEUE, sent),
    ] {
        set(new, libc::TCP_REPAIR_QUEUE, queue as u32)?;
        (&stream).write_all(bytes)?;
    }
    let window = (SOL_TCP, libc::TCP_REPAIR_WINDOW);
    net::set_option(new, window, &net::option(old, window, WINDOW_SIZE)?)?;
    for name in TIMEOUTS {
        net::set_option(new, name, &net::number_option(old, name)?.to_ne_bytes())?;
    }

    reroute(outside, peer)?;
    set(new, libc::TCP_REPAIR, uapi::TCP_REPAIR_OFF)?;
    (&stream).write_all(unsent)?;
    for (how, is_due) in [
        (Shutdown::Read, has_peer_ended(now)),
        (Shutdown::Write, has_ended),
    ] {
        is_due.then(|| stream.shutdown(how)).transpose()?;
    }
    // The kernel tunes the buffers again.
    net::set_option(
        new,
        (SOL_SOCKET, uapi::SO_BUF_LOCK as i32),
        &0i32.to_ne_bytes(),
    )?;
    Ok(Some(stream.into()))
}

/// Has the host take the packets of a connection itself. They count as established, so its firewall goes on passing them.
fn end_translation(outside: SocketAddr, peer: SocketAddr) -> io::Result<()> {
    const ATTEMPTS: usize = 8;
    let identity = NatMapping {
        own: outside,
        peer,
        outside,
        begun_inside: true,
    };
    setns::outside(|| {
        for _ in 1..ATTEMPTS {
            match conntrack::make(&identity) {
                // A packet has made an entry since the old one was deleted.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                result => return result,
            }
        }
        conntrack::make(&identity)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ties::endpoints;
    use std::io::Read;
    use std::net::TcpListener;
    use std::thread;

    fn pattern(length: usize) -> Vec<u8> {
        (0..length).map(|index| (index % 251) as u8).collect()
    }

    /// Writes at most `limit` bytes of the pattern, until the queues are full. Returns their number.
    fn fill(mut stream: &TcpStream, limit: usize) -> io::Result<usize> {
        stream.set_nonblocking(true)?;
        let (bytes, mut count) = (pattern(limit), 0);
        while count < limit {
            match stream.write(&bytes[count..]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                written => count += written?,
            }
        }
        Ok(count)
    }

    /// Both ends move from a scratch namespace to the host's loopback address, so no NAT is needed.
    #[test]
    #[ignore = "needs root"]
    fn a_connection_keeps_its_queues_and_its_half_close() -> io::Result<()> {
        for (limit, is_half_closed) in [
            (0, false),
            (1000, true),
            (16 << 20, false),
            (16 << 20, true),
        ] {
            // They reserve the ports, and keep the host from resetting the end that comes first.
            let guards = [
                TcpListener::bind("127.0.0.1:0")?,
                TcpListener::bind("127.0.0.1:0")?,
            ];
            guards
                .iter()
                .try_for_each(|guard| net::drop_all_packets(guard.as_fd()))?;
            let addresses = [guards[0].local_addr()?, guards[1].local_addr()?];
            let ends = setns::aside(|| {
                endpoints::enter_scratch_network()?;
                endpoints::inet(&pmig_relay::spec::Endpoint::Tcp(addresses))
            })?;
            let old = [ends.process, ends.proxy.expect("a peer")].map(TcpStream::from);
            let counts = [fill(&old[0], limit)?, fill(&old[1], limit)?];
            is_half_closed
                .then(|| old[0].shutdown(Shutdown::Write))
                .transpose()?;
            let mut new = Vec::new();
            for (old, address) in old.iter().zip(addresses) {
                let socket = continue_on_host(old.as_fd(), address, |_, _| Ok(()))?;
                new.push(TcpStream::from(socket.expect("a connection")));
            }
            drop(old);
            let totals = [
                counts[0] + if is_half_closed { 0 } else { 5000 },
                counts[1] + 5000,
            ];
            thread::scope(|scope| {
                for (index, mut stream) in new.iter().enumerate() {
                    stream.set_nonblocking(false).expect("blocking");
                    stream
                        .set_read_timeout(Some(std::time::Duration::from_secs(60)))
                        .expect("a limit");
                    scope.spawn(move || {
                        if totals[index] != counts[index] {
                            stream
                                .write_all(&pattern(totals[index])[counts[index]..])
                                .expect("written");
                            stream.shutdown(Shutdown::Write).expect("closed");
                        }
                    });
                    scope.spawn(move || {
                        let mut received = Vec::new();
                        stream.read_to_end(&mut received).expect("read");
                        assert_eq!(received.len(), totals[1 - index]);
                        assert!(received == pattern(received.len()));
                    });
                }
            });
        }
        Ok(())
    }
}
