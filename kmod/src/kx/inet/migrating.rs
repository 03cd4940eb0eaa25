// SPDX-License-Identifier: GPL-2.0

//! The TCP sockets of a session, between capture or restore and the end of the migration.

use super::icmp;
use super::InetRef;
use crate::kx::file::FileRef;
use crate::sys::net;
use kernel::time::Msecs;

/// A TCP connection, or a listener with its accept queue, that is being migrated without its peers noticing.
pub(crate) struct MigratingSocket(FileRef);

impl MigratingSocket {
    /// Returns `None` unless `file` is a TCP socket.
    pub(crate) fn of(file: &FileRef) -> Option<Self> {
        let is_tcp = InetRef::of(file).is_some_and(InetRef::is_tcp);
        is_tcp.then(|| Self(file.clone()))
    }

    /// See [`FileRef::key`].
    pub(crate) fn key(&self) -> usize {
        self.0.key()
    }

    /// Suspends its timers until [`Self::wake`], while its packets are blocked.
    pub(crate) fn pause(&self) {
        InetRef(&self.0).for_each_tcp(|tcp| tcp.pause());
    }

    /// Resumes it immediately, after its packets were blocked for `silence` or after it was restored.
    pub(crate) fn wake(&self, silence: Msecs) {
        InetRef(&self.0).for_each_tcp(|tcp| {
            tcp.resume();
            icmp::revert_backoff(tcp, silence);
        });
    }

    /// Makes it close without sending a FIN or RST, because it continues on the other host.
    pub(crate) fn silence(&self) {
        InetRef(&self.0).for_each_tcp(|tcp| {
            // A closed socket sends nothing (`__tcp_close()`). A process that stays may have it too and listen on it, and
            // its connections would inherit repair mode.
            if !matches!(tcp.state(), net::TCP_LISTEN | net::TCP_CLOSE) {
                tcp.set_repair(true);
            }
        });
    }
}
