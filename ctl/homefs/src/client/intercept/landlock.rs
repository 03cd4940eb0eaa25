// SPDX-License-Identifier: GPL-2.0
//! Applies a task's Landlock domain to the calls that are made for it at home, which its kernel never sees.
//!
//! No process at home counts as inside the domain, so a scope denies all of them.

use crate::client::intercept::job;
use crate::client::intercept::Interceptor;
use nix::errno::Errno;
use pmig_sys::file;
use pmig_sys::kernel::netlink::NetlinkKernel;
use pmig_sys::landlock;
use pmig_sys::procfs::status::Status;
use pmig_sys::sync::lock;
use pmig_wire::landlock::rule;
use pmig_wire::landlock::LandlockDomain;
use pmig_wire::landlock::LandlockRule;
use pmig_wire::record::Reader;
use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

// include/uapi/linux/landlock.h
const FS_RESOLVE_UNIX: u64 = 1 << 16;
const NET_CONNECT_TCP: u64 = 1 << 1;
const NET_BIND_UDP: u64 = 1 << 2;
const NET_CONNECT_SEND_UDP: u64 = 1 << 3;
const SCOPE_ABSTRACT_UNIX_SOCKET: u64 = 1;
const SCOPE_SIGNAL: u64 = 1 << 1;

/// What a task asks of its home node.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access<'a> {
    TcpPort(u16),
    UdpPort(u16),
    /// The automatic bind of a UDP socket, which counts as one to port 0 (`current_check_autobind_udp_socket()`).
    UdpAutobind,
    /// By its path below the root directory.
    SocketFile(&'a [u8]),
    AbstractSocket,
    Signal,
}

impl Access<'_> {
    /// Returns the error of Landlock's denial.
    fn errno(self) -> Errno {
        match self {
            Self::AbstractSocket | Self::Signal => Errno::EPERM,
            _ => Errno::EACCES,
        }
    }

    /// Returns whether each layer in `records` allows it. `inodes` are those of a socket file and of the directories above it.
    fn is_allowed(self, records: &[u8], inodes: &[(u64, u64)]) -> bool {
        let all = || Reader::new(records).map_while(Result::ok);
        let mut layers = all().filter_map(|record| record.parse::<LandlockDomain>().ok());
        layers.all(|(layer, _)| {
            let (handled, right, port) = match self {
                Self::TcpPort(port) => (layer.handled.net, NET_CONNECT_TCP, Some(port)),
                Self::UdpPort(port) => (layer.handled.net, NET_CONNECT_SEND_UDP, Some(port)),
                Self::UdpAutobind => (layer.handled.net, NET_BIND_UDP, Some(0)),
                Self::SocketFile(_) => (layer.handled.fs, FS_RESOLVE_UNIX, None),
                Self::AbstractSocket => (layer.handled.scope, SCOPE_ABSTRACT_UNIX_SOCKET, None),
                Self::Signal => (layer.handled.scope, SCOPE_SIGNAL, None),
            };
            let grants = |rule: &LandlockRule| {
                let is_meant = match rule.flags.get() & rule::PORT {
                    0 => inodes.contains(&(rule.device.get(), rule.object.get())),
                    _ => port.map(u64::from) == Some(rule.object.get()),
                };
                is_meant && rule.domain == layer.id && rule.access.get() & right != 0
            };
            let mut rules = all().filter_map(|record| record.parse::<LandlockRule>().ok());
            handled.get() & right == 0 || rules.any(|(rule, _)| grants(rule))
        })
    }
}

/// Returns the device and inode number of a task's `path`, and of each directory above it.
fn inodes_of(tid: u32, path: &[u8]) -> io::Result<Vec<(u64, u64)>> {
    let inode = |part: &Path| {
        let file = job::open_link(tid, Path::new("root").join(part))?;
        file::status_of_cached(file.as_fd()).map(|status| (status.device, status.inode))
    };
    Path::new(OsStr::from_bytes(path))
        .ancestors()
        .map(inode)
        .collect()
}

/// Which tasks may be in a domain, by the calls of `landlock_restrict_self`. A restore of domains makes one too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sandboxed {
    #[default]
    None,
    /// Those with `no_new_privs`, which a task without privileges needs for a domain, and passes on.
    Unprivileged,
    Any,
}

/// Returns the lowest [`Sandboxed`] that includes a task.
fn class_of(tid: u32) -> io::Result<Sandboxed> {
    Ok(
        match Status::read(tid)?.field("NoNewPrivs:").map(str::trim) {
            Some("0") => Sandboxed::Any,
            _ => Sandboxed::Unprivileged,
        },
    )
}

/// Returns the records of a task's domain; none if it has no domain.
fn domain_of(tid: u32) -> io::Result<Vec<u8>> {
    // The module would find no domain.
    if !landlock::is_first()? {
        return Err(io::Error::other(
            "Landlock is not the first security module",
        ));
    }
    let records = NetlinkKernel::connect().and_then(|mut kernel| kernel.landlock_domain(tid));
    records.map_err(io::Error::other)
}

impl Interceptor {
    /// Notes that the task `tid` is about to enter a domain.
    pub(super) fn note_domain(&self, tid: u32) {
        let class = class_of(tid).unwrap_or(Sandboxed::Any);
        let mut sandboxed = lock(&self.sandboxed);
        *sandboxed = class.max(*sandboxed);
    }

    /// Fails as Landlock does, unless the task `tid` may have this access.
    pub(super) fn ensure_allowed(&self, tid: u32, access: Access<'_>) -> io::Result<()> {
        let sandboxed = *lock(&self.sandboxed);
        if sandboxed == Sandboxed::None || sandboxed < class_of(tid)? {
            return Ok(());
        }
        let is_allowed = match (domain_of(tid), access) {
            (Ok(records), _) if records.is_empty() => true,
            (Ok(records), Access::SocketFile(path)) => {
                access.is_allowed(&records, &inodes_of(tid, path)?)
            }
            (Ok(records), _) => access.is_allowed(&records, &[]),
            // As while the module is replaced.
            (Err(error), _) => {
                self.report(
                    "a process cannot reach the home node, because its Landlock domain is unknown",
                    Err(error),
                );
                false
            }
        };
        is_allowed.then_some(()).ok_or(access.errno().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::landlock::Access as Rights;
    use pmig_wire::record;

    struct Bytes(Vec<u8>);

    impl record::Sink for Bytes {
        type Error = std::convert::Infallible;

        fn put(&mut self, bytes: &[u8]) -> Result<(), Self::Error> {
            self.0.extend(bytes);
            Ok(())
        }
    }

    /// Returns the records of a layer that handles `[fs, net, scope]`. Each rule has its flags, object and rights.
    fn layer(id: u32, handled: [u64; 3], rules: &[(u32, u64, u64)]) -> Vec<u8> {
        let rights = |[fs, net, scope]: [u64; 3]| Rights {
            fs: fs.into(),
            net: net.into(),
            scope: scope.into(),
        };
        let layer = LandlockDomain {
            id: id.into(),
            parent: (id - 1).into(),
            handled: rights(handled),
            quiet: rights([0; 3]),
            flags: 0.into(),
        };
        let mut bytes = Bytes(Vec::new());
        record::write(&mut bytes, &layer, &[]).expect("written");
        for (flags, object, access) in rules {
            let rule = LandlockRule {
                domain: id.into(),
                flags: (*flags).into(),
                access: (*access).into(),
                object: (*object).into(),
                device: 0.into(),
                mode: 0.into(),
                file: 0.into(),
                handle_type: 0.into(),
                handle_length: 0.into(),
            };
            record::write(&mut bytes, &rule, &[]).expect("written");
        }
        bytes.0
    }

    #[test]
    fn an_automatic_bind_needs_a_rule_for_port_zero() {
        for (port, right, expected) in [
            (0, NET_BIND_UDP, true),
            (80, NET_BIND_UDP, false),
            (0, NET_CONNECT_SEND_UDP, false),
        ] {
            let records = layer(1, [0, 0xf, 0], &[(rule::PORT, port, right)]);
            assert_eq!(Access::UdpAutobind.is_allowed(&records, &[]), expected);
        }
    }

    #[test]
    fn each_layer_must_allow_what_it_handles() {
        let allowed = |records: &[u8]| {
            let rest = [Access::UdpPort(80), Access::AbstractSocket, Access::Signal];
            let sockets = [80, 81].map(Access::TcpPort).into_iter().chain(rest);
            let files =
                [7, 80].map(|inode| Access::SocketFile(b"").is_allowed(records, &[(0, inode)]));
            let all = sockets
                .map(|access| access.is_allowed(records, &[]))
                .chain(files);
            String::from_iter(all.map(|is_allowed| if is_allowed { '+' } else { '-' }))
        };
        let only_files = layer(1, [0xffff, 0, 0], &[]);
        assert_eq!(allowed(&only_files), "+++++++");
        let rules = [
            (rule::PORT, 80, NET_CONNECT_TCP),
            (rule::PORT, 81, NET_CONNECT_SEND_UDP),
            (0, 7, FS_RESOLVE_UNIX | SCOPE_SIGNAL),
        ];
        let strict = layer(1, [FS_RESOLVE_UNIX, 0xf, SCOPE_SIGNAL], &rules);
        assert_eq!(allowed(&strict), "+--+-+-");
        let inner = layer(2, [0, NET_CONNECT_TCP, SCOPE_ABSTRACT_UNIX_SOCKET], &[]);
        assert_eq!(allowed(&[strict, inner].concat()), "-----+-");
    }
}
