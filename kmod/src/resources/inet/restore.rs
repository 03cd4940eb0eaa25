// SPDX-License-Identifier: GPL-2.0

//! Restores TCP connections, shutdown states and queued datagrams.

use crate::kx::file::FileRef;
use crate::kx::inet::InetGuard;
use crate::kx::inet::InetRef;
use crate::kx::inet::MigratingSocket;
use crate::kx::inet::Origin;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use pmig_core::inet as judge;
use pmig_wire::inet::Datagram;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::TcpConnection;
use pmig_wire::inet::TcpData;
use pmig_wire::inet::TCP;
use pmig_wire::record::Payload;
use pmig_wire::record::Reader;

fn next<'a, T: Payload + 'a>(records: &mut Reader<'a>) -> Result<&'a T, Failure> {
    let record = records.next().and_then(Result::ok);
    let parsed = record.and_then(|record| record.parse::<T>().ok());
    parsed.map(|(one, _)| one).ok_or_else(|| malformed(T::KIND))
}

/// Queues datagrams in the socket behind the caller's file descriptor `fd`.
fn datagrams(fd: u32, records: Reader<'_>) -> Result<(), Failure> {
    let file = FileRef::of_caller(fd)?;
    let socket = InetRef::of(&file).ok_or(ENOTSOCK)?;
    for record in records {
        let record = record.map_err(|_| malformed(Datagram::KIND))?;
        let (one, bytes) = record
            .parse::<Datagram>()
            .map_err(|_| malformed(record.kind))?;
        judge::datagram(one).map_err(bad)?;
        socket
            .deliver(one, bytes)
            .map_err(|errno| Failure::new(errno, format_args!("a datagram cannot be queued")))?;
    }
    Ok(())
}

/// Restores the closed or shutdown state of the caller's socket `fd`. If `records` continue with data, the socket is
/// already closed and the data is queued instead.
fn shutdown(fd: u32, socket: &InetSocket, mut records: Reader<'_>) -> Result<(), Failure> {
    let left: &InetShutdown = next(&mut records)?;
    let file = FileRef::of_caller(fd)?;
    let guard = InetGuard::lock(&file)?;
    let result = match records.next() {
        None => guard.shut_down(socket, left),
        Some(record) => {
            let data = record.and_then(|record| record.parse::<TcpData>());
            guard.append(data.map_err(|_| malformed(TcpData::KIND))?.1)
        }
    };
    result.map_err(|errno| Failure::new(errno, format_args!("socket {fd} cannot be shut down")))
}

/// Restores the record stream `bytes` into the caller's socket `fd`: its datagrams, its shutdown state, or its
/// connection, which goes back into its accept queue if it was in one. The returned socket must be woken before it can
/// be used.
pub(crate) fn socket(fd: u32, bytes: &[u8]) -> Result<Option<MigratingSocket>, Failure> {
    let mut records = Reader::new(bytes);
    let socket: &InetSocket = next(&mut records)?;
    if next::<InetShutdown>(&mut records.clone()).is_ok() {
        return shutdown(fd, socket, records).map(|()| None);
    }
    if socket.protocol.get() != TCP {
        return datagrams(fd, records).map(|()| None);
    }
    let one: &TcpConnection = next(&mut records)?;
    judge::connection(socket, one).map_err(bad)?;
    let file = FileRef::of_caller(fd)?;
    let odd = |errno| {
        Failure::new(
            errno,
            format_args!("fd {fd} is not a TCP connection in repair mode"),
        )
    };
    let connection = InetRef::of(&file).ok_or_else(|| odd(ENOTSOCK))?;
    connection.restore(socket, one).map_err(odd)?;
    if socket.listener.get() == 0 {
        return Ok(MigratingSocket::of(&file));
    }
    let listener = FileRef::of_caller(socket.listener.get())?;
    let queue = |errno| {
        Failure::new(
            errno,
            format_args!("a connection cannot be added to the accept queue"),
        )
    };
    let to = InetRef::of(&listener).ok_or_else(|| queue(ENOTSOCK))?;
    connection.queue(to, Origin::Restored).map_err(queue)?;
    Ok(MigratingSocket::of(&listener))
}
