// SPDX-License-Identifier: GPL-2.0
//! Builds the requests about names and attributes, and their replies.

use crate::client::intercept::listeners;
use crate::client::nodes::Entry;
use crate::client::nodes::NodeId;
use crate::client::notifier::Stale;
use crate::client::permissions::ACCESS_ACL;
use crate::client::replies::attributes;
use crate::client::replies::errno;
use crate::client::replies::reply_xattr;
use crate::client::replies::Reply;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::client::state::Sender;
use crate::client::state::Sequel;
use crate::client::Caller;
use crate::protocol::Context;
use crate::protocol::New;
use crate::protocol::Outcome;
use crate::protocol::Request as Call;
use crate::protocol::Target;
use fuser::Errno;
use fuser::FileHandle;
use fuser::Generation;
use fuser::INodeNo;
use fuser::ReplyAttr;
use fuser::ReplyData;
use fuser::ReplyEmpty;
use fuser::ReplyEntry;
use fuser::ReplyXattr;
use fuser::Request;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

pub(super) const NO_CACHE: Duration = Duration::ZERO;
pub(super) const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);
pub(super) const GENERATION: Generation = Generation(0);

/// The file system, as fuser sees it, and [`Client::checks_permissions`].
pub(super) struct Requests(pub(super) Sender, pub(super) bool);

pub(super) fn creator(request: &Request) -> (u32, u32) {
    (request.uid().unwrap_or(0), request.gid().unwrap_or(0))
}

/// Returns the open file if there is one, and otherwise the node.
pub(super) fn target(client: &Client, node: INodeNo, handle: Option<FileHandle>) -> Option<Target> {
    let open = handle.map(|handle| Target::Open(handle.0));
    open.or_else(|| client.target(node.0))
}

/// Gives an answer to `then`, unless it is a failure. A reply that is dropped gives `EIO`.
pub(super) fn sequel<R: Reply>(
    reply: R,
    then: impl FnOnce(&mut Client, Answered, R) + Send + 'static,
) -> Sequel {
    Box::new(move |client, answer| match answer.outcome {
        Outcome::Failed(number) => reply.fail(errno(number)),
        _ => then(client, answer, reply),
    })
}

pub(super) fn done(_: &mut Client, _: Answered, reply: ReplyEmpty) {
    reply.ok();
}

pub(super) fn data(_: &mut Client, answer: Answered, reply: ReplyData) {
    reply.data(&answer.data);
}

fn reply_attr(client: &mut Client, id: NodeId, reply: ReplyAttr) {
    let time = client.kernel_attributes_time(id);
    let node = client.nodes.get(id);
    // The task may be about to read the kernel's listing.
    if node.is_some_and(|node| node.cached.listing_drops != 0) {
        let again = move |client: &mut Client| reply_attr(client, id, reply);
        return client
            .notifier
            .after_invalidating_listed(id, Stale::Attributes, again);
    }
    reply_attr_for(client, id, time, reply);
}

fn reply_attr_for(client: &mut Client, id: NodeId, time: Duration, reply: ReplyAttr) {
    let inode = client.nodes.inode_number(id);
    if let Some(node) = client.nodes.get_mut(id) {
        node.cached.give(&node.attributes);
        node.cached.has_attributes |= !time.is_zero();
        reply.attr(&time, &attributes(&node.attributes, inode));
    }
}

pub(super) fn attr(node: INodeNo) -> impl FnOnce(&mut Client, Answered, ReplyAttr) + Send {
    move |client, answer, reply| {
        if let Some(status) = answer.outcome.status() {
            client.refresh(node.0, &status, &answer);
            reply_attr(client, node.0, reply);
        }
    }
}

/// Returns how long the kernel may keep an entry. It may never keep the attributes that come with one: an invalidation is lost
/// until it has made the inode (`fuse_iget()`), and the server reports a change only once.
pub(super) fn entry_time(client: &Client, id: NodeId) -> Duration {
    client
        .nodes
        .get(id)
        .map_or(NO_CACHE, |node| match node.pin {
            Some(_) => FOREVER,
            None => node.cached.entry_time(),
        })
}

fn reply_entry(client: &mut Client, id: NodeId, reply: ReplyEntry) {
    client.nodes.count_lookup(id);
    let time = entry_time(client, id);
    if let Some(node) = client.nodes.get_mut(id) {
        node.cached.give(&node.attributes);
        reply.entry_with_ttls(
            &NO_CACHE,
            &time,
            &attributes(&node.attributes, id),
            GENERATION,
        );
    }
}

fn found(entry: Entry) -> impl FnOnce(&mut Client, Answered, ReplyEntry) {
    move |client, answer, reply| {
        if let Some(status) = answer.outcome.status() {
            let id = client.found(Some(&entry), &status, &answer);
            reply_entry(client, id, reply);
        }
    }
}

impl Client {
    /// Returns the mode and the umask for the server. One without nodes knows no umask.
    pub(super) fn mask(&self, mode: u32, umask: u32) -> (u32, u32) {
        match self.has_nodes() {
            true => (mode, umask),
            false => (mode & !umask, 0),
        }
    }
}

impl Requests {
    /// Does the work for a request.
    pub(super) fn with(
        &self,
        request: &Request,
        work: impl FnOnce(&mut Client, Caller) + Send + 'static,
    ) {
        let caller = Caller::of(request);
        self.0.run(move |client| work(client, caller));
    }

    /// Makes a request that `make` builds. See [`sequel`] for `then`.
    pub(super) fn call<R: Reply>(
        &self,
        (request, bytes): (&Request, &[u8]),
        reply: R,
        make: impl FnOnce(&mut Client) -> Option<Call> + Send + 'static,
        then: impl FnOnce(&mut Client, Answered, R) + Send + 'static,
    ) {
        let bytes = bytes.to_vec();
        self.with(request, move |client, caller| match make(client) {
            Some(call) => client.call(
                caller,
                (call, Context::default()),
                &bytes,
                sequel(reply, then),
            ),
            None => reply.fail(Errno::ENOENT),
        });
    }

    pub(super) fn look_up(&self, request: &Request, entry: Entry, reply: ReplyEntry) {
        self.with(request, move |client, caller| {
            if let Some(id) = client.nodes.pinned(&entry) {
                return reply_entry(client, id, reply);
            }
            if client.is_absent(&entry) {
                return reply.error(Errno::ENOENT);
            }
            if let Some(id) = client
                .take_prefetched(&entry)
                .filter(|_| !client.retries.contains(caller.tid))
            {
                return reply_entry(client, id, reply);
            }
            let Some(place) = client.nodes.place_of(&entry) else {
                return reply.error(Errno::ENOENT);
            };
            client.prefetch(entry.parent);
            let stat = Call::Stat(Target::Path(place));
            client.call(
                caller,
                (stat, Context::default()),
                &[],
                sequel(reply, found(entry)),
            );
        });
    }

    pub(super) fn stat(
        &self,
        request: &Request,
        node: INodeNo,
        handle: Option<FileHandle>,
        reply: ReplyAttr,
    ) {
        self.with(request, move |client, caller| {
            // The kernel also drops attributes that are still right, as after each read.
            if client.knows_attributes(node.0) {
                return reply_attr(client, node.0, reply);
            }
            if client
                .nodes
                .get(node.0)
                .is_some_and(|own| own.pin.is_some())
            {
                let then =
                    move |client: &mut Client, time| reply_attr_for(client, node.0, time, reply);
                return client.with_pinned(node.0, then);
            }
            match target(client, node, handle) {
                Some(target) => client.call(
                    caller,
                    (Call::Stat(target), Context::default()),
                    &[],
                    sequel(reply, attr(node)),
                ),
                None => reply.error(Errno::ENOENT),
            }
        });
    }

    pub(super) fn check_access(
        &self,
        request: &Request,
        node: INodeNo,
        mask: i32,
        reply: ReplyEmpty,
    ) {
        self.with(request, move |client, caller| {
            // This is `chdir`. A restore enters what the processes were in, and the server checks each lookup anyway.
            let is_entered = client.nodes.get(node.0).is_some_and(|own| {
                let is_root = own.pin.is_some() && own.entry.is_none();
                is_root || (own.attributes.is_directory() && client.origin.is_none())
            });
            match client.target(node.0) {
                _ if is_entered && mask == libc::X_OK => reply.ok(),
                Some(target) => {
                    let call = (Call::Access(target, mask), Context::default());
                    client.call(caller, call, &[], sequel(reply, done));
                }
                None => reply.error(Errno::ENOENT),
            }
        });
    }

    /// Creates an entry. `new` returns what it is, and the umask.
    pub(super) fn make(
        &self,
        request: &Request,
        entry: Entry,
        reply: ReplyEntry,
        new: impl FnOnce(&mut Client) -> Option<(New, u32)> + Send + 'static,
    ) {
        let creator = creator(request);
        self.with(request, move |client, caller| {
            let (Some(place), Some((new, umask))) = (client.nodes.place_of(&entry), new(client))
            else {
                return reply.error(Errno::ENOENT);
            };
            let context = Context {
                umask,
                ..Context::default()
            };
            client.call(
                caller,
                (Call::Create(place, new, creator), context),
                &[],
                sequel(reply, found(entry)),
            );
        });
    }

    pub(super) fn make_node(
        &self,
        request: &Request,
        entry: Entry,
        (mode, umask): (u32, u32),
        reply: ReplyEntry,
    ) {
        let tid = request.pid();
        self.make(request, entry, reply, move |client| {
            let (mode, umask) = client.mask(mode, umask);
            let is_bound = mode & libc::S_IFMT == libc::S_IFSOCK
                && client.interceptor.is_some()
                && !client.is_severed;
            match is_bound
                .then(|| listeners::new_socket(tid, mode))
                .transpose()
            {
                Ok(new) => Some((new.unwrap_or(New::Node(mode)), umask)),
                Err(error) => {
                    client.stream.report(&format!(
                        "the home node cannot reach a socket file: {error}"
                    ));
                    Some((New::Node(mode), umask))
                }
            }
        });
    }

    pub(super) fn remove(
        &self,
        request: &Request,
        entry: Entry,
        is_directory: bool,
        reply: ReplyEmpty,
    ) {
        let removed = entry.clone();
        let make = move |client: &mut Client| {
            let place = client.nodes.place_of(&entry)?;
            // The kernel then forgets the node, which can go back with the next request.
            client.keep_quiet();
            Some(Call::Remove {
                place,
                is_directory,
            })
        };
        self.call((request, &[]), reply, make, move |client, _, reply| {
            client.nodes.removed(&removed);
            reply.ok();
        });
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
        if self.1 && name.is_some_and(|name| name == ACCESS_ACL) {
            return self.with(request, move |client, caller| {
                client.get_acl(caller, node.0, size, reply)
            });
        }
        let name = name.map(|name| name.as_bytes().to_vec());
        let make = move |client: &mut Client| Some(Call::GetXattr(client.target(node.0)?, name));
        self.call((request, &[]), reply, make, move |_, answer, reply| {
            reply_xattr(Ok(answer.data), size, reply)
        });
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
}
