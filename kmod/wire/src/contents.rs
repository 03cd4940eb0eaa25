// SPDX-License-Identifier: GPL-2.0
//! Files that travel along because the destination cannot have them: memory files, deleted files, what waits in named pipes.
//! The agent describes and makes them; the module says only which there are. Their contents follow in the stream of
//! [`crate::pages`].

use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// A named pipe whose writers have gone, which its readers have not forgotten. A bit of [`Contents::flags`].
pub const CONTENTS_HUNG_UP: u32 = 1;

/// A regular file that has its name: the destination makes it if it lacks it, or has an older one. A bit of
/// [`Contents::flags`].
pub const CONTENTS_OFFERED: u32 = 2;

/// [`CONTENTS_OFFERED`], and it takes the place of a file that is newer there. A bit of [`Contents::flags`].
pub const CONTENTS_REPLACES: u32 = 4;

/// [`CONTENTS_OFFERED`], and it takes the place of no file but what the processes have left there. A bit of [`Contents::flags`].
pub const CONTENTS_YIELDS: u32 = 16;

/// [`CONTENTS_OFFERED`], and it may have changed without a trace in its times: it is on tmpfs and mapped for writing. A bit of
/// [`Contents::flags`].
pub const CONTENTS_UNTRACED: u32 = 8;

/// A FIFO or directory whose name is gone: it is unlinked once it is open. A bit of [`Contents::flags`].
pub const CONTENTS_UNLINKED: u32 = 32;

/// What a file is like that is made on the destination, beside what [`crate::file::File`] says.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Contents {
    /// Identity of the [`crate::file::File`]. Others of the same device and inode are other open files of it.
    pub file: U32,
    /// [`CONTENTS_HUNG_UP`], [`CONTENTS_OFFERED`], [`CONTENTS_REPLACES`], [`CONTENTS_UNTRACED`],
    /// [`CONTENTS_YIELDS`], [`CONTENTS_UNLINKED`].
    pub flags: U32,
    /// Its owner.
    pub uid: U32,
    /// Its group.
    pub gid: U32,
    /// `F_SEAL_*` of a memory file; of others 0.
    pub seals: U32,
    /// Time of the last access, its nanoseconds.
    pub atime_nanoseconds: U32,
    /// Time of the last access, seconds.
    pub atime_seconds: I64,
    /// Bytes that it holds, without holes.
    pub bytes: U64,
}
const _: () = assert!(size_of::<Contents>() == 40);
payload!(Contents, Contents);

/// Some of the bytes that wait in a named pipe. The tail is the bytes; several records of one pipe follow each other in order.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct FifoData {
    /// Identity of the [`crate::file::File`] that its [`Contents`] names.
    pub file: U32,
    /// Zero.
    pub reserved: U32,
}
payload!(FifoData, FifoData, tail = true, reserved = reserved);
