// SPDX-License-Identifier: GPL-2.0
//! Where clients reach a workload on its old host, and how that host listens there.

use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::Backlog;
use nix::sys::socket::SockaddrStorage;
use nix::sys::socket::UnixAddr;
use nix::sys::stat::umask;
use nix::sys::stat::Mode;
use nix::unistd::geteuid;
use pmig_host::symlinks::Parent;
use pmig_host::workload::Ancestor;
use pmig_proto::Subject;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net;
use pmig_sys::procfs;
use pmig_sys::setns;
use serde::Deserialize;
use serde::Serialize;
use std::fmt;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::chown;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::path::PathBuf;

/// A TCP or UDP port, or a socket file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Port {
    /// A TCP listener of the workload.
    Tcp {
        /// What it is bound to.
        address: SocketAddr,
        /// `IPV6_V6ONLY`
        is_v6_only: bool,
    },
    /// A TCP port that an engine has published.
    Published {
        /// The host's side.
        address: SocketAddr,
        /// The port in the container.
        target: u16,
    },
    /// A unix listener of the workload.
    Unix {
        /// Its absolute path.
        path: PathBuf,
        /// `SOCK_STREAM` or `SOCK_SEQPACKET`.
        kind: i32,
        /// The owner and mode of the file, and of each directory above it.
        access: Vec<Ancestor>,
    },
    /// A UDP port of the workload.
    Udp {
        /// Never a wildcard or an IPv4-mapped address.
        address: SocketAddr,
    },
}

impl fmt::Display for Port {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { address, .. } | Self::Published { address, .. } => {
                write!(out, "TCP {address}")
            }
            Self::Udp { address } => write!(out, "UDP {address}"),
            Self::Unix { path, .. } => write!(out, "{}", path.display()),
        }
    }
}

impl Port {
    /// Returns it as the subject of an obstacle.
    pub fn subject(&self) -> Subject {
        match self {
            Self::Tcp { address, .. } | Self::Published { address, .. } => Subject::Tcp(*address),
            Self::Udp { address } => Subject::Udp(*address),
            Self::Unix { path, .. } => path.as_path().into(),
        }
    }

    /// Describes the socket file at `path`.
    pub fn of_file(path: &Path, kind: i32) -> io::Result<Self> {
        let access = path.ancestors().map(|path| {
            fs::metadata(path).map(|status| Ancestor {
                uid: status.uid(),
                gid: status.gid(),
                mode: status.mode() & 0o7777,
            })
        });
        Ok(Self::Unix {
            path: path.to_owned(),
            kind,
            access: access.collect::<io::Result<_>>()?,
        })
    }

    /// Returns the device and inode number of the file at its path, if there is one.
    pub fn inode(&self) -> io::Result<Option<(u64, u64)>> {
        let Self::Unix { path, .. } = self else {
            return Ok(None);
        };
        let status = fs::symlink_metadata(path).unless_gone()?;
        Ok(status.map(|status| (status.dev(), status.ino())))
    }

    /// Returns a new non-blocking listener.
    pub fn listen(&self) -> io::Result<OwnedFd> {
        let listener = match self {
            Self::Tcp {
                address,
                is_v6_only,
            } => bind_inet(libc::SOCK_STREAM, *address, *is_v6_only)?,
            Self::Published { address, .. } => bind_inet(libc::SOCK_STREAM, *address, true)?,
            Self::Udp { address } => return bind_inet(libc::SOCK_DGRAM, *address, true),
            // The thread has its own umask.
            Self::Unix { path, kind, access } => setns::aside(|| bind_unix(path, *kind, access))?,
        };
        socket::listen(&listener, Backlog::MAXALLOWABLE)?;
        Ok(listener)
    }
}

fn bind_inet(kind: i32, address: SocketAddr, is_v6_only: bool) -> io::Result<OwnedFd> {
    let family = if address.is_ipv6() {
        libc::AF_INET6
    } else {
        libc::AF_INET
    };
    let listener = net::socket(family, kind | libc::SOCK_NONBLOCK, 0)?;
    // It would let anybody share a UDP port.
    socket::setsockopt(&listener, sockopt::ReuseAddr, &(kind == libc::SOCK_STREAM))?;
    // At boot the address may come later.
    socket::setsockopt(&listener, sockopt::IpFreebind, &true)?;
    if address.is_ipv6() {
        socket::setsockopt(&listener, sockopt::Ipv6V6Only, &is_v6_only)?;
    }
    socket::bind(listener.as_raw_fd(), &SockaddrStorage::from(address))?;
    socket::setsockopt(&listener, sockopt::IpFreebind, &false)?;
    Ok(listener)
}

/// Creates a file with `make`, without following a symlink that the workload's user may have planted.
fn create(
    path: &Path,
    access: &Ancestor,
    make: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let name = path.as_os_str().as_bytes();
    let parent = Parent::of(name)?;
    let path = parent.reach(name);
    umask(Mode::from_bits_truncate(!access.mode & 0o777));
    make(&path)?;
    // The owner of the directory may have put another user's file in its place.
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
        .open(path)?;
    let (status, pinned) = (file.metadata()?, procfs::path::own_fd(file.as_raw_fd()));
    let is_new = match status.is_dir() {
        true => fs::read_dir(&pinned)?.next().is_none(),
        false => status.file_type().is_socket() && status.nlink() == 1,
    };
    if !is_new || status.uid() != geteuid().as_raw() {
        return Err(io::Error::other("another process has replaced the file"));
    }
    chown(pinned, Some(access.uid), Some(access.gid))
}

fn bind_unix(path: &Path, kind: i32, access: &[Ancestor]) -> io::Result<OwnedFd> {
    let directories: Vec<_> = path.ancestors().zip(access).skip(1).collect();
    for (directory, access) in directories.into_iter().rev() {
        if !directory.try_exists()? {
            create(directory, access, |new| {
                DirBuilder::new().mode(access.mode).create(new)
            })?;
        }
    }
    let listener = net::socket(libc::AF_UNIX, kind | libc::SOCK_NONBLOCK, 0)?;
    let access = access.first().ok_or(io::ErrorKind::InvalidInput)?;
    create(path, access, |new| {
        if is_stale(new)? {
            fs::remove_file(new)?;
        }
        Ok(socket::bind(listener.as_raw_fd(), &UnixAddr::new(new)?)?)
    })?;
    Ok(listener)
}

/// Returns whether a socket that was bound to `name` has its file at `path`. Some are bound through a symlink, such as `/var/run`.
pub(super) fn leads_to(name: &Path, path: &Path) -> bool {
    let is_same =
        |(own, other): (&Path, &Path)| fs::canonicalize(own).is_ok_and(|own| own == other);
    name == path
        || name.is_absolute()
            && name.file_name() == path.file_name()
            && name.parent().zip(path.parent()).is_some_and(is_same)
}

/// Returns whether `path` is a socket file without a socket. A listener does not notice the probe, which has another type.
pub fn is_stale(path: &Path) -> io::Result<bool> {
    let status = fs::symlink_metadata(path).unless_gone()?;
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    Ok(status.is_some_and(|status| status.file_type().is_socket())
        && UnixDatagram::unbound()?
            .connect(path)
            .is_err_and(is_refused))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_file_that_replaces_the_socket_keeps_its_owner() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("socket");
        let access = Ancestor {
            uid: 7,
            gid: 7,
            mode: 0o600,
        };
        let created = setns::aside(|| create(&path, &access, |new| fs::write(new, "secret")));
        assert!(created.is_err());
        assert_eq!(fs::metadata(&path)?.uid(), 0);
        Ok(())
    }
}
