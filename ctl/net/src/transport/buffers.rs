// SPDX-License-Identifier: GPL-2.0
//! Fits a TCP connection to the round-trip time of its link. A setting that the kernel refuses costs only speed.
//!
//! Autotuning ends at `tcp_wmem` and `tcp_rmem`, whose defaults carry about 1 Gbit/s over 30 ms.

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use pmig_sys::net;
use pmig_sys::net::tcp_info::TcpInfo;
use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// The receive buffer for a near peer: the memory of a small process arrives while it is still being restored.
pub(super) const NEAR_BYTES: usize = 4 << 20;
/// The window scale may allow less. It follows from `tcp_rmem` (`tcp_select_initial_window()`).
const MAX_BYTES: usize = 32 << 20;
/// Buffers suffice for 10 Gbit/s.
const BYTES_PER_MICROSECOND: u128 = 1250;
/// Its pacing timers cost CPU time on a busy virtual machine, whose handshake may take milliseconds on a LAN.
const BBR_ROUND_TRIP: Duration = Duration::from_millis(15);

fn log(what: &str, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(%error, "cannot set {what}");
    }
}

fn set_tcp(socket: BorrowedFd<'_>, (what, name): (&str, i32), bytes: usize) {
    let value = (bytes as i32).to_ne_bytes();
    log(what, net::set_option(socket, (libc::SOL_TCP, name), &value));
}

/// For a connected socket. Before the handshake, it would limit the window scale.
pub(super) fn set_receive(socket: BorrowedFd<'_>, bytes: usize) {
    let set = setsockopt(&socket, sockopt::RcvBufForce, &bytes);
    log("SO_RCVBUFFORCE", set.map_err(Into::into));
    // On 6.12, only autotuning would raise it.
    set_tcp(socket, ("TCP_WINDOW_CLAMP", libc::TCP_WINDOW_CLAMP), bytes);
}

/// Returns the bandwidth-delay product, unless the usual buffers hold it.
fn size_for(round_trip: Duration) -> Option<usize> {
    let bytes = (round_trip.as_micros() * BYTES_PER_MICROSECOND).min(MAX_BYTES as u128) as usize;
    (bytes > NEAR_BYTES).then_some(bytes)
}

/// Fits the socket of an authenticated peer, if it is TCP and that peer is far.
pub fn fit(socket: BorrowedFd<'_>) {
    let round_trip = TcpInfo::of(socket).ok().and_then(|info| info.min_rtt);
    if let Some(bytes) = round_trip.and_then(size_for) {
        enlarge(socket, bytes);
    }
    // The connections are idle before the freeze, and others then fall back to slow start (`tcp_slow_start_after_idle_check()`).
    if round_trip.is_some_and(|time| time >= BBR_ROUND_TRIP) {
        let set = net::set_option(socket, (libc::SOL_TCP, libc::TCP_CONGESTION), b"bbr");
        log("TCP_CONGESTION", set);
    }
}

fn enlarge(socket: BorrowedFd<'_>, bytes: usize) {
    set_receive(socket, bytes);
    let sent = setsockopt(&socket, sockopt::SndBufForce, &bytes);
    log("SO_SNDBUFFORCE", sent.map_err(Into::into));
    // On a slow link, what is queued would be stale before it is sent.
    let unsent = ("TCP_NOTSENT_LOWAT", libc::TCP_NOTSENT_LOWAT);
    set_tcp(socket, unsent, NEAR_BYTES / 2);
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::socket::getsockopt;
    use std::net::TcpListener;
    use std::net::TcpStream;
    use std::os::fd::AsFd;

    #[test]
    fn the_size_follows_the_round_trip() {
        let sizes = [1, 3, 4, 30].map(|millis| size_for(Duration::from_millis(millis)));
        assert_eq!(sizes, [None, None, Some(5_000_000), Some(MAX_BYTES)]);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_far_connection_gets_buffers_beyond_the_sysctls() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let socket = TcpStream::connect(listener.local_addr()?)?;
        assert!(TcpInfo::of(socket.as_fd())?.min_rtt.is_some());
        enlarge(socket.as_fd(), MAX_BYTES);
        let sizes = [
            getsockopt(&socket, sockopt::SndBuf)?,
            getsockopt(&socket, sockopt::RcvBuf)?,
        ];
        assert_eq!(sizes, [2 * MAX_BYTES; 2]);
        Ok(())
    }
}
