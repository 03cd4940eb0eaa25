// SPDX-License-Identifier: GPL-2.0
//! Builds the requests that several FUSE operations share, and their replies.

use crate::client::nodes::Side;
use crate::client::queue::Sender;
use crate::client::replies::attributes;
use crate::client::replies::errno;
use crate::client::replies::Reply;
use crate::client::Client;
use crate::client::OpenFile;
use crate::protocol::Answer;
use crate::protocol::Lock;
use crate::protocol::LockAction;
use crate::protocol::New;
use crate::protocol::Outcome;
use crate::protocol::Request as Call;
use crate::protocol::Target;
use fuser::Errno;
use fuser::FileAttr;
use fuser::FileHandle;
use fuser::FileType;
use fuser::FopenFlags;
use fuser::Generation;
use fuser::INodeNo;
use fuser::LockOwner;
use fuser::ReplyAttr;
use fuser::ReplyCreate;
use fuser::ReplyData;
use fuser::ReplyEmpty;
use fuser::ReplyEntry;
use fuser::ReplyOpen;
use fuser::ReplyXattr;
use fuser::Request;
use pmig_relay::files::LockRange;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

/// How long the kernel may keep names and attributes.
pub(super) const NO_CACHE: Duration = Duration::ZERO;
pub(super) const GENERATION: Generation = Generation(0);

/// The file system, as fuser sees it.
pub(super) struct Requests(pub(super) Sender);

fn creator(request: &Request) -> (u32, u32) {
    (request.uid().unwrap_or(0), request.gid().unwrap_or(0))
}

/// Returns the open file if there is one, and otherwise the node.
pub(super) fn target(client: &Client, node: INodeNo, handle: Option<FileHandle>) -> Option<Target> {
    let open = handle.map(|handle| Target::Open(handle.0));
    open.or_else(|| client.target(node.0))
}

pub(super) fn done(_: &mut Client, _: Side, _: &Call, _: Answer, reply: ReplyEmpty) {
    reply.ok();
}

pub(super) fn data(_: &mut Client, _: Side, _: &Call, (_, bytes): Answer, reply: ReplyData) {
    reply.data(&bytes);
}

pub(super) fn attr(
    node: INodeNo,
) -> impl FnOnce(&mut Client, Side, &Call, Answer, ReplyAttr) + Send {
    move |client, _, _, (outcome, _), reply| {
        if let (Outcome::Attributes(own), Some(known)) = (outcome, client.nodes.get_mut(node.0)) {
            known.attributes = own;
            reply.attr(&NO_CACHE, &attributes(&own, own.inode));
        }
    }
}

pub(super) fn entry(
    client: &mut Client,
    side: Side,
    call: &Call,
    (outcome, _): Answer,
    reply: ReplyEntry,
) {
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
    pub(super) fn call<R: Reply>(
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

    pub(super) fn make(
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

    pub(super) fn remove(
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

    pub(super) fn open_node(&self, request: &Request, node: INodeNo, flags: i32, reply: ReplyOpen) {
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
    pub(super) fn open_new(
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

    pub(super) fn close(&self, handle: FileHandle, reply: ReplyEmpty) {
        self.0.push(move |client| client.close(handle.0));
        reply.ok();
    }

    pub(super) fn sync(
        &self,
        request: &Request,
        handle: FileHandle,
        is_data: bool,
        reply: ReplyEmpty,
    ) {
        self.call(
            (request, &[]),
            reply,
            move |_| Some(Call::Sync(handle.0, is_data)),
            done,
        );
    }

    pub(super) fn xattr(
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

    pub(super) fn change_xattr(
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

    pub(super) fn lock(&self, request: &Request, mut lock: Lock, reply: ReplyEmpty) {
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
pub(super) fn lock_of(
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
