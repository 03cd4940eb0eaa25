// SPDX-License-Identifier: GPL-2.0
//! The sockets of a socket-activated service, which it shares with PID 1.
//!
//! systemd cannot adopt a socket, so the processes get those of the destination's socket units. Pending connections and
//! datagrams are restored into them as into any other.

use crate::engine::fd_passing;
use crate::engine::fdstore::FileRestorer;
use nix::sys::socket::getsockname;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::SockType;
use nix::sys::socket::AddressFamily;
use nix::sys::socket::SockaddrLike;
use nix::sys::socket::SockaddrStorage;
use nix::sys::socket::UnixAddr;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_image::data;
use pmig_image::inet::InetSocketImage;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixSocketImage;
use pmig_runtime::systemd::service::main_process;
use pmig_runtime::systemd::triggers;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::setns;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_wire::inet::property;
use pmig_wire::inet::FILTER;
use pmig_wire::record::Kind;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;

/// Returns whether the socket with the open file `id` is that of a socket unit.
pub(crate) fn is_activated(tree: &Tree, id: u32) -> bool {
    data::workload(tree)
        .zip(tree.file(id))
        .is_some_and(|(workload, of)| workload.activated_sockets.contains(&of.file.inode.get()))
}

/// Returns whether a socket unit binds this unix address.
pub(crate) fn binds(tree: &Tree, name: &[u8]) -> bool {
    data::workload(tree).is_some_and(|workload| !workload.activated_sockets.is_empty())
        && tree
            .unix_sockets
            .iter()
            .any(|end| end.name == name && is_activated(tree, end.id()))
}

/// Takes the reference of PID 1 out of the module's records. A socket that cannot be adopted stays shared, and is refused.
pub fn discount(tree: &mut Tree) {
    let is_plain = |end: &&InetSocketImage| {
        !end.has_peer()
            && end.groups.is_empty()
            && !end
                .options
                .iter()
                .any(|option| option.is(libc::SOL_SOCKET, FILTER as i32))
    };
    let inet = tree
        .inet_sockets
        .iter()
        .filter(is_plain)
        .map(InetSocketImage::id);
    let unix = tree.unix_sockets.iter().map(UnixSocketImage::id);
    let ids: Vec<u32> = inet
        .chain(unix)
        .filter(|id| is_activated(tree, *id))
        .collect();
    for of in tree.files.iter_mut().filter(|of| ids.contains(&of.id())) {
        of.file.outside.set(of.file.outside.get().saturating_sub(1));
    }
}

/// Where a socket is bound.
#[derive(Clone, Copy)]
enum Address<'a> {
    Inet(SocketAddr),
    Unix(&'a [u8]),
}

impl Address<'_> {
    fn is_of(self, socket: &OwnedFd) -> io::Result<bool> {
        let bound: SockaddrStorage = getsockname(socket.as_raw_fd())?;
        let unix = || getsockname::<UnixAddr>(socket.as_raw_fd());
        Ok(match self {
            Self::Inet(address) => {
                let ipv4 = bound
                    .as_sockaddr_in()
                    .map(|bound| SocketAddr::from((bound.ip(), bound.port())));
                ipv4.or(bound
                    .as_sockaddr_in6()
                    .map(|bound| (bound.ip(), bound.port()).into()))
                    == Some(address)
            }
            Self::Unix(_) if bound.family() != Some(AddressFamily::Unix) => false,
            Self::Unix([0, name @ ..]) => unix()?.as_abstract() == Some(name),
            Self::Unix(path) => unix()?.path() == Some(path_of(path)),
        })
    }
}

/// Copies the socket of this type and address from the process `pid`.
fn find(pid: u32, kind: u32, address: Address<'_>) -> io::Result<OwnedFd> {
    let pidfd = process::pidfd_open(pid)?;
    for fd in triggers::sockets(pid)?.into_values() {
        let socket = process::pidfd_getfd(pidfd.as_fd(), fd)?;
        if address.is_of(&socket)? && getsockopt(&socket, SockType)? as u32 == kind {
            return Ok(socket);
        }
    }
    Err(io::Error::other(
        "no socket unit of the service listens there on this host",
    ))
}

fn of_placeholder(tree: &Tree, kind: u32, address: Address<'_>) -> io::Result<OwnedFd> {
    let service = tree.service().ok_or(io::ErrorKind::InvalidData)?;
    setns::outside(|| find(main_process(&service.name)?, kind, address))
}

fn give(restorer: &FileRestorer<'_>, id: u32, socket: &OwnedFd) -> Result<u32, VesselError> {
    let (helper_end, mailbox) = fd_passing::make_mailbox(restorer)?;
    let fd = fd_passing::give(restorer, (mailbox.as_fd(), helper_end), &[socket.as_fd()])?.pop();
    restorer
        .restore_helper
        .call("close a mailbox", libc::SYS_close, args![helper_end])?;
    let (fd, of) = fd
        .zip(restorer.tree.file(id))
        .ok_or(VesselError::Incomplete(Kind::File))?;
    restorer.restore_helper.call(
        "set flags",
        libc::SYS_fcntl,
        args![fd, libc::F_SETFL, status_flags(of)],
    )?;
    Ok(fd)
}

/// Puts the socket unit's counterpart of `end` into the fdstore, and returns its fd there.
pub(crate) fn adopt_inet(
    restorer: &FileRestorer<'_>,
    end: &InetSocketImage,
) -> Result<u32, VesselError> {
    let adopt = || {
        let socket = of_placeholder(restorer.tree, end.kind(), Address::Inet(end.own()))?;
        // That one cannot change after `bind`, so it is the unit's.
        for option in end
            .options
            .iter()
            .filter(|option| !option.is(libc::IPPROTO_IPV6, libc::IPV6_V6ONLY))
        {
            net::set_option(
                socket.as_fd(),
                (option.level as i32, option.name as i32),
                &option.value,
            )?;
        }
        for (flag, name, size) in [
            (
                property::SEND_BUFFER,
                libc::SO_SNDBUFFORCE,
                end.socket.send_buffer,
            ),
            (
                property::RECEIVE_BUFFER,
                libc::SO_RCVBUFFORCE,
                end.socket.receive_buffer,
            ),
        ] {
            if end.has(flag) {
                // The kernel doubles it.
                net::set_option(
                    socket.as_fd(),
                    (libc::SOL_SOCKET, name),
                    &(size.get() / 2).to_ne_bytes(),
                )?;
            }
        }
        io::Result::Ok(socket)
    };
    give(
        restorer,
        end.id(),
        &adopt().map_err(VesselError::agent(format!("take over {}", end.own())))?,
    )
}

/// Like [`adopt_inet`].
pub(crate) fn adopt_unix(
    restorer: &FileRestorer<'_>,
    end: &UnixSocketImage,
) -> Result<u32, VesselError> {
    let socket = of_placeholder(
        restorer.tree,
        end.socket.kind.get(),
        Address::Unix(&end.name),
    );
    give(
        restorer,
        end.id(),
        &socket.map_err(VesselError::agent(format!(
            "take over {}",
            end.name.escape_ascii()
        )))?,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::net::TcpStream;
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    #[test]
    #[ignore = "needs root"]
    fn a_listener_is_taken_from_the_placeholder_with_its_queue() -> io::Result<()> {
        let (directory, tcp) = (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?);
        let (path, address) = (directory.path().join("socket"), tcp.local_addr()?);
        let (unix, client) = (UnixListener::bind(&path)?, TcpStream::connect(address)?);
        let mut placeholder = Command::new("sleep")
            .arg("60")
            .stdin(OwnedFd::from(tcp))
            .stdout(OwnedFd::from(unix))
            .spawn()?;
        let [tcp, udp, unix] = [
            (libc::SOCK_STREAM, Address::Inet(address)),
            (libc::SOCK_DGRAM, Address::Inet(address)),
            (
                libc::SOCK_STREAM,
                Address::Unix(path.as_os_str().as_bytes()),
            ),
        ]
        .map(|(kind, address)| find(placeholder.id(), kind as u32, address));
        placeholder.kill()?;
        placeholder.wait()?;
        assert_eq!(TcpListener::from(tcp?).accept()?.1, client.local_addr()?);
        assert_eq!(
            UnixListener::from(unix?).local_addr()?.as_pathname(),
            Some(&*path)
        );
        assert!(udp.is_err());
        Ok(())
    }
}
