// SPDX-License-Identifier: GPL-2.0
//! Unix sockets connected to syslog or the journal. The agent detects them; the module only reports that their peers
//! are outside the tree.

use crate::define::wire_enum;
use crate::define::wire_struct;
use crate::record::payload;
use crate::unix::DATAGRAM;
use crate::unix::STREAM;
use zerocopy::little_endian::U32;

wire_enum! {
    /// A logging endpoint of the host. Wire values are stable; 0 is invalid.
    pub enum LogService: u32 {
        /// The socket of `syslog(3)`.
        Syslog = 1,
        /// The journal's native protocol.
        Journal = 2,
        /// The journal's stream socket for stdout and stderr of services.
        Lines = 3,
    }
}

impl LogService {
    /// Returns its socket path, which is the same on every host.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Syslog => "/dev/log",
            Self::Journal => "/run/systemd/journal/socket",
            Self::Lines => "/run/systemd/journal/stdout",
        }
    }

    /// Returns its socket type.
    pub const fn kind(self) -> u32 {
        match self {
            Self::Syslog | Self::Journal => DATAGRAM,
            Self::Lines => STREAM,
        }
    }
}

/// The datagram socket of `sd_notify(3)`, which a service may stay connected to. A value of [`LogSocket::service`].
pub const SERVICE_MANAGER: u32 = 4;

wire_struct! {
    /// A unix socket that is connected to a [`LogService`], and is reconnected on the destination. It follows its
    /// [`crate::unix::UnixSocket`].
    pub struct LogSocket, size = 8 {
        /// ID of its [`crate::file::File`].
        pub file: U32,
        /// A [`LogService`], or [`SERVICE_MANAGER`].
        pub service: U32,
    }
}
payload!(LogSocket, LogSocket);
