// SPDX-License-Identifier: GPL-2.0

//! Leaves a new IP socket as `tcp_done()` or `inet_shutdown()` would, without a packet being sent.

use super::sock::ipv4_of_record;
use super::sock::Inet;
use super::tcp::Tcp;
use super::InetRef;
use crate::kx::file::FileRef;
use crate::kx::live::read_once;
use crate::kx::net::narrow;
use crate::kx::net::route::in6_addr;
use crate::kx::net::skb::Packet;
use crate::kx::net::sock::Sock;
use crate::kx::net::sock::SockGuard;
use crate::kx::prelude::*;
use crate::sys::net;
use kernel::error::to_result;
use pmig_wire::inet::connect;
use pmig_wire::inet::InetShutdown;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::GOT_FIN;

/// Holds `lock_sock()` on the IP socket of a file.
pub(crate) struct InetGuard(SockGuard);

impl InetGuard {
    /// Locks an IP socket.
    pub(crate) fn lock(file: &FileRef) -> Result<Self> {
        InetRef::of(file).ok_or(ENOTSOCK)?;
        Ok(Self(Sock::of_file(file).ok_or(ENOTSOCK)?.lock()))
    }

    /// Fails unless it is a plain TCP socket in `TCP_CLOSE`. Such a socket is in no lookup table, so no packet changes it.
    fn closed_tcp(&self) -> Result<Tcp<'_>> {
        let is_closed = |tcp: &Tcp<'_>| tcp.state() == net::TCP_CLOSE && !tcp.has_ulp();
        Tcp::of(&self.0).filter(is_closed).ok_or(EINVAL)
    }

    /// Puts a socket that never had a TCP connection into the recorded shutdown state.
    pub(crate) fn shut_down(&self, socket: &InetSocket, left: &InetShutdown) -> Result {
        let is_stream = self.0.kind() == net::SOCK_STREAM;
        let is_tcp = left.connect.get() != 0;
        if !left.fits(socket) || self.0.family() != socket.family.get() || is_stream != is_tcp {
            return Err(EINVAL);
        }
        if is_tcp {
            self.close(left)?;
        }
        let (error, shutdown) = (narrow(socket.error.get())?, narrow(socket.shutdown.get())?);
        let sk = self.0.as_ptr();
        // SAFETY: The socket is locked. Readers without the lock expect these members to change.
        unsafe {
            (&raw mut (*sk).sk_err).write_volatile(error);
            (&raw mut (*sk).sk_shutdown).write_volatile(shutdown);
        }
        Ok(())
    }

    /// Sets what a TCP socket remembers of its connection.
    ///
    /// `getsockname` falls back to the source address if the socket is bound to none. The bound address and port stay as
    /// they are, because they are keys of the bind hash.
    fn close(&self, left: &InetShutdown) -> Result {
        let (tcp, inet) = (self.closed_tcp()?, Inet::of(&self.0).ok_or(EINVAL)?);
        if tcp.socket_state() != Some(net::SS_UNCONNECTED) {
            return Err(EINVAL);
        }
        let (port, peer_port): (u16, u16) =
            (narrow(left.port.get())?, narrow(left.peer_port.get())?);
        let soft_error = narrow(left.soft_error.get())?;
        tcp.set_socket_state(match left.connect.get() {
            connect::CONNECTING => net::SS_CONNECTING,
            connect::CONNECTED => net::SS_CONNECTED,
            connect::DISCONNECTING => net::SS_DISCONNECTING,
            _ => net::SS_UNCONNECTED,
        });
        let (sk, fields, tp) = (tcp.as_ptr(), inet.fields().as_ptr(), tcp.tp().as_ptr());
        // SAFETY: It is a locked `tcp_sock` that is in no lookup table by these ports and addresses.
        unsafe {
            (&raw mut (*sk).sk_err_soft).write_volatile(soft_error);
            if !inet.is_bound() {
                (*fields).inet_sport = port.to_be();
            }
            if peer_port == 0 {
                return Ok(());
            }
            *net::pmig_sk_dport(sk) = peer_port.to_be();
            if let Some(ipv6) = inet.ipv6_fields() {
                (*ipv6.as_ptr()).saddr = in6_addr(left.address.into());
                (*sk).__sk_common.skc_v6_daddr = in6_addr(left.peer.into());
            } else {
                (*fields).inet_saddr = ipv4_of_record(left.address).to_bits().to_be();
                *net::pmig_sk_daddr(sk) = ipv4_of_record(left.peer).to_bits().to_be();
            }
            if left.flags.get() & GOT_FIN != 0 {
                // The FIN has a sequence number, which `tcp_inq()` subtracts.
                net::sock_set_flag(sk, net::SOCK_DONE);
                (&raw mut (*tp).rcv_nxt).write_volatile((*tp).copied_seq.wrapping_add(1));
            }
        }
        Ok(())
    }

    /// Appends to the receive queue of a TCP socket that [`Self::shut_down`] has closed, before the FIN.
    pub(crate) fn append(&self, bytes: &[u8]) -> Result {
        let length = u32::from(u16::try_from(bytes.len()).map_err(|_| EINVAL)?);
        let tcp = self.closed_tcp()?;
        let is_over = tcp.socket_state() != Some(net::SS_UNCONNECTED)
            && u32::from(read_once!(tcp.raw(), sk_shutdown)) & net::RCV_SHUTDOWN != 0;
        if length == 0 || !is_over {
            return Err(EINVAL);
        }
        let packet = Packet::new(0, [&[], &[]], bytes).map_err(|_| ENOMEM)?;
        let next = read_once!(tcp.tp(), rcv_nxt);
        let first = next.wrapping_sub(tcp.has_flag(net::SOCK_DONE).into());
        let (sk, control) = (tcp.as_ptr(), packet.control_block::<net::tcp_skb_cb>());
        // SAFETY: The packet is ours until it is queued, and the socket is a locked `tcp_sock`.
        unsafe {
            (*control).seq = first;
            (*control).end_seq = first.wrapping_add(length);
            // The bytes fitted on the source, where the buffer may have grown by itself.
            let limit = (&raw mut (*sk).sk_rcvbuf).replace(i32::MAX);
            let result = to_result(net::__sock_queue_rcv_skb(sk, packet.as_ptr()));
            (&raw mut (*sk).sk_rcvbuf).write_volatile(limit);
            result?;
            packet.into_raw();
            (&raw mut (*tcp.tp().as_ptr()).rcv_nxt).write_volatile(next.wrapping_add(length));
        }
        Ok(())
    }
}
