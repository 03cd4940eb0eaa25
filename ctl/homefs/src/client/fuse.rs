// SPDX-License-Identifier: GPL-2.0
//! Turns FUSE requests into those of [`crate::protocol`]. A thread of its own reads them.
//!
//! The root has one entry for each served directory, named by its index, which the agent bind-mounts.

use crate::client::calls::attr;
use crate::client::calls::data;
use crate::client::calls::done;
use crate::client::calls::target;
use crate::client::calls::Requests;
use crate::client::calls::FOREVER;
use crate::client::calls::GENERATION;
use crate::client::calls::NO_CACHE;
use crate::client::locks::lock_of;
use crate::client::locks::WHOLE;
use crate::client::nodes::Entry;
use crate::client::replies::attributes;
use crate::client::replies::placeholder;
use crate::client::replies::time_of;
use crate::client::replies::type_bits;
use crate::client::state::Client;
use crate::client::state::Notifier;
use crate::client::state::Sender;
use crate::client::state::Write;
use crate::protocol::Changes;
use crate::protocol::Lock;
use crate::protocol::LockAction;
use crate::protocol::New;
use crate::protocol::Outcome;
use crate::protocol::Request as Call;
use crate::protocol::MAX_DATA;
use fuser::AccessFlags;
use fuser::Config;
use fuser::Errno;
use fuser::FallocateFlags;
use fuser::FileHandle;
use fuser::FileType;
use fuser::Filesystem;
use fuser::INodeNo;
use fuser::InitFlags;
use fuser::IoctlFlags;
use fuser::KernelConfig;
use fuser::LockOwner;
use fuser::LockType;
use fuser::Mode;
use fuser::OpenFlags;
use fuser::Owner;
use fuser::RenameFlags;
use fuser::ReplyAttr;
use fuser::ReplyCreate;
use fuser::ReplyData;
use fuser::ReplyDirectory;
use fuser::ReplyEmpty;
use fuser::ReplyEntry;
use fuser::ReplyIoctl;
use fuser::ReplyLock;
use fuser::ReplyOpen;
use fuser::ReplyStatfs;
use fuser::ReplyWrite;
use fuser::ReplyXattr;
use fuser::Request;
use fuser::RequestId;
use fuser::SecurityContext;
use fuser::Session;
use fuser::SessionACL;
use fuser::SetAttr;
use fuser::WriteFlags;
use fuser::XattrFlags;
use pmig_sys::file::HOMEFS_FLOCK;
use pmig_sys::file::HOMEFS_LOCKS;
use pmig_sys::file::HOMEFS_SYNCFS;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::thread;

/// Starts the thread that reads `device`, until its last mount is gone.
pub(super) fn start(
    device: OwnedFd,
    client: &Sender,
    checks_permissions: bool,
) -> io::Result<Notifier> {
    let sender = client.clone();
    let requests = Requests(sender.clone(), checks_permissions);
    let session = Session::from_fd(requests, device, SessionACL::All, Config::default())?;
    let notifier = Notifier::start(session.notifier(), &sender)?;
    thread::Builder::new().spawn(move || {
        // Whatever has ended it, the processes get `ENOTCONN` once this program has exited.
        drop(session.run());
        sender.push(|client| client.is_unmounted = true);
    })?;
    Ok(notifier)
}

fn bits(mode: Mode) -> u32 {
    mode.bits().into()
}

impl Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let mut wanted = InitFlags::FUSE_POSIX_LOCKS
            | InitFlags::FUSE_FLOCK_LOCKS
            | InitFlags::FUSE_ATOMIC_O_TRUNC
            | InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_DONT_MASK
            | InitFlags::FUSE_AUTO_INVAL_DATA;
        wanted.set(InitFlags::FUSE_POSIX_ACL, self.1);
        // With the first, direct writes could arrive out of order, and a short one would be `EIO`. The second asks us to clear
        // the setgid bit, which the home node's kernel does.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO | InitFlags::FUSE_SETXATTR_EXT);
        let is_set = config.add_capabilities(wanted).is_ok()
            && config.set_max_write(MAX_DATA).is_ok()
            // The kernel stops reading ahead at three quarters of it.
            && config.set_max_background(32).is_ok();
        is_set
            .then_some(())
            .ok_or(io::ErrorKind::Unsupported.into())
    }

    fn interrupt(&self, _: &Request, id: RequestId) -> Result<(), Errno> {
        self.0.push(move |client| client.interrupt(id.0));
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if parent == INodeNo::ROOT {
            let Some(root) = name.to_str().and_then(|name| name.parse().ok()) else {
                return reply.error(Errno::ENOENT);
            };
            return self.0.push(move |client| {
                let (node, own) = (client.nodes.found_root(root), placeholder());
                reply.entry_with_ttls(&NO_CACHE, &FOREVER, &attributes(&own, node), GENERATION);
            });
        }
        self.look_up(request, Entry::new(parent, name), reply);
    }

    fn forget(&self, _: &Request, node: INodeNo, lookups: u64) {
        self.0
            .run(move |client| client.nodes.forget(node.0, lookups));
    }

    fn getattr(
        &self,
        request: &Request,
        node: INodeNo,
        handle: Option<FileHandle>,
        reply: ReplyAttr,
    ) {
        if node == INodeNo::ROOT {
            return reply.attr(&FOREVER, &attributes(&placeholder(), node.0));
        }
        self.stat(request, node, handle, reply);
    }

    fn setattr(
        &self,
        request: &Request,
        node: INodeNo,
        wanted: SetAttr,
        handle: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let (size, atime, mtime) = (wanted.size, wanted.atime, wanted.mtime);
        // A truncation sets the times itself, also for a user who does not own the file.
        let has_times = size.is_none() && (atime.is_some() || mtime.is_some());
        let changes = Changes {
            mode: wanted.mode.map(bits),
            uid: wanted.uid,
            gid: wanted.gid,
            size,
            times: has_times.then(|| [atime, mtime].map(time_of)),
        };
        let make = move |client: &mut Client| {
            // Only `truncate` has no open file, and its path is to be checked.
            let found = match (size, handle) {
                (Some(_), None) => client.target_by_name(node.0),
                _ => target(client, node, handle),
            };
            Some(Call::Change(found?, changes))
        };
        self.call((request, &[]), reply, make, attr(node));
    }

    fn access(&self, request: &Request, node: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        self.check_access(request, node, mask.bits(), reply);
    }

    fn readlink(&self, request: &Request, node: INodeNo, reply: ReplyData) {
        self.call(
            (request, &[]),
            reply,
            move |client| client.target(node.0).map(Call::ReadLink),
            data,
        );
    }

    fn statfs(&self, request: &Request, node: INodeNo, reply: ReplyStatfs) {
        let make = move |client: &mut Client| client.target(node.0).map(Call::StatFs);
        self.call((request, &[]), reply, make, |_, answer, reply| {
            if let Outcome::Space([all, free, available, inodes, unused, block, name]) =
                answer.outcome
            {
                let (block, name) = (block as u32, name as u32);
                reply.statfs(all, free, available, inodes, unused, block, name, block);
            }
        });
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let modes = (type_bits(kind) | bits(mode), bits(umask));
        self.make_node(request, Entry::new(parent, name), modes, reply);
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.make_node(
            request,
            Entry::new(parent, name),
            (libc::S_IFDIR | bits(mode), bits(umask)),
            reply,
        );
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = New::Symlink(target.as_os_str().as_bytes().to_vec());
        self.make(request, Entry::new(parent, name), reply, |_| Some((new, 0)));
    }

    fn link(
        &self,
        request: &Request,
        node: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let new = move |client: &mut Client| Some((New::Link(client.target(node.0)?), 0));
        self.make(request, Entry::new(parent, name), reply, new);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(request, Entry::new(parent, name), false, reply);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(request, Entry::new(parent, name), true, reply);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to) = (Entry::new(parent, name), Entry::new(new_parent, new_name));
        let both = [from.clone(), to.clone()];
        let make = move |client: &mut Client| {
            let [from, to] = both.map(|entry| client.nodes.place_of(&entry));
            Some(Call::Rename(from?, to?, flags.bits()))
        };
        self.call((request, &[]), reply, make, move |client, _, reply| {
            client
                .nodes
                .renamed(&from, &to, flags.bits() & libc::RENAME_EXCHANGE != 0);
            reply.ok();
        });
    }

    fn open(&self, request: &Request, node: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        self.open_node(request, node, flags.0, reply);
    }

    fn opendir(&self, request: &Request, node: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.open_node(request, node, libc::O_DIRECTORY, reply);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        self.open_new(
            request,
            (parent, Some(name)),
            (flags.0 | libc::O_CREAT, bits(mode), bits(umask)),
            reply,
        );
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        self.open_new(
            request,
            (parent, None),
            (flags.0 | libc::O_TMPFILE, bits(mode), bits(umask)),
            reply,
        );
    }

    fn read(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // Only a read that bypasses the page cache has an owner (`fuse_direct_io()`).
        self.read_file(request, handle, (offset, size), owner.is_some(), reply);
    }

    fn write(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        bytes: &[u8],
        how: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let is_write_back = how.contains(WriteFlags::FUSE_WRITE_CACHE);
        let write = Write {
            handle: handle.0,
            offset,
            appends: flags.0 & libc::O_APPEND != 0 && !is_write_back,
            is_write_back,
            is_synchronous: flags.0 & (libc::O_DSYNC | libc::O_DIRECT) != 0,
            kills_suid: how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
            data: bytes.to_vec(),
        };
        self.with(request, move |client, caller| {
            client.write(caller, write, reply)
        });
    }

    fn readdir(
        &self,
        request: &Request,
        node: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        self.list(request, (node, handle), offset, reply);
    }

    fn flush(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        self.with(request, move |client, caller| {
            client.flush(caller, handle.0, owner.0, reply)
        });
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.close(handle, reply);
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.close(handle, reply);
    }

    fn fsync(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        is_data: bool,
        reply: ReplyEmpty,
    ) {
        self.sync(request, handle, is_data, reply);
    }

    fn fsyncdir(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        is_data: bool,
        reply: ReplyEmpty,
    ) {
        self.sync(request, handle, is_data, reply);
    }

    fn fallocate(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let make =
            move |_: &mut Client| Some(Call::Allocate(handle.0, mode.bits(), offset, length));
        self.call((request, &[]), reply, make, done);
    }

    fn getxattr(
        &self,
        request: &Request,
        node: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        self.xattr(request, node, Some(name), size, reply);
    }

    fn listxattr(&self, request: &Request, node: INodeNo, size: u32, reply: ReplyXattr) {
        self.xattr(request, node, None, size, reply);
    }

    fn setxattr(
        &self,
        request: &Request,
        node: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.change_xattr((request, value), (node, name), Some(flags.bits()), reply);
    }

    fn removexattr(&self, request: &Request, node: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.change_xattr((request, &[]), (node, name), None, reply);
    }

    fn getlk(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        last: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let lock = Lock {
            action: LockAction::Test,
            ..lock_of((handle, owner, 0), (start, last), kind, false)
        };
        self.call(
            (request, &[]),
            reply,
            move |_| Some(Call::Lock(lock)),
            |_, answer, reply| match answer.outcome {
                // A PID of the home node means nothing here.
                Outcome::Conflict(range) => {
                    let kind = if range.is_exclusive {
                        LockType::Write
                    } else {
                        LockType::Read
                    };
                    reply.locked(range.start, range.last, kind, 0);
                }
                _ => reply.locked(0, 0, LockType::Unlock, 0),
            },
        );
    }

    fn setlk(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        last: u64,
        kind: LockType,
        pid: u32,
        may_wait: bool,
        reply: ReplyEmpty,
    ) {
        self.lock(
            request,
            lock_of((handle, owner, pid), (start, last), kind, may_wait),
            reply,
        );
    }

    fn flock(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        kind: LockType,
        pid: u32,
        may_wait: bool,
        reply: ReplyEmpty,
    ) {
        let lock = Lock {
            is_whole: true,
            ..lock_of((handle, owner, pid), WHOLE, kind, may_wait)
        };
        self.lock(request, lock, reply);
    }

    fn ioctl(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: IoctlFlags,
        command: u32,
        argument: &[u8],
        size: u32,
        reply: ReplyIoctl,
    ) {
        match (command, argument.try_into().map(i32::from_ne_bytes)) {
            (HOMEFS_LOCKS, _) => {}
            (HOMEFS_FLOCK, Ok(how)) => return self.lock_directory(request, handle, how, reply),
            (HOMEFS_SYNCFS, _) => {
                let make = move |_: &mut Client| Some(Call::SyncFs(handle.0));
                return self.call((request, &[]), reply, make, |_, _, reply| {
                    reply.ioctl(0, &[])
                });
            }
            _ => return reply.error(Errno::ENOTTY),
        }
        self.call(
            (request, &[]),
            reply,
            move |_| Some(Call::Locks(handle.0)),
            move |client, answer, reply| {
                let Outcome::Locks(all) = answer.outcome else {
                    return;
                };
                let was_locked = client
                    .files
                    .get(&handle.0)
                    .is_some_and(|own| own.was_locked);
                match postcard::to_vec(&was_locked.then_some(all)) {
                    Ok(bytes) if bytes.len() <= size as usize => reply.ioctl(0, &bytes),
                    _ => reply.error(Errno::ENOLCK),
                }
            },
        );
    }
}
