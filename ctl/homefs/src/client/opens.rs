// SPDX-License-Identifier: GPL-2.0
//! Opens, reads and closes files, and decides which go through the page cache.
//!
//! A file that a process at home has open for writing does not. Each read then asks the server, and `MAP_SHARED` fails with
//! `ENODEV`: the two hosts would not see each other's stores.

use crate::client::cached::stamp;
use crate::client::cached::Listing;
use crate::client::calls::creator;
use crate::client::calls::entry_time;
use crate::client::calls::sequel;
use crate::client::calls::Requests;
use crate::client::calls::GENERATION;
use crate::client::calls::NO_CACHE;
use crate::client::nodes::Entry;
use crate::client::nodes::NodeId;
use crate::client::nodes::Side;
use crate::client::notifier::Stale;
use crate::client::replies::attributes;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::client::state::OpenFile;
use crate::client::state::Pass;
use crate::client::Caller;
use crate::protocol::Attributes;
use crate::protocol::Context;
use crate::protocol::Handle;
use crate::protocol::Request as Call;
use crate::protocol::Status;
use crate::protocol::Target;
use fuser::Errno;
use fuser::FileHandle;
use fuser::FopenFlags;
use fuser::INodeNo;
use fuser::ReplyCreate;
use fuser::ReplyData;
use fuser::ReplyEmpty;
use fuser::ReplyOpen;
use fuser::Request;
use std::ffi::OsStr;

impl Client {
    /// Returns how a node is reached. An open file may be used whatever its mode or its name has become.
    pub(super) fn target(&self, id: NodeId) -> Option<Target> {
        let node = self.nodes.get(id)?;
        let open = |side: Side| {
            let mut all = node.handles.iter().copied();
            all.find(|handle| self.files.get(handle).is_some_and(|own| own.side == side))
                .map(Target::Open)
        };
        let is_named = node
            .entry
            .as_ref()
            .is_some_and(|entry| self.nodes.with_entry(entry) == Some(id));
        // Nothing keeps the home node's file of a twin that has been removed.
        let twin = || open(Side::Local).filter(|_| !is_named);
        open(self.side())
            .or_else(twin)
            .or_else(|| self.nodes.place(id).map(Target::Path))
            .or_else(|| open(Side::Local))
    }

    /// Returns how a node is reached that a path has led to.
    pub(super) fn target_by_name(&self, id: NodeId) -> Option<Target> {
        let node = self.nodes.get(id)?;
        let numbered = node
            .number
            .and(node.entry.as_ref())
            .and_then(|_| self.nodes.place(id));
        numbered.map(Target::Path).or_else(|| self.target(id))
    }

    fn target_to_open(&self, id: NodeId) -> Option<Target> {
        // Only a restore has twins, and a path costs a step for each directory.
        let path = self.origin.is_none().then(|| self.nodes.path(id));
        let twin = path.flatten().filter(|path| self.is_twin(path));
        twin.map(Target::Path).or_else(|| self.target_by_name(id))
    }

    /// Returns whether the page cache of a node is filled from a copy on this host that differs from `own`.
    fn has_other_twin(&self, id: NodeId, own: &Attributes) -> bool {
        let handles = self
            .nodes
            .get(id)
            .into_iter()
            .flat_map(|node| &node.handles);
        let twins = handles
            .filter_map(|handle| self.files.get(handle))
            .filter(|file| file.side != self.side());
        twins
            .filter_map(|file| file.read_only)
            .any(|twin| !twin.is_like(own))
    }

    pub(super) fn new_handle(&mut self) -> Handle {
        self.last_handle += 1;
        self.last_handle
    }

    /// Notes a new open file, and returns its flags.
    fn opened(
        &mut self,
        id: NodeId,
        (handle, flags): (Handle, i32),
        status: &Status,
        answer: Answered,
    ) -> FopenFlags {
        let own = status.attributes;
        let is_shared =
            status.has_writer || (answer.side == Side::Home && self.has_other_twin(id, &own));
        let is_cached =
            !own.is_directory() && flags & libc::O_ACCMODE != libc::O_WRONLY && !is_shared;
        let file = OpenFile {
            node: id,
            side: answer.side,
            opener: answer.credentials,
            read_only: (flags & (libc::O_ACCMODE | libc::O_CREAT | libc::O_TRUNC)
                == libc::O_RDONLY)
                .then_some(own),
            is_cached,
            is_readable: flags & libc::O_ACCMODE != libc::O_WRONLY,
            was_locked: false,
            pass: Pass::Unread,
            error: None,
            has_failed: false,
        };
        self.files.insert(handle, file);
        let Some(node) = self.nodes.get_mut(id) else {
            return FopenFlags::empty();
        };
        node.handles.push(handle);
        if flags & (libc::O_TRUNC | libc::O_CREAT) != 0 {
            node.cached.size = own.size;
        }
        let is_watched = !node.cached.attributes_time().is_zero();
        if own.is_directory() {
            if is_watched && let Ok(entries) = postcard::from_bytes::<Vec<_>>(&answer.data) {
                node.cached.listing = Listing::Known(entries.into(), false);
            }
            // It does not use the kernel's cache, but another open directory may.
            return FopenFlags::FOPEN_KEEP_CACHE;
        }
        if !is_cached {
            return FopenFlags::FOPEN_DIRECT_IO;
        }
        let before = std::mem::replace(&mut node.cached.pages, is_watched.then(|| stamp(&own)));
        node.cached.content = Some(answer.data).filter(|content| is_watched && !content.is_empty());
        // The server merges a mapped page only if it was read while the file was writable.
        match before.is_some()
            && before == node.cached.pages
            && flags & libc::O_ACCMODE == libc::O_RDONLY
        {
            true => FopenFlags::FOPEN_KEEP_CACHE,
            false => FopenFlags::empty(),
        }
    }

    /// Runs `then` once the kernel has no other attributes than those that an open has found. An invalidation may still be queued.
    fn update_kernel(&mut self, id: NodeId, status: &Status, then: impl FnOnce() + Send + 'static) {
        let (own, caches_acls) = (&status.attributes, self.checks_permissions());
        let Some(cached) = self.nodes.get_mut(id).map(|node| &mut node.cached) else {
            return then();
        };
        if own.is_directory() || (status.is_watched && cached.given == Some(stamp(own))) {
            return then();
        }
        // A needless one would make the kernel discard the `GETATTR` of another task.
        let stale = match std::mem::take(&mut cached.has_attributes) || caches_acls {
            true => Stale::Attributes,
            false => Stale::Nothing,
        };
        self.notifier.after_invalidating(id, stale, |_| then());
    }

    /// Returns whether a file is larger than a kernel believes that has not looked it up. Only that sets `i_size` for `splice`
    /// and page faults.
    fn has_grown(&self, id: NodeId, status: &Status) -> bool {
        let cached = self
            .nodes
            .get(id)
            .map(|node| &node.cached)
            .filter(|cached| cached.may_have_dentry());
        let own = &status.attributes;
        !own.is_directory() && cached.is_some_and(|cached| cached.size < own.size)
    }

    /// Returns the bytes of a read, if they have come with the open.
    fn take_content(&mut self, handle: Handle, offset: u64, size: u32) -> Option<Vec<u8>> {
        let cached = &mut self.nodes.get_mut(self.files.get(&handle)?.node)?.cached;
        let content = cached.content.take()?;
        let rest = content.get(usize::try_from(offset).ok()?..)?;
        let bytes = rest.get(..size as usize).unwrap_or(rest).to_vec();
        cached.content = (bytes.len() < rest.len()).then_some(content);
        Some(bytes)
    }

    /// Waits for the delayed writes, and releases the POSIX locks of `owner`, which has closed a file descriptor.
    pub(super) fn flush(&mut self, caller: Caller, handle: Handle, owner: u64, reply: ReplyEmpty) {
        let Some((file, node)) = self
            .files
            .get(&handle)
            .and_then(|file| Some((file, self.nodes.get(file.node)?)))
        else {
            return reply.ok();
        };
        let flush = Call::Flush(handle, owner);
        let mut files = node.handles.iter().filter_map(|own| self.files.get(own));
        let was_locked = files.any(|own| own.was_locked);
        if node.cached.writes != 0 && file.read_only.is_none() {
            let then = sequel(reply, move |client, _, reply| {
                client.report_writes(handle, reply)
            });
            return match was_locked {
                true => self.call(caller, (flush, Context::default()), &[], then),
                false => self.await_writes(caller, flush, node.handles.clone(), then),
            };
        }
        if was_locked {
            // Later requests come after this one.
            self.tell(file.side, flush);
        }
        self.report_writes(handle, reply);
    }

    fn close(&mut self, handle: Handle) {
        self.send_writes();
        let Some(file) = self.files.remove(&handle) else {
            return;
        };
        if let Some(node) = self.nodes.get_mut(file.node) {
            node.handles.retain(|own| *own != handle);
            node.cached.content.take_if(|_| node.handles.is_empty());
        }
        match file.side == Side::Home && file.read_only.is_some() && !file.was_locked {
            true => self.keep_or_close(handle, file),
            false => self.tell(file.side, Call::Close(handle)),
        }
    }
}

impl Requests {
    pub(super) fn open_node(&self, request: &Request, node: INodeNo, flags: i32, reply: ReplyOpen) {
        self.with(request, move |client, caller| {
            let Some(target) = client.target_to_open(node.0) else {
                return reply.error(Errno::ENOENT);
            };
            let handle = client.new_handle();
            let mut open = Call::Open {
                handle,
                target,
                flags,
                mode: 0,
                creator: (0, 0),
            };
            if let Some(leased) = client.reopen(caller, node.0, &mut open) {
                return client.reply_leased(node.0, leased, reply);
            }
            let may_retry =
                flags & libc::O_ACCMODE != libc::O_WRONLY && !client.retries.contains(caller.tid);
            let has_content = client.nodes.get(node.0).is_some_and(|node| {
                node.cached.pages.is_some() || matches!(node.cached.listing, Listing::Known(..))
            });
            let context = Context {
                wants_content: open.only_reads() && !has_content && client.origin.is_some(),
                is_restore: client.origin.is_none(),
                ..Context::default()
            };
            let then = move |client: &mut Client, answer: Answered, reply: ReplyOpen| {
                if let Some(status) = answer.outcome.status() {
                    if may_retry
                        && client.has_grown(node.0, &status)
                        && client.ask_for_retry(caller.tid, status.number)
                    {
                        client.tell(answer.side, Call::Close(handle));
                        return reply.error(Errno::ESTALE);
                    }
                    client.refresh(node.0, &status, &answer);
                    let how = client.opened(node.0, (handle, flags), &status, answer);
                    client.update_kernel(node.0, &status, move || {
                        reply.opened(FileHandle(handle), how)
                    });
                }
            };
            client.call(caller, (open, context), &[], sequel(reply, then));
        });
    }

    /// Creates and opens a file, which without a name is a temporary one.
    pub(super) fn open_new(
        &self,
        request: &Request,
        (parent, name): (INodeNo, Option<&OsStr>),
        (flags, mode, umask): (i32, u32, u32),
        reply: ReplyCreate,
    ) {
        let (entry, creator) = (name.map(|name| Entry::new(parent, name)), creator(request));
        self.with(request, move |client, caller| {
            let place = match &entry {
                Some(entry) => client.nodes.place_of(entry),
                None => client.nodes.place(parent.0),
            };
            let Some(target) = place.map(Target::Path) else {
                return reply.error(Errno::ENOENT);
            };
            let (handle, (mode, umask)) = (client.new_handle(), client.mask(mode, umask));
            let open = Call::Open {
                handle,
                target,
                flags,
                mode,
                creator,
            };
            let then = move |client: &mut Client, answer: Answered, reply: ReplyCreate| {
                if let Some(status) = answer.outcome.status() {
                    let id = client.found(entry.as_ref(), &status, &answer);
                    client.nodes.count_lookup(id);
                    let how = client.opened(id, (handle, flags), &status, answer);
                    reply.created_with_ttls(
                        &NO_CACHE,
                        &entry_time(client, id),
                        &attributes(&status.attributes, id),
                        GENERATION,
                        FileHandle(handle),
                        how,
                    );
                }
            };
            let context = Context {
                umask,
                ..Context::default()
            };
            client.call(caller, (open, context), &[], sequel(reply, then));
        });
    }

    pub(super) fn read_file(
        &self,
        request: &Request,
        handle: FileHandle,
        (offset, size): (u64, u32),
        is_direct: bool,
        reply: ReplyData,
    ) {
        // An odd size keeps the server from taking the data for that of the page cache.
        let read = Call::Read(handle.0, offset, size | u32::from(is_direct));
        let data = move |_: &mut Client, mut answer: Answered, reply: ReplyData| {
            answer.data.truncate(size as usize);
            reply.data(&answer.data);
        };
        self.with(request, move |client, caller| {
            let id = client.files.get(&handle.0).map(|file| file.node);
            if let Some(node) = id.and_then(|id| client.nodes.get_mut(id)) {
                node.cached.has_pages |= !is_direct;
            }
            match client.take_content(handle.0, offset, size) {
                Some(bytes) => reply.data(&bytes),
                None => client.call(caller, (read, Context::default()), &[], sequel(reply, data)),
            }
        });
    }

    pub(super) fn sync(
        &self,
        request: &Request,
        handle: FileHandle,
        is_data: bool,
        reply: ReplyEmpty,
    ) {
        let make = move |_: &mut Client| Some(Call::Sync(handle.0, is_data));
        self.call((request, &[]), reply, make, move |client, _, reply| {
            client.report_writes(handle.0, reply)
        });
    }

    pub(super) fn close(&self, handle: FileHandle, reply: ReplyEmpty) {
        self.0.run(move |client| client.close(handle.0));
        reply.ok();
    }
}
