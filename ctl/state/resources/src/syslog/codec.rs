// SPDX-License-Identifier: GPL-2.0
//! Validates the records of sockets that are connected to syslog or journald.

use pmig_image::error::ImageError;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_runtime::systemd::service::notify_socket;
use pmig_wire::record::Kind;
use pmig_wire::syslog::LogService;
use pmig_wire::syslog::SERVICE_MANAGER;
use pmig_wire::unix::DATAGRAM;
use std::collections::HashSet;

/// Returns the path and the type of the socket that a record's `service` stands for. Only a service has a service manager.
pub(super) fn endpoint(tree: &Tree, service: u32) -> Option<(String, u32)> {
    match service {
        SERVICE_MANAGER => tree
            .service()
            .map(|service| (notify_socket(&service.name), DATAGRAM)),
        log => LogService::from_wire(log).map(|log| (log.path().to_owned(), log.kind())),
    }
}

/// Checks that each record names a unix socket that has no peer in the tree and the type that its log service needs.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut seen = HashSet::new();
    for own in &tree.logs {
        let id = own.file.get();
        let wrong = |reason| invalid(Kind::LogSocket, id.into(), reason);
        if !seen.insert(id) {
            return Err(ImageError::Duplicate(Kind::LogSocket, id.into()));
        }
        let (Some(end), Some((_, kind))) =
            (tree.unix_socket(id), endpoint(tree, own.service.get()))
        else {
            return wrong("unknown socket or log service");
        };
        if end.peer() != 0 || end.socket.kind.get() != kind {
            return wrong("the socket cannot be connected to this log service");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::unix::UnixSocketImage;
    use pmig_wire::syslog::LogSocket;
    use pmig_wire::unix::UnixSocket;
    use pmig_wire::unix::STREAM;
    use zerocopy::FromZeros;

    #[test]
    fn a_log_socket_has_no_peer_and_the_right_type() {
        let mut socket = UnixSocket::new_zeroed();
        socket.file.set(1);
        socket.kind.set(STREAM);
        let end = UnixSocketImage {
            socket,
            name: Vec::new(),
            file: None,
        };
        let log = |service: u32| LogSocket {
            file: 1.into(),
            service: service.into(),
        };
        let tree = |logs: &[LogSocket]| Tree {
            unix_sockets: vec![end.clone()],
            logs: logs.to_vec(),
            ..Tree::default()
        };
        let lines = LogService::Lines as u32;
        assert!(validate(&tree(&[log(lines)])).is_ok());
        for bad in [
            &[log(lines), log(lines)][..],
            &[log(LogService::Syslog as u32)],
            &[log(0)],
        ] {
            assert!(validate(&tree(bad)).is_err(), "{bad:?}");
        }
        let mut other = tree(&[log(lines)]);
        other.unix_sockets[0].socket.peer.set(1);
        assert!(validate(&other).is_err());
        other.unix_sockets.clear();
        assert!(validate(&other).is_err());
    }
}
