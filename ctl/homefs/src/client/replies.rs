// SPDX-License-Identifier: GPL-2.0
//! Converts between the types of [`crate::protocol`] and those of fuser.

use crate::protocol::Attributes;
use crate::protocol::Time;
use fuser::Errno;
use fuser::FileAttr;
use fuser::FileType;
use fuser::INodeNo;
use fuser::TimeOrNow;
use std::time::Duration;
use std::time::SystemTime;
use std::time::UNIX_EPOCH;

/// `st_blksize`. It sizes stdio's buffers, and with them the number of round trips.
const BLOCK_SIZE: u32 = 128 << 10;

/// A reply to any FUSE request.
pub(super) trait Reply: Send + 'static {
    fn fail(self, errno: Errno);
}

macro_rules! replies {
    ($($name:ident)*) => {$(
        impl Reply for fuser::$name {
            fn fail(self, errno: Errno) {
                self.error(errno);
            }
        }
    )*};
}
replies!(ReplyAttr ReplyCreate ReplyData ReplyDirectory ReplyEmpty ReplyEntry ReplyIoctl ReplyLock ReplyOpen ReplyStatfs ReplyWrite ReplyXattr);

/// Returns the error for a number from the server. After `ENOSYS` the kernel would never send that request again.
pub(super) fn errno(number: i32) -> Errno {
    match number {
        libc::ENOSYS => Errno::EOPNOTSUPP,
        1..512 => Errno::from_i32(number),
        _ => Errno::EIO,
    }
}

/// Replies with an extended attribute or an error number, to a caller with room for `size` bytes.
pub(super) fn reply_xattr(value: Result<Vec<u8>, i32>, size: u32, reply: fuser::ReplyXattr) {
    match value {
        Err(number) => reply.error(errno(number)),
        Ok(value) if size == 0 => reply.size(value.len() as u32),
        Ok(value) if value.len() > size as usize => reply.error(Errno::ERANGE),
        Ok(value) => reply.data(&value),
    }
}

pub(super) fn file_type(mode: u32) -> FileType {
    match mode & libc::S_IFMT {
        libc::S_IFDIR => FileType::Directory,
        libc::S_IFLNK => FileType::Symlink,
        libc::S_IFIFO => FileType::NamedPipe,
        libc::S_IFSOCK => FileType::Socket,
        libc::S_IFCHR => FileType::CharDevice,
        libc::S_IFBLK => FileType::BlockDevice,
        _ => FileType::RegularFile,
    }
}

/// The inverse of [`file_type`].
pub(super) fn type_bits(kind: FileType) -> u32 {
    match kind {
        FileType::Directory => libc::S_IFDIR,
        FileType::Symlink => libc::S_IFLNK,
        FileType::NamedPipe => libc::S_IFIFO,
        FileType::Socket => libc::S_IFSOCK,
        FileType::CharDevice => libc::S_IFCHR,
        FileType::BlockDevice => libc::S_IFBLK,
        FileType::RegularFile => libc::S_IFREG,
    }
}

/// Returns the attributes of a directory that can be mounted before the server is reached.
pub(super) fn placeholder() -> Attributes {
    Attributes {
        mode: libc::S_IFDIR | 0o555,
        links: 2,
        ..Attributes::default()
    }
}

fn system_time((seconds, nanoseconds): Time) -> SystemTime {
    let whole = Duration::from_secs(seconds.unsigned_abs());
    let time = match seconds < 0 {
        true => UNIX_EPOCH.checked_sub(whole),
        false => UNIX_EPOCH.checked_add(whole),
    };
    let rest = Duration::from_nanos(nanoseconds.unsigned_abs());
    time.and_then(|time| time.checked_add(rest))
        .unwrap_or(UNIX_EPOCH)
}

/// Returns the argument of `utimensat` for one time.
pub(super) fn time_of(time: Option<TimeOrNow>) -> Time {
    const BILLION: i128 = 1_000_000_000;
    let nanoseconds = match time {
        None => return (0, libc::UTIME_OMIT),
        Some(TimeOrNow::Now) => return (0, libc::UTIME_NOW),
        Some(TimeOrNow::SpecificTime(time)) => match time.duration_since(UNIX_EPOCH) {
            Ok(since) => since.as_nanos() as i128,
            Err(before) => -(before.duration().as_nanos() as i128),
        },
    };
    (
        nanoseconds.div_euclid(BILLION) as i64,
        nanoseconds.rem_euclid(BILLION) as i64,
    )
}

/// `number` is the node ID in the reply to a lookup, and `st_ino` in any other.
pub(super) fn attributes(own: &Attributes, number: u64) -> FileAttr {
    let [atime, mtime, ctime] = own.times.map(system_time);
    FileAttr {
        ino: INodeNo(number),
        size: own.size,
        blocks: own.blocks,
        atime,
        mtime,
        ctime,
        crtime: UNIX_EPOCH,
        kind: file_type(own.mode),
        perm: (own.mode & 0o7777) as u16,
        nlink: own.links,
        uid: own.owner.0,
        gid: own.owner.1,
        rdev: own.special,
        blksize: BLOCK_SIZE,
        flags: 0,
    }
}
