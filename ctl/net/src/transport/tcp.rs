// SPDX-License-Identifier: GPL-2.0
//! Plain TCP, without authentication or encryption. Migrations use it without TLS only with `--insecure`.

use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::net::TcpStream;
use std::net::ToSocketAddrs;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use nix::sched::CloneFlags;
use nix::sys::socket;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use pmig_sys::setns;

use crate::transport::address::PeerAddress;
use crate::transport::buffers;
use crate::transport::ConnectError;
use crate::transport::Connection;
use crate::transport::Listener;
use crate::transport::Transport;

/// `TCP_USER_TIMEOUT`: data unacknowledged for this many milliseconds means that the link is down.
const USER_TIMEOUT_MS: u32 = 8_000;
/// The keepalive idle time and probe interval, in seconds.
const KEEPALIVE_SECONDS: u32 = 2;
/// How many keepalive probes may go unanswered.
const PROBES: u32 = 3;
/// `MAX_TCP_KEEPCNT` and `MAX_TCP_KEEPINTVL`.
const MAX_PROBES: u32 = 127;
const MAX_KEEPALIVE_SECONDS: u32 = 32_767;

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

/// Resolves a peer's name, always in the host's mount namespace: glibc would otherwise read resolv.conf, and load NSS
/// modules into the agent, from the root directory of a container that the calling thread has entered.
fn resolve(peer: &PeerAddress) -> io::Result<Vec<SocketAddr>> {
    let look_up = || Ok((peer.host.as_str(), peer.port).to_socket_addrs()?.collect());
    setns::outside_for(CloneFlags::CLONE_NEWNS, look_up)
}

/// The agent's listening TCP socket.
#[derive(Debug)]
pub(crate) struct TcpPort {
    listener: TcpListener,
    port: u16,
}

impl TcpPort {
    pub(super) fn shut_down(&self) -> io::Result<()> {
        Ok(socket::shutdown(
            self.listener.as_raw_fd(),
            socket::Shutdown::Read,
        )?)
    }

    /// Listens on `address`.
    pub(crate) fn listen(address: SocketAddr) -> io::Result<Self> {
        let listener = super::bind::tcp(address)?;
        listener.set_nonblocking(true)?;
        set_options(&listener)?;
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
                buffers::set_receive(stream.as_fd(), buffers::NEAR_BYTES);
                Ok(Some(Box::new(TcpConnection { stream, name: None })))
            }
            // The caller has already disconnected.
            Err(error) if is_transient(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn port(&self) -> u16 {
        self.port
    }
}

/// A TCP connection.
#[derive(Debug)]
struct TcpConnection {
    stream: TcpStream,
    /// The node name in the peer's certificate.
    name: Option<String>,
}

impl Read for TcpConnection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer).inspect_err(|error| {
            // After a record fails authentication, the kernel sends nothing, not even this side's abort, until the
            // socket error is cleared (`tls_err_abort()`, net/tls/tls_sw.c).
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
        // `TCP_USER_TIMEOUT` also counts the time in which a live peer advertises a zero window.
        Ok(setsockopt(&self.stream, sockopt::TcpUserTimeout, &0)?)
    }

    fn keep_alive_for(&self, silence: Duration) -> io::Result<()> {
        let seconds = u32::try_from(silence.as_secs()).unwrap_or(u32::MAX);
        let interval = seconds
            .div_ceil(MAX_PROBES - 2)
            .clamp(KEEPALIVE_SECONDS, MAX_KEEPALIVE_SECONDS);
        // Two more, so that one is sent after the outage whenever that begins.
        let probes = seconds.div_ceil(interval).saturating_add(2);
        setsockopt(&self.stream, sockopt::TcpKeepInterval, &interval)?;
        let probes = probes.clamp(PROBES, MAX_PROBES);
        Ok(setsockopt(&self.stream, sockopt::TcpKeepCount, &probes)?)
    }

    fn try_clone(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(Self {
            stream: self.stream.try_clone()?,
            name: self.name.clone(),
        }))
    }

    fn shutdown(&self) {
        // `ENOTCONN` is fine.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    fn peer(&self) -> String {
        match self.stream.peer_addr() {
            Ok(SocketAddr::V4(address)) => address.ip().to_string(),
            // An IPv4 peer of a dual-stack listener.
            Ok(SocketAddr::V6(address)) => match address.ip().to_ipv4_mapped() {
                Some(ip) => ip.to_string(),
                // A link-local address needs its scope ID.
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

/// Waits at most `timeout` for `descriptor` to become readable. Returns whether it is.
pub fn wait_readable(descriptor: BorrowedFd<'_>, timeout: Duration) -> io::Result<bool> {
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

/// The connections of a listener inherit these options.
fn set_options(socket: &impl AsFd) -> io::Result<()> {
    setsockopt(socket, sockopt::TcpNoDelay, &true)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepCount, &PROBES)?;
    Ok(setsockopt(
        socket,
        sockopt::TcpUserTimeout,
        &USER_TIMEOUT_MS,
    )?)
}

fn prepare(stream: TcpStream) -> io::Result<TcpConnection> {
    set_options(&stream)?;
    Ok(TcpConnection { stream, name: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::mount::mount;
    use nix::mount::MsFlags;
    use nix::sched::unshare;
    use nix::sys::socket::getsockopt;
    use std::fs;

    #[test]
    fn an_accepted_connection_has_the_options_of_an_opened_one() -> io::Result<()> {
        let port = TcpPort::listen(([127, 0, 0, 1], 0).into())?;
        let opened = prepare(TcpStream::connect(("127.0.0.1", port.port()))?)?.stream;
        assert!(wait_readable(
            port.listener.as_fd(),
            Duration::from_secs(60)
        )?);
        let (accepted, _) = port.listener.accept()?;
        let options = |stream: &TcpStream| {
            let flags = nix::fcntl::fcntl(stream, nix::fcntl::FcntlArg::F_GETFL)?;
            io::Result::Ok((
                (
                    flags,
                    stream.nodelay()?,
                    getsockopt(stream, sockopt::KeepAlive)?,
                ),
                getsockopt(stream, sockopt::TcpKeepIdle)?,
                getsockopt(stream, sockopt::TcpKeepInterval)?,
                getsockopt(stream, sockopt::TcpKeepCount)?,
                getsockopt(stream, sockopt::TcpUserTimeout)?,
            ))
        };
        assert_eq!(options(&accepted)?, options(&opened)?);
        Ok(())
    }

    #[test]
    fn keepalive_outlasts_the_peer_timeout() {
        let port = TcpPort::listen(([127, 0, 0, 1], 0).into()).expect("a port");
        let peer = PeerAddress::parse("127.0.0.1", port.port()).expect("a peer");
        let connection = TcpTransport.connect(&peer, Duration::from_secs(60));
        let connection = connection.expect("connected");
        for (seconds, expected) in [
            (5, (2, 5)),
            (90, (2, 47)),
            (3600, (29, 127)),
            (u64::MAX, (MAX_KEEPALIVE_SECONDS, MAX_PROBES)),
        ] {
            let silence = Duration::from_secs(seconds);
            connection.keep_alive_for(silence).expect("set");
            let socket = connection.socket();
            let interval = getsockopt(&socket, sockopt::TcpKeepInterval).expect("read");
            let probes = getsockopt(&socket, sockopt::TcpKeepCount).expect("read");
            assert_eq!((interval, probes), expected, "{seconds} s");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_thread_among_other_mounts_resolves_names_as_the_host_does() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        let hosts = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&hosts, "192.0.2.1 localhost\n").expect("written");
        let peer = PeerAddress::parse("localhost", 1).expect("a peer");
        let found = setns::aside(|| {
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
