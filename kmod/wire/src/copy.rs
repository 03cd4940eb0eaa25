// SPDX-License-Identifier: GPL-2.0
//! Files that travel along because the destination lacks them, or has them in an older version: what tells one build of a
//! program from another, what a file is like beside its content, and what the destination has of it already.
//!
//! The source offers a file by a [`crate::contents::Contents`] with [`crate::contents::CONTENTS_OFFERED`]. The destination
//! answers with [`Blocks`] for each file that it wants, and the source sends what is not among them, as contents of
//! [`crate::pages`]. All this happens twice: before the freeze, and again for what has changed since.

use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy_derive::FromBytes;
use zerocopy_derive::Immutable;
use zerocopy_derive::IntoBytes;
use zerocopy_derive::KnownLayout;
use zerocopy_derive::Unaligned;

/// Bytes of a digest: SHA-256.
pub const DIGEST: usize = 32;

/// Bytes of a block that has a digest of its own. The last one of a file may be shorter.
pub const BLOCK: u64 = 64 * 1024;

/// The longest build-id.
pub const MAX_BUILD_ID: usize = 64;

/// The most bytes of name and value of an extended attribute that can travel.
pub const MAX_ATTRIBUTE: usize = 32 * 1024;

/// Which build of a program or library a mapped file is. The tail is its ELF build-id.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Build {
    /// Identity of the [`crate::file::File`].
    pub file: U32,
    /// Digest of the ELF program headers: where its segments are. To strip a file changes its size and not these.
    pub segments: [u8; DIGEST],
}
payload!(Build, Build, tail = true);

/// Whom a file belongs to, and who else may use it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Access {
    /// Identity of the [`crate::file::File`].
    pub file: U32,
    /// Permissions as in `st_mode`, without the type.
    pub mode: U32,
    /// Owner.
    pub uid: U32,
    /// Group.
    pub gid: U32,
}
payload!(Access, Access);

/// The attribute is longer than [`MAX_ATTRIBUTE`], and its value is not there. A bit of [`Attribute::flags`].
pub const ATTRIBUTE_TOO_LONG: u32 = 1;

/// An extended attribute of a file that is made on the destination, access control lists among them. The tail is its name
/// and its value.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Attribute {
    /// Identity of the [`crate::file::File`] that its [`crate::contents::Contents`] names.
    pub file: U32,
    /// [`ATTRIBUTE_TOO_LONG`].
    pub flags: U32,
    /// Bytes of the name.
    pub name: U32,
}
payload!(Attribute, Attribute, tail = true);

/// The source has removed the directory. If the destination lacks it too, it exists there only while deleted files are made in
/// it. A bit of [`Directory::mode`].
pub const DIRECTORY_REMOVED: u32 = 1 << 31;

/// A directory on the way to a file that is offered or made, in case that the destination lacks it. The tail is its path as seen
/// from the initial root.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Directory {
    /// Type and permissions as `st_mode`, and [`DIRECTORY_REMOVED`].
    pub mode: U32,
    /// Its owner.
    pub uid: U32,
    /// Its group.
    pub gid: U32,
}
payload!(Directory, Directory, tail = true);

/// A file that the processes could change and have left behind on a host where they were: when they come back there and it is
/// gone where they come from, it goes there too. The tail is its path as seen from the initial root.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Remnant {
    /// Its inode number there.
    pub inode: U64,
    /// Its size when they left, bytes.
    pub size: U64,
    /// When it had been changed last, seconds of CLOCK_REALTIME.
    pub mtime_seconds: I64,
    /// Nanoseconds of that.
    pub mtime_nanoseconds: U32,
}
payload!(Remnant, Remnant, tail = true);

/// The destination has what the first copy gave it. A bit of [`Blocks::flags`].
pub const BLOCKS_FIRST_COPY: u32 = 1;

/// The destination wants a file, and has these blocks. The tail is their digests. A file may have several such records, in
/// ascending order; blocks that are in none of them are holes there.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct Blocks {
    /// Identity of the [`crate::file::File`] that was offered.
    pub file: U32,
    /// [`BLOCKS_FIRST_COPY`].
    pub flags: U32,
    /// Number of the first block.
    pub first: U64,
}
payload!(Blocks, Blocks, tail = true);
