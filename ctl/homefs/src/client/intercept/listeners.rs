// SPDX-License-Identifier: GPL-2.0
//! The listeners of the processes. The server listens at the same addresses, and its clients are connected to them.
//!
//! A socket is known by its inode number, and never kept open: the processes may close it at any time.

use crate::client::callers;
use crate::client::intercept::job;
use crate::client::intercept::job::Holder;
use crate::client::intercept::known::Known;
use crate::client::intercept::known::Listeners;
use crate::client::intercept::spawn;
use crate::client::intercept::Interceptor;
use crate::credentials;
use crate::protocol::Address;
use crate::protocol::ListenerId;
use crate::protocol::New;
use crate::protocol::SocketRequest;
use crate::sockets;
use nix::errno::Errno;
use pmig_relay::files::FileUser;
use pmig_relay::spec::ChannelId;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::seccomp::Notification;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::MutexGuard;

/// The UID and GID that stand for another user in a confined view.
const OVERFLOW_ID: u32 = 65534;

/// Returns what the server is to create for the `mknod` of a task's `bind`. It has to bind a socket of that type at once,
/// since no socket can be bound to an existing file.
pub(in crate::client) fn new_socket(tid: u32, mode: u32) -> io::Result<New> {
    credentials::as_root(|| {
        let Some((libc::SYS_bind, [fd, _])) = callers::system_call(tid)? else {
            return Ok(New::Node(mode));
        };
        let (socket, inode) = job::copy((tid, fd as u32))?;
        Ok(
            match net::number_option(socket.as_fd(), (libc::SOL_SOCKET, libc::SO_TYPE))? {
                libc::SOCK_DGRAM => New::Node(mode),
                kind => New::Socket(mode, kind, (inode, 0)),
            },
        )
    })
}

/// Returns the loopback addresses at which a TCP listener is reached. Clients of other hosts would look like local ones.
fn loopbacks(socket: &OwnedFd, address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    let is_dual = address.is_ipv6()
        && address.ip().is_unspecified()
        && net::number_option(socket.as_fd(), (libc::SOL_IPV6, libc::IPV6_V6ONLY))? == 0;
    let second = is_dual.then(|| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port()));
    Ok(sockets::loopback(address)
        .into_iter()
        .chain(second)
        .collect())
}

impl Interceptor {
    fn listeners(&self) -> io::Result<MutexGuard<'_, Listeners>> {
        let mut own = lock(&self.listeners);
        if !own.is_complete {
            for (_, holder) in self.job.sockets()? {
                self.add(&mut own, holder, false).unless_gone()?;
            }
            own.is_complete = true;
        }
        Ok(own)
    }

    /// Adds a socket that listens, or `is_about` to.
    fn add(&self, listeners: &mut Listeners, holder: Holder, is_about: bool) -> io::Result<()> {
        let (socket, inode) = match job::copy(holder) {
            Err(error) if error.raw_os_error() == Some(libc::EBADF) => return Ok(()),
            copy => copy?,
        };
        let option = |name| net::number_option(socket.as_fd(), (libc::SOL_SOCKET, name));
        // The kernel has the right error for what is no such socket.
        let (Ok(kind), Ok(listens)) = (option(libc::SO_TYPE), option(libc::SO_ACCEPTCONN)) else {
            return Ok(());
        };
        let name = || {
            net::name(socket.as_fd(), false)
                .ok()
                .as_deref()
                .and_then(sockets::parse)
        };
        if kind == libc::SOCK_DGRAM
            || (listens == 0 && !is_about)
            || listeners.all.contains_key(&inode)
        {
            return Ok(());
        }
        // Only `listen` gives it a port. The task's own call sets the backlog.
        if matches!(name(), Some(Address::Tcp(own)) if own.port() == 0) {
            let _ = nix::sys::socket::listen(&socket, nix::sys::socket::Backlog::MAXCONN);
        }
        let Some(address) = name() else {
            return Ok(());
        };
        let at_home = match &address {
            Address::File(_) => vec![None],
            _ if !job::shares_network(holder.0)? => return Ok(()),
            Address::Tcp(own) => loopbacks(&socket, *own)?
                .into_iter()
                .map(|own| Some(Address::Tcp(own)))
                .collect(),
            other => vec![Some(other.clone())],
        };
        for (index, own) in (0..).zip(&at_home) {
            self.tell(SocketRequest::Listen(
                (inode, index),
                own.clone().map(|own| (kind, own)),
            ));
        }
        listeners.all.insert(
            inode,
            Known {
                holder,
                kind,
                address,
                at_home,
            },
        );
        Ok(())
    }

    pub(super) fn note_listen(&self, call: &Notification) -> io::Result<()> {
        self.add(
            &mut *self.listeners()?,
            (call.tid, call.arguments[0] as u32),
            true,
        )
    }

    /// Finds the listeners that have changed hands, and forgets those that are closed.
    fn current(&self) -> io::Result<MutexGuard<'_, Listeners>> {
        let (mut listeners, mut lost) = (self.listeners()?, Vec::new());
        for (inode, known) in &listeners.all {
            lost.extend((job::socket_at(known.holder)? != Some(*inode)).then_some(*inode));
        }
        // A daemon may hand one to its child during a search.
        for _ in 0..2 {
            let holders: HashMap<u64, Holder> = match lost.is_empty() {
                true => return Ok(listeners),
                false => self.job.sockets()?.into_iter().collect(),
            };
            lost.retain(|inode| {
                let found = listeners.all.get_mut(inode).zip(holders.get(inode));
                found
                    .map(|(known, holder)| known.holder = *holder)
                    .is_none()
            });
        }
        for inode in lost {
            let count = listeners
                .all
                .remove(&inode)
                .map_or(0, |known| known.at_home.len());
            (0..count as u8).for_each(|index| self.tell(SocketRequest::Close((inode, index))));
        }
        Ok(listeners)
    }

    pub(super) fn check_listeners(&self) -> io::Result<()> {
        self.current().map(drop)
    }

    pub(super) fn has_listener(&self, address: &Address) -> io::Result<bool> {
        Ok(self
            .current()?
            .all
            .values()
            .any(|known| known.accepts(address)))
    }

    /// Connects a client at home to its listener.
    pub(in crate::client) fn accept(
        self: &Arc<Self>,
        (inode, index): ListenerId,
        channel: ChannelId,
        peer_ids: [u32; 2],
        user: &FileUser,
    ) {
        // See `Interceptor::connect`.
        let [uid, gid] = match (self.is_confined, peer_ids[0] == user.uid) {
            (false, _) => peer_ids,
            (true, true) => [user.uid, user.gid],
            (true, false) => [OVERFLOW_ID; 2],
        };
        let own = self.clone();
        let connect = move || {
            let listeners = own.current()?;
            let known = listeners.all.get(&inode).ok_or(Errno::ECONNREFUSED)?;
            let (kind, holder) = (known.kind, known.holder);
            let address = known
                .at_home
                .get(usize::from(index))
                .ok_or(Errno::ECONNREFUSED)?
                .clone();
            drop(listeners);
            if let Some(address @ Address::Tcp(_)) = &address {
                return sockets::connect(kind, address);
            }
            let file = || io::Result::Ok(File::from(net::unix_file(job::copy(holder)?.0.as_fd())?));
            let file = address.is_none().then(file).transpose()?;
            process::set_thread_effective_ids(uid, gid)?;
            // The home node has checked the permissions, with the peer's groups.
            nix::unistd::setfsuid(0.into());
            match (file, address) {
                (Some(file), _) => sockets::connect_to_file(kind, &file),
                (None, address) => sockets::connect(kind, &address.ok_or(Errno::EINVAL)?),
            }
        };
        let own = self.clone();
        spawn(move || match connect() {
            Ok(socket) => own.take(channel, Some((socket, [uid, gid]))),
            Err(error) => {
                own.take(channel, None);
                if error.kind() != io::ErrorKind::ConnectionRefused {
                    own.report("a client at home has lost its connection", Err(error));
                }
            }
        });
    }
}
