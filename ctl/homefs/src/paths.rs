// SPDX-License-Identifier: GPL-2.0
//! Resolves paths beneath the served directories, and changes what they name.
//!
//! The client's kernel follows symlinks, so none is followed here.

use crate::protocol::Attributes;
use crate::protocol::Changes;
use crate::protocol::Creator;
use crate::protocol::New;
use crate::protocol::Target;
use crate::sockets;
use nix::errno::Errno;
use nix::fcntl;
use nix::fcntl::AtFlags;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::RenameFlags;
use nix::fcntl::ResolveFlag;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat;
use nix::sys::stat::FchmodatFlags;
use nix::sys::stat::Mode;
use nix::sys::stat::SFlag;
use nix::sys::stat::UtimensatFlags;
use nix::sys::statfs;
use nix::sys::time::TimeSpec;
use nix::unistd;
use nix::unistd::AccessFlags;
use nix::unistd::UnlinkatFlags;
use pmig_relay::files::Place;
use pmig_sys::net;
use pmig_sys::procfs;
use std::collections::HashMap;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

/// The open flags that apply here. Each write says whether it appends, and the buffers are not aligned for `O_DIRECT`.
const FLAGS: i32 = libc::O_ACCMODE | libc::O_TRUNC | libc::O_SYNC | libc::O_DIRECTORY;

/// A device and an inode number.
pub(crate) type Inode = (u64, u64);

/// The files that places start from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roots(pub(crate) HashMap<u32, Arc<File>>);

pub(crate) fn stat(file: &File) -> io::Result<Attributes> {
    let own = file.metadata()?;
    Ok(Attributes {
        device: own.dev(),
        inode: own.ino(),
        mode: own.mode(),
        links: own.nlink() as u32,
        owner: (own.uid(), own.gid()),
        special: own.rdev() as u32,
        size: own.size(),
        blocks: own.blocks(),
        times: [
            (own.atime(), own.atime_nsec()),
            (own.mtime(), own.mtime_nsec()),
            (own.ctime(), own.ctime_nsec()),
        ],
    })
}

/// It needs no answer of an NFS or FUSE server, and no write-back.
pub(crate) fn inode(file: &File) -> io::Result<Inode> {
    pmig_sys::file::status_of_cached(file.as_fd()).map(|own| (own.device, own.inode))
}

/// Returns the procfs link to a file. Following it ends at that file, even if it is a symlink.
pub(crate) fn link(file: &File) -> io::Result<CString> {
    Ok(CString::new(procfs::path::own_fd(file.as_raw_fd()))?)
}

pub(crate) fn path_of(file: &File) -> io::Result<PathBuf> {
    std::fs::read_link(procfs::path::own_fd(file.as_raw_fd()))
}

/// Opens a regular file or a directory again. Opening a device or a FIFO could block, or do more.
pub(crate) fn reopen(file: &File, flags: i32) -> io::Result<File> {
    if ![libc::S_IFREG, libc::S_IFDIR].contains(&(stat(file)?.mode & libc::S_IFMT)) {
        return Err(Errno::EACCES.into());
    }
    let flags = OFlag::from_bits_retain(flags & FLAGS) | OFlag::O_CLOEXEC;
    Ok(fcntl::open(link(file)?.as_c_str(), flags, Mode::empty())?.into())
}

/// Fills `buffer` as far as the file goes, and returns the count. The client's kernel takes a short read for the end of the
/// file, but one also comes before an error.
pub(crate) fn read_at(file: &File, buffer: &mut [u8], start: u64) -> io::Result<usize> {
    let mut count = 0;
    while count < buffer.len() {
        match file.read_at(&mut buffer[count..], start + count as u64)? {
            0 => break,
            more => count += more,
        }
    }
    Ok(count)
}

fn open_beneath(root: &File, path: &[u8], more: ResolveFlag) -> nix::Result<File> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | more);
    fcntl::openat2(root, path, how).map(File::from)
}

/// Opens what is at `path` beneath `root`, with `O_PATH`.
pub(crate) fn resolve(root: &File, path: &[u8]) -> io::Result<File> {
    if path.is_empty() {
        return root.try_clone();
    }
    match open_beneath(root, path, ResolveFlag::RESOLVE_NO_XDEV) {
        Err(Errno::EXDEV) => unless_procfs(open_beneath(root, path, ResolveFlag::empty())?),
        found => Ok(found?),
    }
}

/// Like [`resolve`], but it fails with `EXDEV` at a mount point.
pub(crate) fn resolve_within(root: &File, path: &[u8]) -> io::Result<File> {
    Ok(open_beneath(root, path, ResolveFlag::RESOLVE_NO_XDEV)?)
}

/// Returns whether `path` leads into another mount. That one is not asked.
pub(crate) fn crosses_mount(root: &File, path: &[u8]) -> bool {
    !path.is_empty()
        && resolve_within(root, path).is_err_and(|error| error.raw_os_error() == Some(libc::EXDEV))
}

/// Returns the ID of the mount that `path` leads to, without a call to its file system.
pub(crate) fn mount_at(root: &File, path: &[u8]) -> io::Result<u64> {
    let file = open_beneath(root, path, ResolveFlag::empty())?;
    let text = procfs::read_to_string(procfs::path::fdinfo(std::process::id(), file.as_raw_fd()))?;
    let id = text
        .lines()
        .find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// procfs lets a process do more to itself than its user may.
pub(crate) fn unless_procfs(file: File) -> io::Result<File> {
    match statfs::fstatfs(&file).map(|own| own.filesystem_type()) {
        Ok(statfs::PROC_SUPER_MAGIC) => Err(Errno::EACCES.into()),
        // Another file system may refuse the call.
        _ => Ok(file),
    }
}

/// Fails unless this thread may access a file so.
pub(crate) fn check_access(file: &File, how: AccessFlags) -> io::Result<()> {
    Ok(unistd::faccessat(
        file,
        "",
        how,
        AtFlags::AT_EACCESS | AtFlags::AT_EMPTY_PATH,
    )?)
}

/// Returns whether a new mode only drops the bits that a write of this thread drops.
fn precedes_write(file: &File, mode: Mode) -> io::Result<bool> {
    let old = Mode::from_bits_truncate(stat(file)?.mode);
    let is_writable =
        fcntl::fcntl(file, fcntl::FcntlArg::F_GETFL)? & libc::O_ACCMODE != libc::O_RDONLY;
    Ok(old != mode
        && old.contains(mode)
        && (Mode::S_ISUID | Mode::S_ISGID).contains(old - mode)
        && (is_writable || check_access(file, AccessFlags::W_OK).is_ok()))
}

pub(crate) fn change(file: &File, changes: &Changes) -> io::Result<()> {
    let link = link(file)?;
    let link = link.as_c_str();
    if changes.uid.is_some() || changes.gid.is_some() {
        unistd::chown(
            link,
            changes.uid.map(Into::into),
            changes.gid.map(Into::into),
        )?;
    }
    if let Some(mode) = changes.mode.map(Mode::from_bits_truncate) {
        match stat::fchmodat(AT_FDCWD, link, mode, FchmodatFlags::FollowSymlink) {
            // The client's kernel asks for that in the writer's name (`fuse_setattr()`). This one does it in the write.
            Err(Errno::EPERM) if precedes_write(file, mode)? && !stat(file)?.is_directory() => {}
            changed => changed?,
        }
    }
    if let Some(size) = changes.size {
        let size = i64::try_from(size).map_err(|_| Errno::EFBIG)?;
        // An open file may be written whatever its mode has become.
        unistd::ftruncate(file, size).or_else(|_| unistd::truncate(link, size))?;
    }
    if let Some(times) = changes.times {
        let [atime, mtime] = times.map(|(seconds, rest)| TimeSpec::new(seconds, rest));
        let follow = UtimensatFlags::FollowSymlink;
        stat::utimensat(AT_FDCWD, link, &atime, &mtime, follow)?;
    }
    Ok(())
}

/// Gives a new file to its creator, if that is a task of root's tree that has dropped its privileges, and whose
/// client sends no credentials.
fn give(file: &File, (uid, gid): Creator) -> io::Result<()> {
    if uid != 0 && unistd::geteuid().is_root() {
        let has_inherited = stat(file)?.owner.1 != unistd::getegid().as_raw();
        let gid = (!has_inherited).then_some(gid.into());
        unistd::chown(link(file)?.as_c_str(), Some(uid.into()), gid)?;
    }
    Ok(())
}

impl Roots {
    pub(crate) fn new(roots: impl Iterator<Item = (u32, OwnedFd)>) -> Self {
        Self(
            roots
                .map(|(index, root)| (index, Arc::new(root.into())))
                .collect(),
        )
    }

    fn resolve(&self, root: u32, path: &[u8]) -> io::Result<File> {
        resolve(self.0.get(&root).ok_or(Errno::ENOENT)?, path)
    }

    /// Opens a file with `O_PATH`.
    pub(crate) fn find(&self, place: &Place) -> io::Result<File> {
        self.resolve(place.root, &place.path)
    }

    /// Returns the directory and the name of an entry.
    fn entry<'a>(&self, place: &'a Place) -> io::Result<(File, &'a [u8])> {
        let mut parts = place.path.rsplitn(2, |byte| *byte == b'/');
        match (parts.next(), parts.next()) {
            (None | Some(b"" | b"." | b".." | [0, ..]), _) | (_, Some(b"")) => {
                Err(Errno::EINVAL.into())
            }
            (Some(name), parent) => Ok((self.resolve(place.root, parent.unwrap_or(b""))?, name)),
        }
    }

    pub(crate) fn open(
        &self,
        place: &Place,
        flags: i32,
        mode: u32,
        creator: Creator,
    ) -> io::Result<File> {
        let mode = Mode::from_bits_truncate(mode);
        let usual = OFlag::from_bits_retain(flags & FLAGS) | OFlag::O_CLOEXEC;
        let created = if flags & libc::O_TMPFILE == libc::O_TMPFILE {
            let more = OFlag::from_bits_retain(flags & (libc::O_TMPFILE | libc::O_EXCL));
            fcntl::openat(self.find(place)?, ".", usual | more, mode)
        } else if flags & libc::O_CREAT != 0 {
            let (parent, name) = self.entry(place)?;
            fcntl::openat(parent, name, usual | OFlag::O_CREAT | OFlag::O_EXCL, mode)
        } else {
            Err(Errno::EEXIST)
        };
        match created.map(File::from) {
            Ok(file) => give(&file, creator).map(|()| file),
            Err(Errno::EEXIST) if flags & libc::O_CREAT == 0 => reopen(&self.find(place)?, flags),
            // A process at home has just created it. The client's kernel looks it up, and checks the permissions.
            Err(Errno::EEXIST) if flags & libc::O_EXCL == 0 => Err(Errno::ESTALE.into()),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Creates an entry, and returns its file, with the socket that is bound to it.
    pub(crate) fn create<'a>(
        &self,
        place: &Place,
        new: &'a New,
        creator: Creator,
        find: impl FnOnce(&'a Target) -> io::Result<File>,
    ) -> io::Result<(File, Option<OwnedFd>)> {
        let ((parent, name), mut bound) = (self.entry(place)?, None);
        match new {
            New::Node(mode) => {
                let rights = Mode::from_bits_truncate(*mode);
                match mode & libc::S_IFMT {
                    libc::S_IFDIR => stat::mkdirat(parent, name, rights),
                    kind @ (libc::S_IFREG | libc::S_IFIFO | libc::S_IFSOCK) => {
                        stat::mknodat(parent, name, SFlag::from_bits_retain(kind), rights, 0)
                    }
                    _ => Err(Errno::EPERM),
                }?;
            }
            New::Socket(mode, kind, _) => {
                let socket = sockets::socket(libc::AF_UNIX, kind | libc::SOCK_NONBLOCK)?;
                stat::fchmod(&socket, Mode::from_bits_truncate(*mode))?;
                // The whole path may not fit into `sun_path`. No other thread uses this working directory.
                unistd::fchdir(parent)?;
                let done = net::bind(socket.as_fd(), &sockets::unix_name(name));
                unistd::chdir("/")?;
                done?;
                bound = Some(socket);
            }
            New::Symlink(target) => unistd::symlinkat(target.as_slice(), parent, name)?,
            New::Link(target) => {
                let (file, follow) = (find(target)?, AtFlags::AT_SYMLINK_FOLLOW);
                unistd::linkat(AT_FDCWD, link(&file)?.as_c_str(), parent, name, follow)?;
                return Ok((file, None));
            }
        }
        let file = self.find(place)?;
        give(&file, creator).map(|()| (file, bound))
    }

    pub(crate) fn remove(&self, place: &Place, is_directory: bool) -> io::Result<()> {
        let (parent, name) = self.entry(place)?;
        let how = match is_directory {
            true => UnlinkatFlags::RemoveDir,
            false => UnlinkatFlags::NoRemoveDir,
        };
        Ok(unistd::unlinkat(parent, name, how)?)
    }

    pub(crate) fn rename(&self, from: &Place, to: &Place, flags: u32) -> io::Result<()> {
        let (from, to) = (self.entry(from)?, self.entry(to)?);
        if flags & !(libc::RENAME_NOREPLACE | libc::RENAME_EXCHANGE) != 0 {
            return Err(Errno::EINVAL.into());
        }
        let flags = RenameFlags::from_bits_retain(flags);
        Ok(fcntl::renameat2(from.0, from.1, to.0, to.1, flags)?)
    }
}
