// SPDX-License-Identifier: GPL-2.0
//! The container of the process tree. The source agent detects it; the destination agent has its engine recreate it.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::U16;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

wire_struct! {
    /// A container. The tail is its name, then the reason why its engine cannot recreate it, if any, then lines: the restart
    /// policy (`--restart`), and attributes. Those are a key, a space and a value: `engine` unless that is podman, each `volume`,
    /// `port`, `network` and `bind`, its systemd `unit`, the inode of its `input` pipe, and `client attached`. Networks, binds and the
    /// unit are JSON strings.
    pub struct Container, size = 152 {
        /// Container ID, in hexadecimal.
        pub id: [u8; 64],
        /// Image ID, in hexadecimal.
        pub image: [u8; 64],
        /// Inode numbers of its stdout and stderr pipes; 0 for none.
        pub outputs: [U64; 2],
        /// Length of the name.
        pub name: U32,
        /// Length of the reason why its engine cannot recreate it.
        pub odd: U32,
    }
}
payload!(Container, Container, tail = true);

wire_struct! {
    /// A pty of the container whose master its engine has. The tail is the path of the slave.
    pub struct Console, size = 60 {
        /// The session whose controlling terminal it is, 0 for none.
        pub session: U32,
        /// The foreground process group of that session.
        pub foreground: U32,
        /// `c_iflag`, `c_oflag`, `c_cflag` and `c_lflag`.
        pub modes: [U32; 4],
        /// `c_ispeed` and `c_ospeed`.
        pub speeds: [U32; 2],
        /// As `winsize`.
        pub window: [U16; 4],
        /// `c_line`
        pub discipline: u8,
        /// `c_cc`
        pub characters: [u8; 19],
    }
}
payload!(Console, Console, tail = true);

wire_struct! {
    /// What the container has written since its log was copied. The tail is the data.
    pub struct ContainerOutput, size = 4 {
        /// 1 for stdout, 2 for stderr.
        pub stream: U32,
    }
}
payload!(ContainerOutput, ContainerOutput, tail = true);

/// Values of [`EtcFile::which`].
pub mod etc_file {
    /// `/etc/hostname`
    pub const HOSTNAME: u32 = 1;
    /// `/etc/hosts`
    pub const HOSTS: u32 = 2;
    /// `/etc/resolv.conf`
    pub const RESOLVER: u32 = 3;
    /// The values that the engine may have taken from the source's own resolver, separated by spaces.
    pub const HOST_RESOLVER: u32 = 4;
}

wire_struct! {
    /// A file that the container's engine has generated. The tail is the next part of its contents.
    pub struct EtcFile, size = 4 {
        /// One of [`etc_file`].
        pub which: U32,
    }
}
payload!(EtcFile, EtcFile, tail = true);
