// SPDX-License-Identifier: GPL-2.0
//! Finds unix sockets that are connected to the host's syslog, journald or service manager.

use crate::syslog::codec::endpoint;
use nix::sys::socket::getpeername;
use nix::sys::socket::UnixAddr;
use pmig_files::held;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixSocketImage;
use pmig_wire::syslog::LogService;
use pmig_wire::syslog::LogSocket;
use pmig_wire::syslog::SERVICE_MANAGER;
use pmig_wire::unix::property;
use std::cell::LazyCell;
use std::os::fd::AsRawFd;
use std::path::Path;

/// The target of `/dev/log` on hosts with journald (systemd-journald-dev-log.socket).
const JOURNAL_SYSLOG: &str = "/run/systemd/journal/dev-log";

/// Returns the log service that listens on a socket of this path and type.
fn service(path: &Path, kind: u32) -> Option<LogService> {
    let is_it = |service: &LogService| {
        let is_named = path == Path::new(service.path())
            || (*service == LogService::Syslog && path == Path::new(JOURNAL_SYSLOG));
        is_named && service.kind() == kind
    };
    LogService::ALL.into_iter().find(is_it)
}

/// Records the log sockets. One that a running process has closed meanwhile is skipped.
pub(crate) fn describe(tree: &mut Tree) {
    let uses = LazyCell::new(|| tree.uses());
    let outside = tree.unix_sockets.iter();
    let outside = outside.filter(|end| end.has(property::PEER_OUTSIDE));
    let find = |end: &UnixSocketImage| {
        let holder = uses.descriptors(end.id()).first()?;
        let copy =
            held::duplicate(tree.file(end.id())?, holder.name(), CaptureMode::Running).ok()?;
        let peer = getpeername::<UnixAddr>(copy.as_raw_fd()).ok()?;
        let (path, kind) = (peer.path()?, end.socket.kind.get());
        let service = if endpoint(tree, SERVICE_MANAGER) == Some((path.to_str()?.to_owned(), kind))
        {
            SERVICE_MANAGER
        } else {
            service(path, kind)? as u32
        };
        Some(LogSocket {
            file: end.socket.file,
            service: service.into(),
        })
    };
    tree.logs = outside.filter_map(find).collect();
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::unix::DATAGRAM;
    use pmig_wire::unix::STREAM;

    #[test]
    fn logs_are_known_by_their_names() {
        let of = |path: &str, kind| service(Path::new(path), kind);
        assert_eq!(of("/dev/log", DATAGRAM), Some(LogService::Syslog));
        assert_eq!(of(JOURNAL_SYSLOG, DATAGRAM), Some(LogService::Syslog));
        assert_eq!(
            of("/run/systemd/journal/stdout", STREAM),
            Some(LogService::Lines)
        );
        assert_eq!(of("/run/systemd/journal/stdout", DATAGRAM), None);
        assert_eq!(of("/run/dbus/system_bus_socket", STREAM), None);
    }
}
