// SPDX-License-Identifier: GPL-2.0
//! Creates the pipes, ptys and socket pairs that stand for relayed files on the destination.

use crate::ties::deputy::reopen;
use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use nix::sched::unshare;
use nix::sched::CloneFlags;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::AddressFamily;
use nix::sys::socket::Backlog;
use nix::sys::socket::SockFlag;
use nix::sys::socket::SockType;
use nix::sys::socket::SockaddrStorage;
use nix::sys::stat::fstat;
use nix::unistd;
use pmig_relay::proxy::network::bound;
use pmig_relay::spec::Endpoint;
use pmig_sys::file;
use pmig_sys::mount::FileSystem;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_sys::rtnetlink;
use pmig_sys::rtnetlink::Rtnetlink;
use pmig_sys::setns;
use pmig_sys::sync::lock;
use pmig_sys::terminal;
use pmig_sys::terminal::Termios;
use pmig_sys::terminal::Window;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Mutex;
use std::sync::MutexGuard;

/// The default of `fs.pipe-max-size`. A relay has buffers of its own.
const MAX_PIPE: u32 = 1 << 20;
/// The proxy's receive buffer for a burst of datagrams, since UDP has no back-pressure.
const UDP_BUFFER: usize = 4 << 20;
/// The index of `lo`.
const LOOPBACK: u32 = 1;

/// The two ends of a channel on this host.
#[derive(Debug)]
pub(super) struct Ends {
    /// The proxy's; a listener has none.
    pub(super) proxy: Option<OwnedFd>,
    /// The process's. It is non-blocking, unless it is a socket.
    pub(super) process: OwnedFd,
}

impl Ends {
    /// Returns a new open file for the process, if its end is a pipe or terminal, or else the one that there is.
    pub(super) fn open(&self, endpoint: &Endpoint, access: i32) -> io::Result<OwnedFd> {
        match (endpoint, &self.proxy) {
            (Endpoint::Terminal { .. }, Some(master)) => {
                terminal::open_slave(master.as_fd(), access)
            }
            (Endpoint::Pipe { .. }, _) => reopen(self.process.as_fd(), access),
            _ => self.process.try_clone(),
        }
    }

    /// See [`pmig_relay::setup::ProxySetup::identities`].
    pub(super) fn identity(&self, endpoint: &Endpoint) -> io::Result<u64> {
        match endpoint.is_terminal() {
            true => terminal::device(self.process.as_fd()).map(u64::from),
            false => Ok(fstat(&self.process)?.st_ino),
        }
    }
}

/// Creates a pipe that `uid` owns, so that the process can open it again through `/dev/stdout`.
pub(super) fn pipe(is_input: bool, capacity: u32, uid: u32) -> io::Result<Ends> {
    let (reader, writer) = file::pipe()?;
    file::set_pipe_size(writer.as_fd(), capacity.min(MAX_PIPE).into())?;
    unistd::fchown(&reader, Some(uid.into()), None)?;
    let (process, proxy) = if is_input {
        (reader, writer)
    } else {
        (writer, reader)
    };
    Ok(Ends {
        proxy: Some(proxy),
        process,
    })
}

/// Sets up the new pty of `master` as [`pmig_relay`] needs it.
pub(super) fn pty(master: OwnedFd, termios: Termios, window: Window, uid: u32) -> io::Result<Ends> {
    let fd = master.as_fd();
    terminal::unlock(fd)?;
    let local = termios.local | libc::EXTPROC;
    terminal::set_termios(fd, Termios { local, ..termios })?;
    // The program will set what it has read before it moved.
    terminal::lock_local_flags(fd, libc::EXTPROC)?;
    terminal::set_window(fd, window)?;
    terminal::set_packet_mode(fd, true)?;
    let process = terminal::open_slave(fd, libc::O_RDWR | libc::O_NONBLOCK)?;
    unistd::fchown(&process, Some(uid.into()), None)?;
    Ok(Ends {
        proxy: Some(master),
        process,
    })
}

/// Creates a unix socket pair with these names and peer credentials. The names are bound where nobody else sees them.
pub(super) fn unix(kind: i32, names: &[Vec<u8>; 2], [uid, gid]: [u32; 2]) -> io::Result<Ends> {
    setns::aside(|| {
        if names.iter().any(|name| name.first() == Some(&0)) {
            unshare(CloneFlags::CLONE_NEWNET)?;
        }
        if names
            .iter()
            .any(|name| name.first().is_some_and(|first| *first != 0))
        {
            unistd::fchdir(FileSystem::new(c"tmpfs")?.mount(0)?)?;
            unistd::chroot(".")?;
        }
        // A datagram socket that was connected has none.
        if uid != u32::MAX && gid != u32::MAX {
            process::set_thread_effective_ids(uid, gid)?;
        }
        let kind = SockType::try_from(kind)?;
        let (process, proxy) =
            socket::socketpair(AddressFamily::Unix, kind, None, SockFlag::SOCK_CLOEXEC)?;
        for (end, name) in [&process, &proxy]
            .into_iter()
            .zip(names)
            .filter(|(_, name)| !name.is_empty())
        {
            let path = name.split(|byte| *byte == 0).next().map(OsStr::from_bytes);
            let path = Path::new(path.unwrap_or_default());
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let family = (libc::AF_UNIX as libc::sa_family_t).to_ne_bytes();
            net::bind(end.as_fd(), &[&family, name.as_slice()].concat())?;
        }
        Ok(Ends {
            proxy: Some(proxy),
            process,
        })
    })
}

/// An unused scratch network namespace. Making one takes long, so that is done before the freeze.
static SPARE_NETWORK: Mutex<Option<OwnedFd>> = Mutex::new(None);

fn spare_network() -> MutexGuard<'static, Option<OwnedFd>> {
    lock(&SPARE_NETWORK)
}

/// Makes the namespace for the next [`enter_scratch_network`], which reports any failure.
pub(super) fn prepare_scratch_network() {
    if spare_network().is_none() {
        let new = setns::aside(make_scratch_network).ok();
        *spare_network() = new;
    }
}

/// Moves the calling thread into an unused [scratch network namespace](pmig_relay::proxy::network), and returns that.
pub(super) fn enter_scratch_network() -> io::Result<OwnedFd> {
    let Some(spare) = spare_network().take() else {
        return make_scratch_network();
    };
    nix::sched::setns(&spare, CloneFlags::CLONE_NEWNET)?;
    Ok(spare)
}

fn make_scratch_network() -> io::Result<OwnedFd> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    let netlink = Rtnetlink::connect(NlFamily::Route)?;
    let up = libc::IFF_UP as u32;
    // `struct ifinfomsg`
    let link = [0, LOOPBACK, up, up].into_iter().flat_map(u32::to_ne_bytes);
    netlink.send(libc::RTM_SETLINK, NlmF::ACK, link.collect())?;
    let add_route = |family: i32| {
        // `struct rtmsg`
        let mut route = vec![
            family as u8,
            0,
            0,
            0,
            libc::RT_TABLE_LOCAL,
            libc::RTPROT_BOOT,
        ];
        route.extend([libc::RT_SCOPE_HOST, libc::RTN_LOCAL, 0, 0, 0, 0]);
        route.extend(rtnetlink::attribute(libc::RTA_OIF, &LOOPBACK.to_ne_bytes()));
        netlink.send(libc::RTM_NEWROUTE, NlmF::ACK | NlmF::CREATE, route)
    };
    add_route(libc::AF_INET)?;
    // On a host without IPv6, creating such a socket fails later.
    let _ = add_route(libc::AF_INET6);
    // A client at home may use its port again at once. Without this it is refused for a second.
    let _ = fs::write(procfs::path::sysctl("net/ipv4/tcp_max_tw_buckets"), "0");
    Ok(setns::file(THREAD_SELF, CloneFlags::CLONE_NEWNET)?.into())
}

fn connect(from: &OwnedFd, to: SocketAddr) -> io::Result<()> {
    Ok(socket::connect(
        from.as_raw_fd(),
        &SockaddrStorage::from(to),
    )?)
}

/// Creates an IP socket and its peer. The calling thread must be in the scratch network namespace.
pub(super) fn inet(endpoint: &Endpoint) -> io::Result<Ends> {
    let (process, proxy) = match *endpoint {
        Endpoint::Tcp([local, peer]) => {
            let listener = bound(libc::SOCK_STREAM, peer)?;
            socket::listen(&listener, Backlog::new(1)?)?;
            let process = bound(libc::SOCK_STREAM, local)?;
            // A peer's addresses must not make this thread wait.
            socket::setsockopt(
                &process,
                sockopt::SendTimeout,
                &nix::sys::time::TimeVal::new(2, 0),
            )?;
            connect(&process, peer)?;
            socket::setsockopt(
                &process,
                sockopt::SendTimeout,
                &nix::sys::time::TimeVal::new(0, 0),
            )?;
            socket::setsockopt(
                &listener,
                sockopt::ReceiveTimeout,
                &nix::sys::time::TimeVal::new(2, 0),
            )?;
            let (proxy, _) = TcpListener::from(listener).accept()?;
            proxy.set_nodelay(true)?;
            (process, Some(proxy.into()))
        }
        Endpoint::Udp([local, peer]) => {
            let (process, proxy) = (
                bound(libc::SOCK_DGRAM, local)?,
                bound(libc::SOCK_DGRAM, peer)?,
            );
            connect(&process, peer)?;
            connect(&proxy, local)?;
            socket::setsockopt(&proxy, sockopt::RcvBufForce, &UDP_BUFFER)?;
            (process, Some(proxy))
        }
        Endpoint::Listener { address, backlog } => {
            let listener = bound(libc::SOCK_STREAM, address)?;
            let backlog = i32::try_from(backlog)
                .ok()
                .and_then(|most| Backlog::new(most).ok());
            socket::listen(&listener, backlog.unwrap_or(Backlog::MAXALLOWABLE))?;
            (listener, None)
        }
        _ => return Err(io::ErrorKind::InvalidInput.into()),
    };
    Ok(Ends { proxy, process })
}
