// SPDX-License-Identifier: GPL-2.0
//! Turns FUSE requests into those of [`crate::protocol`]. A thread reads them, and queues them for the client's.
//!
//! The root has one entry for each served directory, named by its index, which the agent bind-mounts.

use crate::client::nodes::Side;
use crate::client::queue;
use crate::client::queue::Queue;
use crate::client::queue::Sender;
use crate::client::replies::attributes;
use crate::client::replies::errno;
use crate::client::replies::file_type;
use crate::client::replies::placeholder;
use crate::client::replies::time_of;
use crate::client::replies::Reply;
use crate::client::Client;
use crate::client::OpenFile;
use crate::protocol::Answer;
use crate::protocol::Changes;
use crate::protocol::Lock;
use crate::protocol::LockAction;
use crate::protocol::New;
use crate::protocol::Outcome;
use crate::protocol::Request as Call;
use crate::protocol::Target;
use crate::protocol::MAX_DATA;
use fuser::AccessFlags;
use fuser::BsdFileFlags;
use fuser::Config;
use fuser::Errno;
use fuser::FileAttr;
use fuser::FileHandle;
use fuser::FileType;
use fuser::Filesystem;
use fuser::FopenFlags;
use fuser::Generation;
use fuser::INodeNo;
use fuser::InitFlags;
use fuser::IoctlFlags;
use fuser::KernelConfig;
use fuser::LockOwner;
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
use fuser::Session;
use fuser::SessionACL;
use fuser::TimeOrNow;
use fuser::WriteFlags;
use pmig_relay::files::LockRange;
use pmig_relay::files::Place;
use pmig_sys::file::HOMEFS_LOCKS;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::thread;
use std::time::Duration;
use std::time::SystemTime;

/// How long the kernel may keep names and attributes.
const NO_CACHE: Duration = Duration::ZERO;
/// The entries of the root never change.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);
const GENERATION: Generation = Generation(0);
/// The range of `flock`.
const WHOLE: (u64, u64) = (0, i64::MAX as u64);

struct Requests(Sender);

/// Starts the thread that reads `device`, until its last mount is gone.
pub(super) fn start(device: OwnedFd) -> io::Result<Queue> {
    let (sender, queue) = queue::new()?;
    let requests = Requests(sender.clone());
    let session = Session::from_fd(requests, device, SessionACL::All, Config::default())?;
    thread::Builder::new().spawn(move || {
        // Whatever has ended it, the processes get `ENOTCONN` once this program has exited.
        drop(session.run());
        sender.push(|client| client.is_unmounted = true);
    })?;
    Ok(queue)
}

fn creator(request: &Request) -> (u32, u32) {
    (request.uid().unwrap_or(0), request.gid().unwrap_or(0))
}

/// Returns the open file if there is one, and otherwise the node.
fn target(client: &Client, node: INodeNo, handle: Option<FileHandle>) -> Option<Target> {
    let open = handle.map(|handle| Target::Open(handle.0));
    open.or_else(|| client.target(node.0))
}

fn done(_: &mut Client, _: Side, _: &Call, _: Answer, reply: ReplyEmpty) {
    reply.ok();
}

fn data(_: &mut Client, _: Side, _: &Call, (_, bytes): Answer, reply: ReplyData) {
    reply.data(&bytes);
}

fn attr(_: &mut Client, _: Side, _: &Call, (outcome, _): Answer, reply: ReplyAttr) {
    if let Outcome::Attributes(own) = outcome {
        reply.attr(&NO_CACHE, &attributes(&own, own.inode));
    }
}

fn entry(client: &mut Client, side: Side, call: &Call, (outcome, _): Answer, reply: ReplyEntry) {
    if let (Call::Stat(Target::Path(place)) | Call::Create(place, ..), Outcome::Attributes(own)) =
        (call, outcome)
    {
        let node = client.nodes.found(Some(place.clone()), side, &own);
        reply.entry(&NO_CACHE, &attributes(&own, node), GENERATION);
    }
}

/// Notes a new open file of `node`, or of the node that it has created. Returns that node's attributes and the handle.
fn opened(
    client: &mut Client,
    (side, call, outcome): (Side, &Call, Outcome),
    node: Option<INodeNo>,
) -> Option<(FileAttr, FileHandle)> {
    let (
        Call::Open {
            handle,
            target,
            flags,
            ..
        },
        Outcome::Attributes(own),
    ) = (call, outcome)
    else {
        return None;
    };
    let place = match target {
        Target::Path(place) if flags & libc::O_TMPFILE != libc::O_TMPFILE => Some(place.clone()),
        _ => None,
    };
    let node = node.map_or_else(|| client.nodes.found(place, side, &own), |node| node.0);
    let file = OpenFile {
        node,
        side,
        read_only: call.only_reads().then_some(own),
        was_locked: false,
    };
    client.opened(*handle, file);
    Some((attributes(&own, node), FileHandle(*handle)))
}

impl Requests {
    /// Queues a request. `make` builds it, and `then` gets its answer unless that is a failure. A reply that is dropped
    /// gives `EIO`.
    fn call<R: Reply>(
        &self,
        (request, bytes): (&Request, &[u8]),
        reply: R,
        make: impl FnOnce(&mut Client) -> Option<Call> + Send + 'static,
        then: impl FnOnce(&mut Client, Side, &Call, Answer, R) + Send + 'static,
    ) {
        let (caller, bytes) = ((request.request_id().0, request.pid()), bytes.to_vec());
        self.0.push(move |client| {
            let Some(call) = make(client) else {
                return reply.fail(Errno::ENOENT);
            };
            let sequel = move |client: &mut Client, side, call: &Call, answer| match answer {
                (Outcome::Failed(number), _) => reply.fail(errno(number)),
                answer => then(client, side, call, answer, reply),
            };
            client.call(caller, call, &bytes, Box::new(sequel));
        });
    }

    fn make(
        &self,
        request: &Request,
        (parent, name): (INodeNo, &OsStr),
        new: New,
        reply: ReplyEntry,
    ) {
        let (name, creator) = (name.as_bytes().to_vec(), creator(request));
        let make = move |client: &mut Client| {
            Some(Call::Create(
                client.nodes.child(parent.0, &name)?,
                new,
                creator,
            ))
        };
        self.call((request, &[]), reply, make, entry);
    }

    fn remove(
        &self,
        request: &Request,
        (parent, name): (INodeNo, &OsStr),
        is_directory: bool,
        reply: ReplyEmpty,
    ) {
        let name = name.as_bytes().to_vec();
        let make = move |client: &mut Client| {
            let place = client.nodes.child(parent.0, &name)?;
            Some(Call::Remove {
                place,
                is_directory,
            })
        };
        self.call((request, &[]), reply, make, |client, _, call, _, reply| {
            if let Call::Remove { place, .. } = call {
                client.nodes.removed(place);
            }
            reply.ok();
        });
    }

    fn open_node(&self, request: &Request, node: INodeNo, flags: i32, reply: ReplyOpen) {
        let make = move |client: &mut Client| {
            Some(Call::Open {
                target: client.target_to_open(node.0)?,
                handle: client.new_handle(),
                flags,
                mode: 0,
                creator: (0, 0),
            })
        };
        self.call(
            (request, &[]),
            reply,
            make,
            move |client, side, call, (outcome, _), reply| {
                if let Some((own, handle)) = opened(client, (side, call, outcome), Some(node)) {
                    let is_file = own.kind == FileType::RegularFile;
                    let direct = is_file.then_some(FopenFlags::FOPEN_DIRECT_IO);
                    reply.opened(handle, direct.unwrap_or(FopenFlags::empty()));
                }
            },
        );
    }

    /// Creates and opens a file, which without a name is a temporary one.
    fn open_new(
        &self,
        request: &Request,
        (parent, name): (INodeNo, Option<&OsStr>),
        (flags, mode): (i32, u32),
        reply: ReplyCreate,
    ) {
        let (name, creator) = (name.map(|name| name.as_bytes().to_vec()), creator(request));
        let make = move |client: &mut Client| {
            let place = match name {
                Some(name) => client.nodes.child(parent.0, &name)?,
                None => client.nodes.get(parent.0)?.place.clone()?,
            };
            Some(Call::Open {
                handle: client.new_handle(),
                target: Target::Path(place),
                flags,
                mode,
                creator,
            })
        };
        self.call(
            (request, &[]),
            reply,
            make,
            |client, side, call, (outcome, _), reply| {
                if let Some((own, handle)) = opened(client, (side, call, outcome), None) {
                    reply.created(
                        &NO_CACHE,
                        &own,
                        GENERATION,
                        handle,
                        FopenFlags::FOPEN_DIRECT_IO,
                    );
                }
            },
        );
    }

    fn close(&self, handle: FileHandle, reply: ReplyEmpty) {
        self.0.push(move |client| client.close(handle.0));
        reply.ok();
    }

    fn sync(&self, request: &Request, handle: FileHandle, is_data: bool, reply: ReplyEmpty) {
        self.call(
            (request, &[]),
            reply,
            move |_| Some(Call::Sync(handle.0, is_data)),
            done,
        );
    }

    fn xattr(
        &self,
        request: &Request,
        node: INodeNo,
        name: Option<&OsStr>,
        size: u32,
        reply: ReplyXattr,
    ) {
        // The mounts are nosuid, and the kernel asks before each write.
        if name.is_some_and(|name| name == "security.capability") {
            return reply.error(errno(libc::ENODATA));
        }
        let name = name.map(|name| name.as_bytes().to_vec());
        let make = move |client: &mut Client| Some(Call::GetXattr(client.target(node.0)?, name));
        self.call(
            (request, &[]),
            reply,
            make,
            move |_, _, _, (_, value), reply| match size {
                0 => reply.size(value.len() as u32),
                _ if value.len() > size as usize => reply.error(Errno::ERANGE),
                _ => reply.data(&value),
            },
        );
    }

    fn change_xattr(
        &self,
        (request, value): (&Request, &[u8]),
        (node, name): (INodeNo, &OsStr),
        flags: Option<i32>,
        reply: ReplyEmpty,
    ) {
        let name = name.as_bytes().to_vec();
        let make =
            move |client: &mut Client| Some(Call::SetXattr(client.target(node.0)?, name, flags));
        self.call((request, value), reply, make, done);
    }

    fn lock(&self, request: &Request, mut lock: Lock, reply: ReplyEmpty) {
        let make = move |client: &mut Client| {
            if client.origin.is_none() && lock.action == LockAction::Try {
                lock.action = LockAction::Restore;
            }
            client.has_locked = true;
            client.files.get_mut(&lock.handle)?.was_locked = true;
            Some(Call::Lock(lock))
        };
        self.call((request, &[]), reply, make, done);
    }
}

/// Returns a request for a POSIX or OFD lock of type `kind`.
fn lock_of(
    (handle, owner, pid): (FileHandle, LockOwner, u32),
    (start, last): (u64, u64),
    kind: i32,
    may_wait: bool,
) -> Lock {
    Lock {
        handle: handle.0,
        owner: owner.0,
        pid,
        is_whole: false,
        range: LockRange {
            start,
            last,
            is_exclusive: kind == libc::F_WRLCK,
        },
        action: match (kind, may_wait) {
            (libc::F_UNLCK, _) => LockAction::Unlock,
            (_, true) => LockAction::Wait,
            (_, false) => LockAction::Try,
        },
    }
}

impl Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let wanted = InitFlags::FUSE_POSIX_LOCKS
            | InitFlags::FUSE_FLOCK_LOCKS
            | InitFlags::FUSE_ATOMIC_O_TRUNC
            | InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP;
        let is_set =
            config.add_capabilities(wanted).is_ok() && config.set_max_write(MAX_DATA).is_ok();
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
                let (path, own) = (Vec::new(), placeholder());
                let node = client
                    .nodes
                    .found(Some(Place { root, path }), Side::Home, &own);
                reply.entry_with_ttls(&NO_CACHE, &FOREVER, &attributes(&own, node), GENERATION);
            });
        }
        let name = name.as_bytes().to_vec();
        let make = move |client: &mut Client| {
            Some(Call::Stat(Target::Path(
                client.nodes.child(parent.0, &name)?,
            )))
        };
        self.call((request, &[]), reply, make, entry);
    }

    fn forget(&self, _: &Request, node: INodeNo, lookups: u64) {
        self.0
            .push(move |client| client.nodes.forget(node.0, lookups));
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
        let make = move |client: &mut Client| target(client, node, handle).map(Call::Stat);
        self.call((request, &[]), reply, make, attr);
    }

    fn setattr(
        &self,
        request: &Request,
        node: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _: Option<SystemTime>,
        handle: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        _: bool,
        reply: ReplyAttr,
    ) {
        // A truncation sets the times itself, also for a user who does not own the file.
        let has_times = size.is_none() && (atime.is_some() || mtime.is_some());
        let changes = Changes {
            mode,
            uid,
            gid,
            size,
            times: has_times.then(|| [atime, mtime].map(time_of)),
        };
        let make =
            move |client: &mut Client| Some(Call::Change(target(client, node, handle)?, changes));
        self.call((request, &[]), reply, make, attr);
    }

    fn access(&self, request: &Request, node: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let make =
            move |client: &mut Client| Some(Call::Access(client.target(node.0)?, mask.bits()));
        self.call((request, &[]), reply, make, done);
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
        self.call(
            (request, &[]),
            reply,
            make,
            |_, _, _, (outcome, _), reply| {
                if let Outcome::Space([all, free, available, inodes, unused, block, name]) = outcome
                {
                    let (block, name) = (block as u32, name as u32);
                    reply.statfs(all, free, available, inodes, unused, block, name, block);
                }
            },
        );
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        _: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        self.make(request, (parent, name), New::Node(mode), reply);
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        _: Owner,
        reply: ReplyEntry,
    ) {
        self.make(
            request,
            (parent, name),
            New::Node(libc::S_IFDIR | mode),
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
        reply: ReplyEntry,
    ) {
        let new = New::Symlink(target.as_os_str().as_bytes().to_vec());
        self.make(request, (parent, name), new, reply);
    }

    fn link(
        &self,
        request: &Request,
        node: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let name = name.as_bytes().to_vec();
        let make = move |client: &mut Client| {
            let new = New::Link(client.target(node.0)?);
            Some(Call::Create(
                client.nodes.child(parent.0, &name)?,
                new,
                (0, 0),
            ))
        };
        self.call((request, &[]), reply, make, entry);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(request, (parent, name), false, reply);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(request, (parent, name), true, reply);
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
        let [name, new_name] = [name, new_name].map(|name| name.as_bytes().to_vec());
        let make = move |client: &mut Client| {
            let from = client.nodes.child(parent.0, &name)?;
            Some(Call::Rename(
                from,
                client.nodes.child(new_parent.0, &new_name)?,
                flags.bits(),
            ))
        };
        self.call((request, &[]), reply, make, |client, _, call, _, reply| {
            if let Call::Rename(from, to, flags) = call {
                client
                    .nodes
                    .renamed(from, to, flags & libc::RENAME_EXCHANGE != 0);
            }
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
        mode: u32,
        _: u32,
        flags: i32,
        _: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        self.open_new(
            request,
            (parent, Some(name)),
            (flags | libc::O_CREAT, mode),
            reply,
        );
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: u32,
        _: u32,
        flags: i32,
        _: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        self.open_new(
            request,
            (parent, None),
            (flags | libc::O_TMPFILE, mode),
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
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.call(
            (request, &[]),
            reply,
            move |_| Some(Call::Read(handle.0, offset, size)),
            data,
        );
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
        // This kernel does not know what others have appended.
        let appends = flags.0 & libc::O_APPEND != 0 && !how.contains(WriteFlags::FUSE_WRITE_CACHE);
        let make = move |_: &mut Client| Some(Call::Write(handle.0, (!appends).then_some(offset)));
        self.call(
            (request, bytes),
            reply,
            make,
            |_, _, _, (outcome, _), reply| {
                if let Outcome::Written(count) = outcome {
                    reply.written(count);
                }
            },
        );
    }

    fn readdir(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        let make = move |_: &mut Client| Some(Call::List(handle.0, offset));
        self.call(
            (request, &[]),
            reply,
            make,
            |_, _, _, (outcome, _), mut reply| {
                let Outcome::Entries(all) = outcome else {
                    return;
                };
                for (inode, next, kind, name) in all {
                    let kind = file_type(u32::from(kind) << 12);
                    if reply.add(INodeNo(inode), next, kind, OsStr::from_bytes(&name)) {
                        break;
                    }
                }
                reply.ok();
            },
        );
    }

    fn flush(
        &self,
        _: &Request,
        node: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        // All writes are at home already, and later requests come after this one.
        self.0
            .push(move |client| client.flush(node.0, handle.0, owner.0));
        reply.ok();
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
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let make = move |_: &mut Client| Some(Call::Allocate(handle.0, mode, offset, length));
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
        flags: i32,
        _: u32,
        reply: ReplyEmpty,
    ) {
        self.change_xattr((request, value), (node, name), Some(flags), reply);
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
        kind: i32,
        pid: u32,
        reply: ReplyLock,
    ) {
        let lock = Lock {
            action: LockAction::Test,
            ..lock_of((handle, owner, pid), (start, last), kind, false)
        };
        self.call(
            (request, &[]),
            reply,
            move |_| Some(Call::Lock(lock)),
            |_, _, _, (outcome, _), reply| match outcome {
                // A PID of the home node means nothing here.
                Outcome::Conflict(range) => {
                    let kind = if range.is_exclusive {
                        libc::F_WRLCK
                    } else {
                        libc::F_RDLCK
                    };
                    reply.locked(range.start, range.last, kind, 0);
                }
                _ => reply.locked(0, 0, libc::F_UNLCK, 0),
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
        kind: i32,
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
        kind: i32,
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
        _: &[u8],
        size: u32,
        reply: ReplyIoctl,
    ) {
        if command != HOMEFS_LOCKS {
            return reply.error(Errno::ENOTTY);
        }
        self.call(
            (request, &[]),
            reply,
            move |_| Some(Call::Locks(handle.0)),
            move |client, _, _, (outcome, _), reply| {
                let Outcome::Locks(all) = outcome else { return };
                let was_locked = client
                    .files
                    .get(&handle.0)
                    .is_some_and(|own| own.was_locked);
                match postcard::to_stdvec(&was_locked.then_some(all)) {
                    Ok(bytes) if bytes.len() <= size as usize => reply.ioctl(0, &bytes),
                    _ => reply.error(Errno::ENOLCK),
                }
            },
        );
    }
}
