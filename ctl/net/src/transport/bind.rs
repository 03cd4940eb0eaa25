// SPDX-License-Identifier: GPL-2.0
//! Binds the agent's sockets. `[::]` means both IPv4 and IPv6 whatever `net.ipv6.bindv6only` says, and IPv4 alone on a host
//! without IPv6.

use std::io;
use std::net::Ipv4Addr;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::net::UdpSocket;

use socket2::Domain;
use socket2::Socket;
use socket2::Type;

fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let is_dual = address.is_ipv6() && address.ip().is_unspecified();
    let socket = match Socket::new(Domain::for_address(address), kind, None) {
        Err(error) if is_dual && error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
            return bind((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind)
        }
        socket => socket?,
    };
    if is_dual {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Listens on `address`.
pub fn tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind(address, Type::STREAM)?;
    socket.listen(libc::SOMAXCONN)?;
    Ok(socket.into())
}

/// Binds a UDP socket to `address`.
pub fn udp(address: SocketAddr) -> io::Result<UdpSocket> {
    bind(address, Type::DGRAM).map(Into::into)
}

/// Returns the source address of this host's route to `peer`. Nothing is sent.
pub fn source_for(peer: SocketAddr) -> io::Result<SocketAddr> {
    let socket = UdpSocket::from(Socket::new(Domain::for_address(peer), Type::DGRAM, None)?);
    socket.connect(peer)?;
    socket.local_addr()
}
