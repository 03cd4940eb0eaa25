// SPDX-License-Identifier: GPL-2.0
//! Lets a peer send before anybody reads. The data waits in the receive buffers of its sockets, and so is not copied twice.

use nix::sys::socket::getsockopt;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use pmig_sys::procfs::system::sysctl;
use pmig_sys::sync::lock;
use pmig_wire::PAGE_SIZE;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Mutex;

/// Less is not worth it.
const MIN_BYTES: u64 = 8 << 20;
/// Twice this, and the usual buffer, fit `sk_rcvbuf`.
const MAX_BYTES: u64 = 500 << 20;
/// All spools together get this part of `tcp_mem`'s first limit. The kernel doubles it for `truesize`, and TCP's
/// memory pressure would slow down every connection of the host.
const TCP_MEM_SHARE: u64 = 4;

static RESERVED: Mutex<u64> = Mutex::new(0);

/// A share of this host's TCP memory. Keep it as long as its sockets: a window that was advertised cannot be taken back.
#[derive(Debug)]
pub struct Spool(u64);

impl Spool {
    /// Reserves room for `bytes` and their headers, or for as many as are left.
    pub fn reserve(bytes: u64) -> Option<Self> {
        // Only the initial network namespace has it.
        let pages = sysctl("net/ipv4/tcp_mem")?;
        Self::within(pages.saturating_mul(PAGE_SIZE) / TCP_MEM_SHARE, bytes)
    }

    fn within(limit: u64, bytes: u64) -> Option<Self> {
        let mut reserved = lock(&RESERVED);
        let wanted = bytes.saturating_add(MIN_BYTES).min(MAX_BYTES);
        let granted = wanted.min(limit.saturating_sub(*reserved));
        (granted >= MIN_BYTES).then(|| {
            *reserved += granted;
            Self(granted)
        })
    }

    /// Returns how much the peer may send, on all its connections together.
    pub fn bytes(&self) -> u64 {
        self.0
    }

    /// Adds its part to the receive buffer of one of `count` sockets.
    pub fn make_room(&self, socket: BorrowedFd<'_>, count: u8) -> io::Result<()> {
        let part = self.0 / u64::from(count.max(1));
        let size = getsockopt(&socket, sockopt::RcvBuf)? / 2 + part as usize;
        Ok(setsockopt(&socket, sockopt::RcvBufForce, &size)?)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        *lock(&RESERVED) -= self.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::mem::ManuallyDrop;
    use std::net::TcpListener;
    use std::net::TcpStream;
    use std::os::fd::AsFd;
    use std::time::Duration;

    #[test]
    fn spools_share_one_limit() {
        let reserve = |bytes| Spool::within(5 * MIN_BYTES, bytes);
        let [first, second] = [2 * MIN_BYTES, u64::MAX].map(|bytes| reserve(bytes).expect("room"));
        assert_eq!([first.0, second.0], [3 * MIN_BYTES, 2 * MIN_BYTES]);
        assert!(reserve(1).is_none());
        drop(first);
        assert_eq!(reserve(u64::MAX).map(|own| own.0), Some(3 * MIN_BYTES));
    }

    #[test]
    #[ignore = "needs root"]
    fn a_peer_sends_it_all_before_anybody_reads() -> io::Result<()> {
        const BYTES: u64 = 48 << 20;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut sender = TcpStream::connect(listener.local_addr()?)?;
        let (mut receiver, _) = listener.accept()?;
        // It is not counted, since the other test does that.
        ManuallyDrop::new(Spool(2 * BYTES)).make_room(receiver.as_fd(), 2)?;
        sender.set_write_timeout(Some(Duration::from_secs(30)))?;
        sender.write_all(&vec![7; BYTES as usize])?;
        drop(sender);
        assert_eq!(io::copy(&mut receiver, &mut io::sink())?, BYTES);
        Ok(())
    }
}
