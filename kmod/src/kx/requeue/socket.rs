// SPDX-License-Identifier: GPL-2.0

//! Adds buffers at the front of the receive queue of a unix or TCP socket. No running process may read it.

use crate::kx::compat;
use crate::kx::compat::ARef;
use crate::kx::file::FileRef;
use crate::kx::net::skb::Packet;
use crate::kx::net::sock::Sock;
use crate::kx::prelude::*;
use crate::kx::unix::UnixRef;
use crate::sys::btf::unix_skb_parms;
use crate::sys::net;

/// Buffers for a socket.
///
/// # Invariants
///
/// With a peer the socket is a `unix_sock`, and otherwise a `tcp_sock`.
pub(super) struct SocketData {
    sock: ARef<Sock>,
    peer: Option<ARef<Sock>>,
    packets: KVVec<Packet>,
}

impl SocketData {
    pub(super) fn new(file: &FileRef) -> Result<Self> {
        let sock = Sock::of_file(file).ok_or(ENOTSOCK)?;
        // SAFETY: It is called only for a TCP socket. kTLS would take the data for records.
        let is_plain_tcp = sock.is_tcp() && !unsafe { net::inet_csk_has_ulp(sock.as_ptr()) };
        let peer = match UnixRef::of(file) {
            Some(unix) => Some(unix.peer().ok_or(ENOTCONN)?),
            None if is_plain_tcp && !sock.is_listening() => None,
            None => return Err(EINVAL),
        };
        // INVARIANT: Checked above.
        Ok(Self {
            sock: sock.into(),
            peer,
            packets: KVVec::new(),
        })
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> Result {
        if bytes.is_empty() && self.sock.kind() == net::SOCK_STREAM {
            return Err(EINVAL);
        }
        let packet = Packet::new(0, [&[], &[]], bytes)?;
        if let Some(peer) = &self.peer {
            let control = packet.control_block::<unix_skb_parms>();
            // SAFETY: The packet is ours, and the peer is counted. A reader takes the sender's name from the owner. The IDs
            // are those of a message without credentials (`scm_send()`).
            unsafe {
                (*control).uid.val = u32::MAX;
                (*control).gid.val = u32::MAX;
                net::skb_set_owner_w(packet.as_ptr(), peer.as_ptr());
            }
        }
        Ok(self.packets.push(packet, GFP_KERNEL)?)
    }

    pub(super) fn apply(mut self) {
        let guard = self.peer.is_none().then(|| self.sock.lock());
        while let Some(packet) = self.packets.pop() {
            match guard.is_some() {
                true => self.unread_tcp(packet),
                false => self.unread_unix(packet),
            }
        }
        let sk = self.sock.as_ptr();
        // SAFETY: The socket is counted, and this is how its protocol announces data.
        unsafe { (*sk).sk_data_ready.inspect(|ready| ready(sk)) };
    }

    /// Undoes `tcp_recvmsg_locked()` (net/ipv4/tcp.c). The buffer may overlap one that is partly read, as retransmitted
    /// ones do.
    fn unread_tcp(&self, packet: Packet) {
        let (sk, control) = (
            self.sock.as_ptr(),
            packet.control_block::<net::tcp_skb_cb>(),
        );
        // SAFETY: It is a `tcp_sock` by the invariants, and `apply` has locked it. The queue takes over the packet. As in
        // `tcp_collapse()`, the charge may overdraw `sk_forward_alloc`, which the next one settles.
        unsafe {
            let copied = &raw mut (*sk.cast::<net::tcp_sock>()).copied_seq;
            (*control).end_seq = *copied;
            (*control).seq = (*copied).wrapping_sub(packet.len());
            copied.write_volatile((*control).seq);
            net::skb_set_owner_r(packet.as_ptr(), sk);
            net::__skb_queue_head(self.sock.receive_queue().as_ptr(), packet.into_raw());
        }
    }

    fn unread_unix(&self, packet: Packet) {
        let queue = self.sock.receive_queue();
        let _guard = queue.lock();
        // SAFETY: It is a `unix_sock` by the invariants. The queue is locked, and takes over the packet.
        unsafe {
            if self.sock.kind() == net::SOCK_STREAM {
                compat::net::count_unix_input(self.sock.as_ptr().cast(), packet.len());
            }
            net::__skb_queue_head(queue.as_ptr(), packet.into_raw());
        }
    }
}
