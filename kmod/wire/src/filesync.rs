// SPDX-License-Identifier: GPL-2.0
//! File copying, for files that the destination lacks or has in an older version: build IDs, file metadata, and the
//! blocks that the destination already has.
//!
//! The source offers a file by a [`crate::ghost_files::Contents`] with [`crate::ghost_files::CONTENTS_OFFERED`]. The
//! destination answers with [`Blocks`] for each file that it wants, and the source sends the remaining blocks as file
//! data in the stream of [`crate::pages`]. This happens twice: before the freeze, and again for what has changed since.

use crate::define::wire_struct;
use crate::record::payload;
use zerocopy::little_endian::I64;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;

/// Length of a digest: SHA-256.
pub const DIGEST: usize = 32;

/// Size of a block, the unit of hashing. The last block of a file may be shorter.
pub const BLOCK: u64 = 64 * 1024;

/// Maximum length of a build ID.
pub const MAX_BUILD_ID: usize = 64;

/// Maximum combined size of the name and value of a migratable xattr.
pub const MAX_ATTRIBUTE: usize = 32 * 1024;

wire_struct! {
    /// Identifies the build of a mapped program or library. The tail is its ELF build ID.
    #[doc(alias = "build_id")]
    pub struct Build, size = 36 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
        /// Digest of the ELF program headers. Stripping a file changes its size, but not these.
        pub segments: [u8; DIGEST],
    }
}
payload!(Build, Build, tail = true);

wire_struct! {
    /// Owner, group and permissions of a file.
    pub struct Access, size = 16 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
        /// Permissions as in `st_mode`, without the type.
        pub mode: U32,
        /// Owner.
        pub uid: U32,
        /// Group.
        pub gid: U32,
    }
}
payload!(Access, Access);

/// The xattr exceeds [`MAX_ATTRIBUTE`], and its value is omitted. A bit of [`Attribute::flags`].
pub const ATTRIBUTE_TOO_LONG: u32 = 1;

wire_struct! {
    /// An xattr or ACL of a file that is recreated on the destination. The tail is its name and its value.
    #[doc(alias = "xattr")]
    pub struct Attribute, size = 12 {
        /// ID of the [`crate::file::File`] that its [`crate::ghost_files::Contents`] names.
        pub file: U32,
        /// [`ATTRIBUTE_TOO_LONG`].
        pub flags: U32,
        /// Length of the name.
        pub name: U32,
    }
}
payload!(Attribute, Attribute, tail = true);

/// The directory was removed on the source. If the destination lacks it too, it exists there only while ghost files are
/// created in it. A bit of [`Directory::mode`].
pub const DIRECTORY_REMOVED: u32 = 1 << 31;

wire_struct! {
    /// An ancestor directory of a copied or recreated file, in case the destination lacks it. The tail is its path from the
    /// initial root.
    pub struct Directory, size = 12 {
        /// Type and permissions as `st_mode`, and [`DIRECTORY_REMOVED`].
        pub mode: U32,
        /// Its owner.
        pub uid: U32,
        /// Its group.
        pub gid: U32,
    }
}
payload!(Directory, Directory, tail = true);

wire_struct! {
    /// A stale copy: a writable file that the processes left on an earlier host. When they return there, it is removed if
    /// it has been deleted in the meantime. The tail is its path from the initial root.
    #[doc(alias = "stale")]
    ///
    /// The path may be followed by a NUL and the ctime in nanoseconds, as a little-endian `u64`.
    pub struct Remnant, size = 28 {
        /// Its inode number on that host.
        pub inode: U64,
        /// Its size in bytes when the processes left.
        pub size: U64,
        /// mtime, seconds of `CLOCK_REALTIME`.
        pub mtime_seconds: I64,
        /// mtime, nanoseconds.
        pub mtime_nanoseconds: U32,
    }
}
payload!(Remnant, Remnant, tail = true);

/// As [`Remnant::size`]: a directory of a copied tree. The mtime has its UID and GID (seconds, high and low half) and
/// its mode (nanoseconds).
pub const REMNANT_DIRECTORY: u64 = u64::MAX;

/// As [`Remnant::size`]: no stale copy, but a [`CopiedRoot`] that later migrations copy too.
pub const REMNANT_ROOT: u64 = u64::MAX - 1;

/// As [`Remnant::size`]: no stale copy, but a path in a copied tree at which a destination has kept its own file.
pub const REMNANT_CONFLICT: u64 = u64::MAX - 2;

/// The user has not named the directory, so a conflict in it is no refusal. A bit of [`CopiedRoot::flags`].
pub const ROOT_OPTIONAL: u32 = 1;
/// Only in a checkpoint: the directory is on a network file system, and so must exist. A bit of [`CopiedRoot::flags`].
pub const ROOT_SHARED: u32 = 2;

wire_struct! {
    /// A directory whose tree is copied. Its regular files are offered. The tail is its path from the initial root.
    pub struct CopiedRoot, size = 4 {
        /// [`ROOT_OPTIONAL`], [`ROOT_SHARED`].
        pub flags: U32,
    }
}
payload!(CopiedRoot, CopiedRoot, tail = true);

wire_struct! {
    /// A directory, a symlink or a further hard link of a regular file, in a copied tree. The tail is its path from the
    /// initial root, then the text of the symlink or the path of the file. The records are sorted by path.
    pub struct CopiedNode, size = 40 {
        /// Type and permissions as `st_mode`.
        pub mode: U32,
        /// Its owner.
        pub uid: U32,
        /// Its group.
        pub gid: U32,
        /// [`crate::ghost_files::CONTENTS_REPLACES`], [`crate::ghost_files::CONTENTS_YIELDS`].
        pub flags: U32,
        /// Its size in bytes.
        pub size: U64,
        /// mtime, seconds of `CLOCK_REALTIME`.
        pub mtime_seconds: I64,
        /// mtime, nanoseconds.
        pub mtime_nanoseconds: U32,
        /// Length of the path.
        pub path: U32,
    }
}
payload!(CopiedNode, CopiedNode, tail = true);

wire_struct! {
    /// An open SQLite or TDB database. The tail is a `u32` PID and the `u64` address at which that process has stored the file's
    /// device and inode number. Without a tail, the file must keep its number. It may then be any that a database has as a key.
    pub struct Database, size = 4 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
    }
}
payload!(Database, Database, tail = true, critical = false);

/// The destination has the data of the initial copy. A bit of [`Blocks::flags`].
pub const BLOCKS_FIRST_COPY: u32 = 1;

wire_struct! {
    /// Requests a file, and lists the blocks that the destination has. The tail is their digests. A file may have several
    /// records, in ascending order; blocks in none of them are holes on the destination.
    pub struct Blocks, size = 16 {
        /// ID of the [`crate::file::File`] that was offered.
        pub file: U32,
        /// [`BLOCKS_FIRST_COPY`].
        pub flags: U32,
        /// Index of the first block.
        pub first: U64,
    }
}
payload!(Blocks, Blocks, tail = true);

/// The file is deleted on the source, which its [`crate::file::File`] does not say. Only for a peer that takes private
/// copies. A bit of [`Installed::flags`].
pub const INSTALLED_DELETED: u32 = 1;

wire_struct! {
    /// A program, a library or another read-only file of a package. A destination that has another version asks for a private
    /// copy.
    pub struct Installed, size = 8 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
        /// [`INSTALLED_DELETED`].
        pub flags: U32,
    }
}

payload!(Installed, Installed, critical = false);

wire_struct! {
    /// A service or container whose data is replicated on a connection of its own. The tail is JSON.
    pub struct Workload, size = 4 {
        /// 0 for the workload itself, which comes first; then its data items, from 1.
        pub item: U32,
    }
}
payload!(Workload, Workload, tail = true);

wire_struct! {
    /// How the destination opens a file whose size and mtime do not identify it. The tail is JSON.
    pub struct FileRule, size = 4 {
        /// ID of the [`crate::file::File`].
        pub file: U32,
    }
}
payload!(FileRule, FileRule, tail = true, critical = false);
