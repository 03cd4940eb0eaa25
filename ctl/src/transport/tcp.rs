// SPDX-License-Identifier: GPL-2.0
//! Plain TCP: nobody is asked who they are, and everybody on the way can read along. Only with `--insecure`.

use super::ConnectError;
use super::Connection;
use super::Listener;
use super::PeerAddress;
use super::Transport;
use crate::host::view;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use std::fs;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::net::TcpStream;
use std::net::ToSocketAddrs;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// Data that stays unacknowledged for so many milliseconds means that the link is cut.
const USER_TIMEOUT_MS: u32 = 8_000;
/// An idle link is tried after so many seconds, and again as often.
const KEEPALIVE_SECONDS: u32 = 2;

/// Connects over plain TCP.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpTransport;

impl Transport for TcpTransport {
    fn connect(
        &self,
        peer: &PeerAddress,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, ConnectError> {
        let unknown = |source| ConnectError::UnknownHost {
            host: peer.host.clone(),
            source,
        };
        let unreachable = |source| ConnectError::Unreachable {
            peer: peer.clone(),
            source,
        };
        let addresses = resolve(peer).map_err(unknown)?;
        let mut error = None;
        for address in addresses {
            match TcpStream::connect_timeout(&address, timeout).and_then(prepare) {
                Ok(connection) => return Ok(Box::new(connection)),
                Err(found) => error = Some(found),
            }
        }
        Err(match error {
            Some(error) => unreachable(error),
            None => unknown(io::Error::new(
                io::ErrorKind::NotFound,
                "the name has no address",
            )),
        })
    }
}

/// Looks up the addresses of a peer, always among the host's mounts: glibc would read resolv.conf, and load NSS modules into the agent, from
/// the root directory of a container that the calling thread has entered.
fn resolve(peer: &PeerAddress) -> io::Result<Vec<SocketAddr>> {
    let look_up = || Ok((peer.host.as_str(), peer.port).to_socket_addrs()?.collect());
    let mounts = |task: &str| Some(fs::metadata(format!("/proc/{task}/ns/mnt")).ok()?.ino());
    // setns() takes privileges that the tool may lack.
    match mounts("thread-self") == mounts("self") {
        true => look_up(),
        false => view::outside(look_up),
    }
}

/// So much may wait in a connection until it is read, bytes: memory of a small process comes while the process is still being built.
const WAITING_MOST: usize = 4 << 20;

/// A port on which agents are listened for.
#[derive(Debug)]
pub struct TcpPort {
    listener: TcpListener,
    port: u16,
}

impl TcpPort {
    /// Listens on `address`.
    pub fn listen(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        // Its connections have the same.
        if let Err(error) = setsockopt(&listener, sockopt::RcvBufForce, &WAITING_MOST) {
            tracing::debug!(%error, "connections have as little room as any");
        }
        let port = listener.local_addr()?.port();
        Ok(Self { listener, port })
    }
}

impl Listener for TcpPort {
    fn accept(&self, timeout: Duration) -> io::Result<Option<Box<dyn Connection>>> {
        if !wait_readable(self.listener.as_fd(), timeout)? {
            return Ok(None);
        }
        match self.listener.accept() {
            Ok((stream, _)) => {
                stream.set_nonblocking(false)?;
                Ok(Some(Box::new(prepare(stream)?)))
            }
            // Whoever called has given up again.
            Err(error) if is_transient(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn port(&self) -> u16 {
        self.port
    }
}

/// A connection over TCP.
#[derive(Debug)]
struct TcpConnection {
    stream: TcpStream,
    /// The name in the certificate that the peer has shown.
    name: Option<String>,
}

impl Read for TcpConnection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer).inspect_err(|error| {
            // After a record that is not authentic the kernel sends nothing until that is taken note of, not even why this side gives up
            // (`tls_err_abort()`, net/tls/tls_sw.c).
            if error.raw_os_error() == Some(libc::EBADMSG) {
                let _ = self.stream.take_error();
            }
        })
    }
}

impl Write for TcpConnection {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.stream.write(buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Connection for TcpConnection {
    fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.stream.set_read_timeout(timeout)
    }

    fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.stream.set_write_timeout(timeout)
    }

    fn wait_for_ever(&self) -> io::Result<()> {
        self.stream.set_read_timeout(None)?;
        self.stream.set_write_timeout(None)?;
        // It also counts the time in which a peer that lives has no room for more.
        Ok(setsockopt(&self.stream, sockopt::TcpUserTimeout, &0)?)
    }

    fn try_clone(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(Self {
            stream: self.stream.try_clone()?,
            name: self.name.clone(),
        }))
    }

    fn shutdown(&self) {
        // Not connected any more is just as good.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    fn peer(&self) -> String {
        match self.stream.peer_addr() {
            Ok(SocketAddr::V4(address)) => address.ip().to_string(),
            // A V4 peer of a listener for both families.
            Ok(SocketAddr::V6(address)) => match address.ip().to_ipv4_mapped() {
                Some(ip) => ip.to_string(),
                // A link-local address says nothing without its interface.
                None if address.scope_id() != 0 => {
                    format!("{}%{}", address.ip(), address.scope_id())
                }
                None => address.ip().to_string(),
            },
            Err(_) => String::new(),
        }
    }

    fn identity(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.peer())
    }

    fn identify(&mut self, name: String) {
        self.name = Some(name);
    }

    fn socket(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// Waits until `descriptor` can be read, or `timeout` has passed.
pub(crate) fn wait_readable(descriptor: BorrowedFd<'_>, timeout: Duration) -> io::Result<bool> {
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(descriptor, PollFlags::POLLIN)], timeout) {
        Ok(ready) => Ok(ready > 0),
        Err(nix::errno::Errno::EINTR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted | io::ErrorKind::ConnectionAborted
    )
}

fn prepare(stream: TcpStream) -> io::Result<TcpConnection> {
    stream.set_nodelay(true)?;
    setsockopt(&stream, sockopt::KeepAlive, &true)?;
    setsockopt(&stream, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(&stream, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    setsockopt(&stream, sockopt::TcpKeepCount, &3)?;
    setsockopt(&stream, sockopt::TcpUserTimeout, &USER_TIMEOUT_MS)?;
    Ok(TcpConnection { stream, name: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore::testing;
    use nix::mount::mount;
    use nix::mount::MsFlags;
    use nix::sched::unshare;
    use nix::sched::CloneFlags;

    #[test]
    #[ignore = "needs root"]
    fn a_thread_among_other_mounts_resolves_names_as_the_host_does() {
        testing::require_root();
        let hosts = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&hosts, "192.0.2.1 localhost\n").expect("written");
        let peer = PeerAddress::parse("localhost", 1).expect("a peer");
        let found = view::aside(|| {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
            mount(
                Some(hosts.path()),
                "/etc/hosts",
                none,
                MsFlags::MS_BIND,
                none,
            )?;
            resolve(&peer)
        });
        let found = found.expect("addresses");
        assert!(found.iter().all(|one| one.ip().is_loopback()), "{found:?}");
    }
}
