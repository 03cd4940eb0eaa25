// SPDX-License-Identifier: GPL-2.0

//! Restores what `TCP_REPAIR` cannot: the closing states, ECN, the round-trip estimate and the peer's timestamp.

use super::tcp::Tcp;
use crate::kx::compat;
use crate::kx::live::read_once;
use crate::kx::net::flags;
use crate::kx::prelude::*;
use crate::sys::net;
use kernel::bindings;
use pmig_wire::inet::option;
use pmig_wire::inet::property;
use pmig_wire::inet::state;
use pmig_wire::inet::InetSocket;
use pmig_wire::inet::TcpConnection;

impl Tcp<'_> {
    /// Whether it is in repair mode, with no upper layer that keeps state of its own.
    pub(super) fn is_repairable(self) -> bool {
        self.is_in_repair() && !self.has_ulp() && read_once!(self.raw(), sk_user_data).is_null()
    }

    /// Brings a connection that was established in repair mode to the state of the records.
    ///
    /// The send window stays zero until the end, so that no queued data is sent. The connection stays in repair mode
    /// until [`Self::resume`]: if it is closed before, its peer hears nothing of that.
    pub(super) fn restore(self, socket: &InetSocket, connection: &TcpConnection) -> Result {
        let is_new = self.state() == net::TCP_ESTABLISHED && read_once!(self.tp(), snd_wnd) == 0;
        if !self.is_repairable() || self.family() != socket.family.get() || !is_new {
            return Err(EINVAL);
        }
        self.set_repair(false);
        self.restore_buffers(socket);
        self.restore_state(socket.state.get(), connection);
        self.add_shutdown(socket.shutdown.get() & net::RCV_SHUTDOWN);
        self.restore_options(connection);
        self.restore_windows(connection);
        self.set_repair_queue(net::TCP_NO_QUEUE);
        self.set_repair(true);
        self.pause();
        if socket.flags.get() & property::CONNECTING != 0 {
            // The restarted `connect` reports success once.
            self.set_socket_state(net::SS_CONNECTING);
        }
        Ok(())
    }

    /// Repair mode has overwritten `SO_REUSEADDR`, and the queued data needed large buffers.
    fn restore_buffers(self, socket: &InetSocket) {
        let has = |property: u32| socket.flags.get() & property != 0;
        let reuse = match has(property::REUSE) {
            true => net::SK_CAN_REUSE,
            false => net::SK_NO_REUSE,
        };
        let locks = flags([
            (has(property::SEND_BUFFER), net::SOCK_SNDBUF_LOCK),
            (has(property::RECEIVE_BUFFER), net::SOCK_RCVBUF_LOCK),
        ]);
        let others = u32::from(read_once!(self.raw(), sk_userlocks))
            & !(net::SOCK_SNDBUF_LOCK | net::SOCK_RCVBUF_LOCK);
        // A size beyond `i32::MAX` becomes negative, and so the minimum.
        let send = (socket.send_buffer.get() as i32).max(net::PMIG_SOCK_MIN_SNDBUF as i32);
        let receive = (socket.receive_buffer.get() as i32).max(net::PMIG_SOCK_MIN_RCVBUF as i32);
        let sk = self.as_ptr();
        // SAFETY: The socket is locked. Readers of the sizes without the lock expect them to change.
        unsafe {
            net::sock_common::set_skc_reuse_raw(&raw mut (*sk).__sk_common, reuse as u8);
            (*sk).sk_userlocks = (others | locks) as u8;
            (&raw mut (*sk).sk_sndbuf).write_volatile(send);
            (&raw mut (*sk).sk_rcvbuf).write_volatile(receive);
        }
    }

    /// Replays the FINs that lead from `ESTABLISHED` to `target`.
    fn restore_state(self, target: u32, connection: &TcpConnection) {
        let is_fin_sent = connection.send_next == connection.send_end;
        match target {
            state::CLOSE_WAIT => self.receive_fin(net::TCP_CLOSE_WAIT),
            state::LAST_ACK => {
                self.receive_fin(net::TCP_CLOSE_WAIT);
                self.queue_fin(is_fin_sent);
            }
            state::FIN_WAIT1 => self.queue_fin(is_fin_sent),
            state::CLOSING => {
                self.queue_fin(is_fin_sent);
                self.receive_fin(net::TCP_CLOSING);
            }
            state::FIN_WAIT2 => {
                self.add_shutdown(net::SEND_SHUTDOWN);
                // SAFETY: The socket is locked and keeps its namespace. It leaves `ESTABLISHED`, which was counted.
                unsafe {
                    net::pmig_tcp_dec_currestab(self.net().as_ptr());
                    net::inet_sk_set_state(self.as_ptr(), net::TCP_FIN_WAIT2 as i32);
                }
            }
            _ => {}
        }
    }

    /// As `tcp_fin()` (net/ipv4/tcp_input.c).
    fn receive_fin(self, next_state: u32) {
        let (sk, tp) = (self.as_ptr(), self.tp().as_ptr());
        // SAFETY: It is a locked `tcp_sock`, and both states that callers pass keep it in the established hash.
        unsafe {
            (*tp).rcv_nxt = (*tp).rcv_nxt.wrapping_add(1);
            self.add_shutdown(net::RCV_SHUTDOWN);
            net::sock_set_flag(sk, net::SOCK_DONE);
            net::inet_sk_set_state(sk, next_state as i32);
        }
    }

    /// Queues the own FIN. In repair mode it counts as sent, as data does (`tcp_write_xmit()`).
    fn queue_fin(self, is_sent: bool) {
        self.add_shutdown(net::SEND_SHUTDOWN);
        self.set_repair(is_sent);
        self.set_repair_queue(net::TCP_SEND_QUEUE);
        let protocol = read_once!(self.raw(), __sk_common.skc_prot);
        // SAFETY: The socket is locked, as in `inet_shutdown()`, and keeps its `proto`.
        unsafe {
            if let Some(shutdown) = (*protocol).shutdown {
                shutdown(self.as_ptr(), net::SEND_SHUTDOWN as i32);
            }
        }
        self.set_repair(false);
    }

    fn add_shutdown(self, how: u32) {
        let shutdown = read_once!(self.raw(), sk_shutdown) | how as u8;
        // SAFETY: The socket is locked. Readers without the lock expect the member to change.
        unsafe { (&raw mut (*self.as_ptr()).sk_shutdown).write_volatile(shutdown) };
    }

    fn set_repair_queue(self, queue: u32) {
        // SAFETY: It is a locked `tcp_sock`.
        unsafe { (*self.tp().as_ptr()).repair_queue = queue as u8 };
    }

    fn restore_options(self, connection: &TcpConnection) {
        use net::tcp_options_received as Options;
        let has = |option: u32| connection.options.get() & option != 0;
        let ecn = match has(option::ECN) {
            true => net::PMIG_TCP_ECN_MODE_RFC3168,
            false => 0,
        };
        let tp = self.tp().as_ptr();
        // SAFETY: It is a locked `tcp_sock`. Readers of `window_clamp` without the lock expect it to change.
        unsafe {
            let received = &raw mut (*tp).rx_opt;
            (*received).ts_recent = connection.peer_timestamp.get();
            (*received).ts_recent_stamp = match has(option::TIMESTAMPS) {
                true => bindings::ktime_get_seconds() as i32,
                false => 0,
            };
            if !has(option::WINDOW_SCALE) {
                // The scale was chosen for the large buffers of the repair.
                Options::set_wscale_ok_raw(received, 0);
                Options::set_snd_wscale_raw(received, 0);
                Options::set_rcv_wscale_raw(received, 0);
                let clamp = (*tp).window_clamp.min(u16::MAX.into());
                (&raw mut (*tp).window_clamp).write_volatile(clamp);
            }
            (*tp).ecn_flags = (*tp).ecn_flags & !net::PMIG_TCP_ECN_MODE_ANY as u8 | ecn as u8;
            (*tp).srtt_us = connection.round_trip.get();
            (*tp).mdev_us = connection.deviation.get();
            (*tp).rttvar_us = connection.variation.get();
            // The MSS was computed before the peer's was known.
            (*self.icsk().as_ptr()).icsk_pmtu_cookie = 0;
        }
    }

    fn restore_windows(self, connection: &TcpConnection) {
        let start = connection.receive_window_start.get();
        let (receive, send) = (
            connection.receive_window.get(),
            connection.send_window.get(),
        );
        let tp = self.tp().as_ptr();
        // SAFETY: It is a locked `tcp_sock`.
        unsafe {
            (*tp).rcv_wnd = receive;
            (*tp).rcv_wup = start;
            compat::net::set_window_end(tp, start.wrapping_add(receive));
            (*tp).snd_wl1 = connection.window_update.get();
            (*tp).max_window = connection.send_window_most.get().max(send);
            (*tp).snd_wnd = send;
        }
    }
}
