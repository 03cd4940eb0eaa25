// SPDX-License-Identifier: GPL-2.0

//! A locked TCP socket (net/ipv4/tcp.c): its sequence numbers, its queued data and its timers.

use crate::kx::base::atomic::atomic_store;
use crate::kx::base::atomic::Release;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::net::cause;
use crate::kx::net::flags;
use crate::kx::net::skb::SkBuff;
use crate::kx::net::sock::Sock;
use crate::kx::net::sock::SockGuard;
use crate::kx::net::Cause;
use crate::kx::time;
use crate::sys::net;
use core::iter;
use core::ops::Deref;
use kernel::bindings;
use pmig_wire::inet::option;
use pmig_wire::inet::TcpConnection;
use zerocopy::little_endian::U32;

/// A locked TCP socket.
///
/// # Invariants
///
/// The socket is a `tcp_sock`.
#[derive(Clone, Copy)]
pub(super) struct Tcp<'a>(&'a SockGuard);

impl<'a> Tcp<'a> {
    pub(super) fn of(guard: &'a SockGuard) -> Option<Self> {
        // INVARIANT: Checked here, under the lock.
        guard.is_tcp().then_some(Self(guard))
    }

    /// Its `tcp_sock`.
    pub(super) fn tp(self) -> Live<'a, net::tcp_sock> {
        // SAFETY: It is one by the invariants.
        unsafe { self.0.raw_as() }
    }

    /// Its `inet_connection_sock`.
    pub(super) fn icsk(self) -> Live<'a, net::inet_connection_sock> {
        // SAFETY: A `tcp_sock` begins with one.
        unsafe { self.0.raw_as() }
    }

    fn socket(self) -> Option<Live<'a, net::socket>> {
        let socket = read_once!(self.raw(), sk_socket);
        // SAFETY: `__tcp_close()` clears the pointer under the socket lock, before the `struct socket` is freed.
        unsafe { Live::from_ptr(socket) }
    }

    /// The state of its `struct socket`. An orphan has none, and neither has a connection in an accept queue.
    pub(super) fn socket_state(self) -> Option<net::socket_state> {
        self.socket().map(|socket| read_once!(socket, state))
    }

    /// Sets the state of its `struct socket`, if it has one.
    pub(super) fn set_socket_state(self, state: net::socket_state) {
        if let Some(socket) = self.socket() {
            // SAFETY: The socket lock protects the state (`__inet_stream_connect()`).
            unsafe { (*socket.as_ptr()).state = state };
        }
    }

    /// Whether it is an MPTCP subflow.
    pub(super) fn is_mptcp(self) -> bool {
        // SAFETY: It is a `tcp_sock` by the invariants.
        unsafe { net::sk_is_mptcp(self.as_ptr()) }
    }

    /// Whether it has an upper layer protocol, such as kTLS.
    pub(super) fn has_ulp(self) -> bool {
        // SAFETY: It is a `tcp_sock` by the invariants.
        unsafe { net::inet_csk_has_ulp(self.as_ptr()) }
    }

    /// `TCP_REPAIR`
    pub(super) fn is_in_repair(self) -> bool {
        // SAFETY: It is a locked `tcp_sock` by the invariants.
        unsafe { net::tcp_sock::repair_raw(self.tp().as_ptr()) != 0 }
    }

    pub(super) fn set_repair(self, is_on: bool) {
        // SAFETY: It is a `tcp_sock` by the invariants, and the lock protects all bit fields in that byte.
        unsafe { net::tcp_sock::set_repair_raw(self.tp().as_ptr(), is_on.into()) };
    }

    fn ecn_mode(self) -> u32 {
        u32::from(read_once!(self.tp(), ecn_flags)) & net::PMIG_TCP_ECN_MODE_ANY
    }

    /// Returns state of it that is not captured.
    pub(super) fn unsupported(self) -> Cause {
        let tp = self.tp();
        #[cfg(CONFIG_TCP_MD5SIG)]
        if !read_once!(tp, md5sig_info).is_null() {
            return Some("TCP_MD5SIG keys");
        }
        #[cfg(CONFIG_TCP_AO)]
        if !read_once!(tp, ao_info).is_null() {
            return Some("TCP-AO keys");
        }
        let is_mptcp_listener = self.is_mptcp() && self.state() == net::TCP_LISTEN;
        let has_accurate_ecn =
            self.ecn_mode() != 0 && self.ecn_mode() == net::PMIG_TCP_ECN_MODE_ACCECN;
        let has_fast_open = !read_once!(tp, fastopen_req).is_null()
            || !read_once!(tp, fastopen_rsk).is_null()
            || !read_once!(self.icsk(), icsk_accept_queue.fastopenq.ctx).is_null();
        cause([
            (
                self.has_ulp() && !is_mptcp_listener,
                "a TCP_ULP, such as kTLS",
            ),
            (
                self.state() != net::TCP_LISTEN && !read_once!(self.raw(), sk_user_data).is_null(),
                "a user in the kernel, such as KCM",
            ),
            (has_accurate_ecn, "Accurate ECN"),
            (self.is_in_repair(), "TCP_REPAIR"),
            (read_once!(tp, urg_data) != 0, "urgent data"),
            (has_fast_open, "a TCP Fast Open request or key"),
        ])
    }

    /// Whether it is, or listens for, a connection in the middle of its handshake.
    ///
    /// A request stops being young after a second. Its peer is taken for gone then, unless `TCP_DEFER_ACCEPT` keeps the
    /// request until data arrives.
    pub(super) fn is_in_handshake(self) -> bool {
        if self.state() != net::TCP_LISTEN {
            return matches!(self.state(), net::TCP_SYN_SENT | net::TCP_SYN_RECV);
        }
        let icsk = self.icsk();
        read_once!(icsk, icsk_accept_queue.young.counter) != 0
            || (read_once!(icsk, icsk_accept_queue.rskq_defer_accept) != 0
                && read_once!(icsk, icsk_accept_queue.qlen.counter) != 0)
    }

    /// Its sequence numbers, windows and negotiated options. `socket` is 0.
    pub(super) fn connection(self) -> TcpConnection {
        use net::tcp_options_received as Options;
        let tp = self.tp().as_ptr();
        // SAFETY: It is a locked `tcp_sock` by the invariants.
        unsafe {
            let received = &raw const (*tp).rx_opt;
            let has_usec_timestamps = net::tcp_sock::tcp_usec_ts_raw(tp) != 0;
            let has_sack = u32::from(Options::sack_ok_raw(received)) & net::PMIG_TCP_SACK_SEEN != 0;
            let options = flags([
                (Options::wscale_ok_raw(received) != 0, option::WINDOW_SCALE),
                (has_sack, option::SACK),
                (Options::tstamp_ok_raw(received) != 0, option::TIMESTAMPS),
                (has_usec_timestamps, option::MICROSECONDS),
                (
                    self.ecn_mode() == net::PMIG_TCP_ECN_MODE_RFC3168,
                    option::ECN,
                ),
            ]);
            let clock = net::tcp_clock_ts(has_usec_timestamps);
            TcpConnection {
                socket: U32::ZERO,
                options: U32::new(options),
                send_first: U32::new((*tp).snd_una),
                send_next: U32::new((*tp).snd_nxt),
                send_end: U32::new((*tp).write_seq),
                receive_first: U32::new((*tp).copied_seq),
                receive_next: U32::new((*tp).rcv_nxt),
                window_update: U32::new((*tp).snd_wl1),
                send_window: U32::new((*tp).snd_wnd),
                send_window_most: U32::new((*tp).max_window),
                receive_window: U32::new((*tp).rcv_wnd),
                receive_window_start: U32::new((*tp).rcv_wup),
                segment: U32::new((*received).mss_clamp.into()),
                send_scale: U32::new(Options::snd_wscale_raw(received).into()),
                receive_scale: U32::new(Options::rcv_wscale_raw(received).into()),
                timestamp: U32::new(clock.wrapping_add((*tp).tsoffset)),
                peer_timestamp: U32::new((*received).ts_recent),
                round_trip: U32::new((*tp).srtt_us),
                deviation: U32::new((*tp).mdev_us),
                variation: U32::new((*tp).rttvar_us),
            }
        }
    }

    /// Copies unread or unacknowledged data, starting at `sequence`. Returns how many bytes one buffer had, 0 at the end.
    pub(super) fn bytes(self, is_received: bool, sequence: u32, bytes: &mut [u8]) -> usize {
        let copy = |skb: &SkBuff| copy_segment(skb, sequence, bytes);
        // SAFETY: The socket lock protects all three queues of a `tcp_sock`.
        let copied = unsafe {
            if is_received {
                self.0.receive_queue().iter().find_map(copy)
            } else {
                let first = SkBuff::from_raw(net::tcp_rtx_queue_head(self.as_ptr()));
                let sent = iter::successors(first, |skb| {
                    SkBuff::from_raw(net::pmig_skb_rb_next(skb.as_ptr()))
                });
                sent.chain(self.0.write_queue().iter()).find_map(copy)
            }
        };
        copied.unwrap_or(0)
    }

    /// Whether it has a peer that could time out.
    fn is_connected(self) -> bool {
        !matches!(
            self.state(),
            net::TCP_CLOSE | net::TCP_LISTEN | net::TCP_SYN_SENT
        )
    }

    /// Stops the timers while packets are blocked, so that the connection does not give up on its peer. An orphan keeps
    /// its keepalive timer, which limits `FIN_WAIT2`.
    pub(super) fn pause(self) {
        if !self.is_connected() {
            return;
        }
        let (sk, icsk) = (self.as_ptr(), self.icsk().as_ptr());
        // SAFETY: It is a locked `tcp_sock` by the invariants. The timers' handlers do not wait for the owner of the lock
        // (net/ipv4/tcp_timer.c). Readers of `icsk_pending` without the lock use acquire ordering.
        unsafe {
            atomic_store((&raw mut (*icsk).icsk_pending).cast::<i8>(), 0, Release);
            net::sk_stop_timer_sync(sk, net::pmig_icsk_retransmit_timer(icsk));
            if !self.has_flag(net::SOCK_DEAD) {
                net::sk_stop_timer_sync(sk, net::pmig_icsk_keepalive_timer(icsk));
            }
        }
    }

    /// Leaves repair mode, restarts the timers, retransmits at once, and sends the peer an ACK.
    pub(super) fn resume(self) {
        self.set_repair(false);
        if !self.is_connected() {
            return;
        }
        let (sk, icsk, tp) = (self.as_ptr(), self.icsk().as_ptr(), self.tp().as_ptr());
        // SAFETY: It is a locked, connected `tcp_sock`. `jiffies` may be read at any time.
        unsafe {
            let now = (&raw const bindings::jiffies).read_volatile();
            (*icsk).icsk_backoff = 0;
            (*icsk).icsk_retransmits = 0;
            (*icsk).icsk_rto = match (*tp).srtt_us {
                0 => net::PMIG_TCP_TIMEOUT_INIT,
                _ => net::__tcp_set_rto(tp),
            };
            (&raw mut (*icsk).icsk_probes_out).write_volatile(0);
            (*icsk).icsk_probes_tstamp = 0;
            (*tp).retrans_stamp = 0;
            // `tcp_jiffies32`
            (*tp).rcv_tstamp = now as u32;
            (*icsk).icsk_ack.lrcvtime = now as u32;
            if self.has_flag(net::SOCK_KEEPOPEN) && !self.has_flag(net::SOCK_DEAD) {
                let expiry = now.wrapping_add_signed(net::keepalive_time_when(tp) as isize);
                net::sk_reset_timer(sk, net::pmig_icsk_keepalive_timer(icsk), expiry);
            }
            let arm = |timer: u32| {
                net::inet_csk_reset_xmit_timer(sk, timer as i32, 1, net::PMIG_TCP_RTO_MAX as usize)
            };
            if (*tp).packets_out != 0 {
                arm(net::ICSK_TIME_RETRANS);
            } else if !net::tcp_write_queue_empty(sk) {
                arm(net::ICSK_TIME_PROBE0);
            }
            // A peer that has sent its FIN waits for no ACK. It may be gone, and its host would answer with a RST.
            if self.state() != net::TCP_CLOSE_WAIT {
                // As `tcp_mstamp_refresh()`.
                (*tp).tcp_clock_cache = time::monotonic() as u64;
                (*tp).tcp_mstamp = (*tp).tcp_clock_cache / 1000;
                net::__tcp_send_ack(sk, (*tp).rcv_nxt, 0);
            }
        }
    }
}

impl Deref for Tcp<'_> {
    type Target = Sock;

    fn deref(&self) -> &Sock {
        self.0
    }
}

/// Copies the data of a buffer in a TCP queue from `sequence` on, if it has any. Returns the byte count.
fn copy_segment(skb: &SkBuff, sequence: u32, bytes: &mut [u8]) -> Option<usize> {
    let control = skb.control_block::<net::tcp_skb_cb>();
    // SAFETY: The buffer is borrowed, and any bytes of its control block are valid integers.
    let (first, tcp_flags, is_readable) = unsafe {
        let is_readable = net::skb_frags_readable(skb.as_ptr());
        ((*control).seq, (*control).tcp_flags, is_readable)
    };
    // A SYN takes a sequence number, but no byte.
    let has_syn = u32::from(tcp_flags) & net::PMIG_TCPHDR_SYN != 0;
    let offset = sequence.wrapping_sub(first).wrapping_sub(has_syn.into());
    let length = bytes.len().min(skb.len().checked_sub(offset)? as usize);
    if length == 0 || !is_readable {
        return None;
    }
    skb.copy_bits(offset, bytes.get_mut(..length)?).ok()?;
    Some(length)
}
