// SPDX-License-Identifier: GPL-2.0
//! Takes a task's `connect` to the home node, unless the listener is one of the processes.
//!
//! The server connects first, so the task gets its error. Then the task's own socket is connected to one of the client: it
//! keeps its options and its place in an epoll instance.

use crate::client::intercept::job;
use crate::client::intercept::landlock::Access;
use crate::client::intercept::Interceptor;
use crate::protocol::Address;
use crate::protocol::Outcome;
use crate::protocol::SocketRequest;
use crate::sockets;
use nix::errno::Errno;
use nix::fcntl;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::Backlog;
use pmig_relay::poll;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::seccomp::Listener;
use pmig_sys::seccomp::Notification;
use pmig_sys::seccomp::Verdict;
use std::fs;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// glibc tries it before each lookup of a user or a host, and goes on to this host's NSS modules if it is missing.
const NSCD: &[u8] = b"/var/run/nscd/socket";
/// How long this host's loopback may take.
const LOOPBACK_LIMIT: Duration = Duration::from_secs(30);

/// Opens the file at a task's path with `O_PATH`.
pub(super) fn resolve(tid: u32, path: &[u8]) -> io::Result<File> {
    let open = |start: &File, path: &[u8], how| {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(how);
        fcntl::openat2(start, path, how).map(File::from)
    };
    let root = job::open_link(tid, "root")?;
    let (start, rest) = match path.strip_prefix(b"/proc/self/fd/") {
        // That is how programs get around the size of `sun_path`.
        Some(rest) => {
            let mut parts = rest.splitn(2, |byte| *byte == b'/');
            let fd = String::from_utf8_lossy(parts.next().unwrap_or_default());
            (
                job::open_link(
                    tid,
                    format!("fd/{}", fd.parse::<u32>().map_err(|_| Errno::ENOENT)?),
                )?,
                parts.next(),
            )
        }
        None if path.starts_with(b"/") => {
            return Ok(open(&root, path, ResolveFlag::RESOLVE_IN_ROOT)?)
        }
        None => (job::open_link(tid, "cwd")?, Some(path)),
    };
    match rest.map(|rest| (rest, open(&start, rest, ResolveFlag::RESOLVE_BENEATH))) {
        None => Ok(start),
        // An absolute symlink on the way starts at the task's root directory.
        Some((rest, Err(Errno::EXDEV))) => {
            let whole = [&path_of(&start)?[..], b"/", rest].concat();
            Ok(open(&root, &whole, ResolveFlag::RESOLVE_IN_ROOT)?)
        }
        Some((_, found)) => Ok(found?),
    }
}

/// Returns the path of a file of the view.
fn path_of(file: &File) -> io::Result<Vec<u8>> {
    Ok(fs::read_link(procfs::path::own_fd(file.as_raw_fd()))?
        .into_os_string()
        .into_vec())
}

/// Returns whether a socket of this host is bound to a file. It notices nothing: the probe is connected already, which
/// `unix_stream_connect()` checks only after the lookup.
fn is_bound(file: &File) -> io::Result<bool> {
    let (probe, _peer) = UnixStream::pair()?;
    probe.set_nonblocking(true)?;
    match net::connect(probe.as_fd(), &sockets::name_of(file)?) {
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::EISCONN | libc::EAGAIN | libc::EPROTOTYPE)
            ) =>
        {
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(false),
        other => other.map(|()| false),
    }
}

/// Connects `theirs` to a new socket, and returns that. `asked` is where it wanted to go.
fn wire(theirs: &OwnedFd, kind: i32, asked: &Address, [uid, gid]: [u32; 2]) -> io::Result<OwnedFd> {
    let (listener, any) = match asked {
        Address::Tcp(own) => {
            let family = if own.is_ipv4() {
                libc::AF_INET
            } else {
                libc::AF_INET6
            };
            (
                sockets::socket(family, kind)?,
                sockets::inet_name(SocketAddr::new(own.ip(), 0)),
            )
        }
        _ => (
            sockets::socket(libc::AF_UNIX, kind)?,
            sockets::unix_name(b""),
        ),
    };
    net::bind(listener.as_fd(), &any)?;
    let is_tcp = matches!(asked, Address::Tcp(_));
    // `SO_PEERCRED` shows who has listened. This thread needs no rights afterwards.
    if !is_tcp {
        process::set_thread_effective_ids(uid, gid)?;
    }
    socket::listen(&listener, Backlog::MAXALLOWABLE)?;
    match net::connect(theirs.as_fd(), &net::name(listener.as_fd(), false)?) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
        _ => {}
    }
    while poll::wait(&[listener.as_fd()], LOOPBACK_LIMIT)? {
        // Any process of this host could have come first.
        let own = net::accept(listener.as_fd())?;
        let is_theirs = match is_tcp {
            true => net::name(own.as_fd(), true).ok() == Some(net::name(theirs.as_fd(), false)?),
            false => {
                socket::getsockopt(&own, sockopt::PeerCredentials)?.pid()
                    == std::process::id() as i32
            }
        };
        if is_theirs {
            return Ok(own);
        }
    }
    Err(Errno::ETIMEDOUT.into())
}

impl Interceptor {
    pub(super) fn connect(&self, listener: &Listener, call: &Notification) -> io::Result<Verdict> {
        let [fd, at, length, ..] = call.arguments;
        let Some(asked) = job::read_address(call.tid, at, length)? else {
            return Ok(Verdict::Continue);
        };
        let mut address = match &asked {
            Address::Tcp(own) => match sockets::at_home(*own) {
                Some(own) => Address::Tcp(own),
                None => return Ok(Verdict::Continue),
            },
            Address::File(path) if path == NSCD => return Ok(Verdict::Failed(libc::ENOENT)),
            other => other.clone(),
        };
        let (theirs, inode) = job::copy((call.tid, fd as u32))?;
        if let (Address::Tcp(asked), true) = (&asked, sockets::is_udp(&theirs)) {
            return self.connect_udp((call.tid, fd as u32), (&theirs.into(), inode), *asked);
        }
        self.ensure_no_stranger(call.tid, &theirs, &asked)?;
        let option = |name| net::number_option(theirs.as_fd(), (libc::SOL_SOCKET, name));
        let kind = option(libc::SO_TYPE)?;
        let is_relayed = match asked {
            Address::Tcp(_) => {
                kind == libc::SOCK_STREAM && option(libc::SO_DOMAIN)? != libc::AF_UNIX
            }
            _ => kind != libc::SOCK_DGRAM && option(libc::SO_DOMAIN)? == libc::AF_UNIX,
        };
        if !is_relayed || net::name(theirs.as_fd(), true).is_ok() {
            return Ok(Verdict::Continue);
        }
        let is_local = match &mut address {
            Address::File(path) => {
                let file = resolve(call.tid, path)?;
                *path = path_of(&file)?.split_off(1);
                !self.job.serves(&file)? || is_bound(&file)?
            }
            other => !job::shares_network(call.tid)? || self.has_listener(other)?,
        };
        let user = job::user_of(call.tid)?;
        if is_local || !listener.is_waiting(call) {
            return Ok(Verdict::Continue);
        }
        let access = match &address {
            Address::Tcp(target) => Access::TcpPort(target.port()),
            Address::Abstract(_) => Access::AbstractSocket,
            Address::File(path) => Access::SocketFile(path),
        };
        self.ensure_allowed(call.tid, access)?;
        let channel = self.new_channel();
        // With a full backlog that gives `EAGAIN`.
        let is_unix = !matches!(address, Address::Tcp(_));
        let is_nonblocking =
            fcntl::fcntl(&theirs, fcntl::FcntlArg::F_GETFL)? & libc::O_NONBLOCK != 0;
        let request = SocketRequest::Connect {
            channel,
            kind: kind
                | if is_unix && is_nonblocking {
                    libc::SOCK_NONBLOCK
                } else {
                    0
                },
            address,
            user: user.clone(),
        };
        let peer_ids = match self.call(call.tid, request)? {
            // A socket with another user's credentials could be passed to a daemon that believes them.
            Some(Outcome::Connected(_)) if self.is_confined => [user.uid, user.gid],
            Some(Outcome::Connected(ids)) => ids,
            Some(_) => return Err(Errno::EIO.into()),
            // Whoever listens at that address on this host is not the one at home.
            None => return Ok(Verdict::Failed(libc::ECONNREFUSED)),
        };
        match wire(&theirs, kind, &asked, peer_ids) {
            Ok(own) => self.take(channel, Some((own, peer_ids))),
            Err(error) => {
                self.take(channel, None);
                return Err(error);
            }
        }
        Ok(Verdict::Done)
    }
}
