// SPDX-License-Identifier: GPL-2.0
//! Carries out the requests of a client that knows nodes, and tracks what it may cache.
//!
//! A node is watched before it is described, and events are collected before that. So a [`Change`] that precedes an answer
//! is older than it, and every later change follows it.

use crate::paths;
use crate::paths::Roots;
use crate::protocol::Answer;
use crate::protocol::Attributes;
use crate::protocol::Change;
use crate::protocol::Context;
use crate::protocol::Dentry;
use crate::protocol::Handle;
use crate::protocol::New;
use crate::protocol::NodeNumber;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::SessionId;
use crate::protocol::Status;
use crate::protocol::Target;
use crate::protocol::OPEN_FOR_EXEC;
use crate::server::grants::Grants;
use crate::server::lanes::Call;
use crate::server::lanes::Lane;
use crate::server::lanes::Step;
use crate::server::leases::Leases;
use crate::server::nodes::Nodes;
use crate::server::nodes::Remote;
use crate::server::nodes::SavedNodes;
use crate::server::opens::Opens;
use crate::server::opens::Writers;
use crate::server::operation::Effect;
use crate::server::operation::Executed;
use crate::server::operation::Operation;
use crate::server::watches::Own;
use crate::server::watches::Watches;
use crate::store::Done;
use crate::store::Store;
use crate::trail::Renewed;
use nix::errno::Errno;
use pmig_relay::files::Place;
use pmig_sys::file;
use pmig_sys::gone::is_gone;
use pmig_sys::gone::UnlessGone;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::fd::AsFd;
use std::os::fd::RawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

/// How often idle file descriptors and watches are looked for.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(2);
/// The largest file whose content comes with its open.
const MAX_CONTENT: u64 = 128 << 10;
/// The same for a directory, which may be opened only to be synced or searched.
const MAX_LISTED: u64 = 16 << 10;
/// About how many files are prefetched.
const MAX_PREFETCHED: usize = 1024;

#[derive(Debug)]
pub(super) struct Tracker {
    session: SessionId,
    pub(super) nodes: Nodes,
    pub(super) opens: Opens,
    watches: Watches,
    pub(super) leases: Leases,
    /// What the user has to be told of a mapped file.
    pub(super) warning: Option<String>,
    expired_at: Instant,
    /// See [`super::rights::Rights::can_share_entries`].
    can_share_entries: bool,
}

/// Returns the directory and the name of a place that is an entry of a node.
fn entry(place: &Place) -> Option<(NodeNumber, &[u8])> {
    (!place.path.is_empty() && !place.path.contains(&b'/')).then_some((place.root, &place.path))
}

/// Returns whether a request uses the root of its `place` as a directory, which triggers an automount.
fn enters(request: &Request, place: &Place) -> bool {
    !place.path.is_empty() || matches!(request, Request::Open { .. } | Request::StatFs(_))
}

fn places_of(request: &mut Request) -> Vec<Place> {
    let all = request.places().into_iter();
    all.map(|place| place.clone()).collect()
}

fn only(outcome: Outcome) -> Option<Answer> {
    Some((outcome, Vec::new()))
}

impl Tracker {
    /// Also returns why nothing can be watched, and so nothing cached.
    pub(super) fn new(session: SessionId, roots: &Roots) -> io::Result<(Self, Option<io::Error>)> {
        let (watches, trouble) = match Watches::new() {
            Ok(watches) => (watches, None),
            Err(error) => (Watches::default(), Some(error)),
        };
        let tracker = Self {
            session,
            nodes: Nodes::new(roots)?,
            opens: Opens::default(),
            watches,
            leases: Leases::default(),
            warning: None,
            expired_at: Instant::now(),
            can_share_entries: false,
        };
        Ok((tracker, trouble))
    }

    pub(super) fn save(&mut self, root: &File, grants: &Grants) -> io::Result<SavedNodes> {
        self.leases.wait_out();
        self.nodes.save(root, grants)
    }

    /// Takes over the nodes and the open files of a suspended server. Those files may have changed since.
    pub(super) fn resume(
        &mut self,
        root: &File,
        renewed: &Renewed,
        nodes: SavedNodes,
        store: &Store,
    ) -> io::Result<()> {
        self.nodes.resume(root, renewed, nodes)?;
        for (handle, file) in store.files_of(self.session) {
            let flags = nix::fcntl::fcntl(file, nix::fcntl::FcntlArg::F_GETFL)?;
            if let Some(number) = self
                .opened(store, file, (handle, flags), None, false)?
                .number
            {
                self.forget(&[(number, 1)]);
                self.watches.changes.push(Change::Data(number));
            }
        }
        Ok(())
    }

    /// Returns what is readable when [`Self::collect`] is due.
    pub(super) fn fd(&self) -> Option<RawFd> {
        self.watches.fd()
    }

    /// Returns when [`Self::expire`] is due.
    pub(super) fn timeout(&self) -> Option<Duration> {
        let is_idle = self.watches.is_empty() && !self.nodes.holds_files() && self.leases.is_idle();
        (!is_idle).then(|| EXPIRY_INTERVAL.saturating_sub(self.expired_at.elapsed()))
    }

    pub(super) fn expire(&mut self) {
        if self.expired_at.elapsed() >= EXPIRY_INTERVAL {
            self.expired_at = Instant::now();
            self.nodes.close_idle();
            self.watches.expire(&self.opens);
            self.leases.expire();
        }
    }

    /// See [`Watches::collect`].
    pub(super) fn collect(&mut self, own: Option<Own>) {
        self.watches.collect(&mut self.opens, own);
    }

    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.watches.changes)
    }

    /// Returns whether the client may have delayed a write to a remote file: an append through its page cache.
    pub(super) fn may_be_delayed(&self, request: &Request) -> bool {
        matches!(request, Request::Write(handle, None) if self.opens.is_read_write(*handle))
    }

    /// Returns what the places of a request may block on. The request itself finds a node that is gone or does not open.
    pub(super) fn route(&mut self, call: &mut Call) -> Option<(Lane, Step)> {
        let mut route = None;
        for place in places_of(&mut call.request) {
            let Some(inode) = self.nodes.inode(place.root) else {
                continue;
            };
            let is_trigger = self.nodes.is_trigger(place.root);
            if is_trigger && enters(&call.request, &place) && !call.mounted.contains(&place.root) {
                return Some((Lane::Place(inode, Vec::new()), Step::Mount(place.root)));
            }
            let is_remote = self.nodes.is_remote(place.root);
            // What only reads needs no order, and may wait for another mount or for the automounter of an indirect map.
            let may_leave = !place.path.is_empty() && call.request.only_reads();
            let mut crosses = || {
                let root = self.nodes.open(place.root);
                root.is_ok_and(|root| paths::crosses_mount(&root, &place.path))
            };
            if may_leave && (is_trigger || call.crosses_mount || !is_remote && crosses()) {
                route = Some((Lane::Place(inode, place.path), Step::Run(None)));
            } else if is_remote {
                let own = place.path.is_empty().then_some(inode);
                route = Some((Lane::Device(inode.0), Step::Run(own)));
            }
        }
        route
    }

    /// Before [`Self::apply`]: returns whether a request is an open that may be leased.
    pub(super) fn cover(&mut self, context: &Context, request: &Request) -> bool {
        match request {
            Request::Open {
                target: Target::Path(place),
                flags,
                ..
            } => {
                // A program that stayed open after its end could not be overwritten.
                let is_plain = request.only_reads() && flags & OPEN_FOR_EXEC == 0;
                // Most directories are opened once, and their changes should not wait for that.
                let is_first_listing = flags & libc::O_DIRECTORY != 0 && context.wants_content;
                is_plain
                    && !is_first_listing
                    && place.path.is_empty()
                    && self
                        .leases
                        .cover(&mut self.nodes, place.root, &context.dentries)
            }
            _ => false,
        }
    }

    /// Like [`Store::apply`], for a request that needs no worker.
    pub(super) fn apply(
        &mut self,
        (store, grants): (&mut Store, &Grants),
        id: u64,
        context: Context,
        request: Request,
        data: &[u8],
    ) -> io::Result<Option<Answer>> {
        let operation = match self.begin(store, grants, id, context, request)? {
            ControlFlow::Break(outcome) => return Ok(only(outcome)),
            ControlFlow::Continue(operation) => operation,
        };
        // If this fails, so does the request.
        let removed = match &operation.request {
            Request::Remove {
                place,
                is_directory: true,
            } => (operation.roots.0.get(&place.root))
                .and_then(|root| paths::resolve_within(root, &place.path).ok()),
            _ => None,
        };
        let executed = operation.run(store, grants, data);
        // Not after a worker: another request may have come to rely on the entry.
        match (&executed.effect, &operation.request) {
            (Err(_), _) => {
                for (directory, name) in &operation.new_entries {
                    self.watches.untrack_entry(*directory, name);
                }
            }
            (Ok(_), Request::Remove { place, .. }) => {
                if let Some((directory, name)) = entry(place) {
                    self.watches.untrack_entry(directory, name);
                }
                // inotify does not report its new link count.
                let number = removed.and_then(|directory| self.nodes.keep_removed(directory));
                self.watches.changes.extend(number.map(Change::Attributes));
            }
            (Ok(_), _) => {}
        }
        self.finish(store, &operation, executed)
    }

    /// Does what precedes the system calls of a request, without a call to a remote file. It breaks if there are none.
    pub(super) fn begin(
        &mut self,
        store: &Store,
        grants: &Grants,
        id: u64,
        context: Context,
        mut request: Request,
    ) -> io::Result<ControlFlow<Outcome, Operation>> {
        self.collect(None);
        self.can_share_entries = grants.rights.can_share_entries();
        let is_lookup = request.looked_up().is_some();
        let moved = self.moved(if is_lookup { &[] } else { &context.dentries })?;
        let mut closed = None;
        match &request {
            _ if !moved.is_empty() => return Ok(ControlFlow::Break(Outcome::Moved(moved))),
            Request::Forget(all) => return Ok(ControlFlow::Break(self.forget(all))),
            Request::Prefetch(directory) => {
                grants.check(&*self.nodes.open(*directory)?)?;
                return self.prefetch(store, *directory).map(ControlFlow::Break);
            }
            // The kernel would first look up the new name.
            Request::Create(place, New::Link(Target::Open(handle)), _)
                if self.nodes.is_remote(place.root)
                    && store.remote_inode(self.session, *handle).is_none() =>
            {
                return Err(Errno::EXDEV.into())
            }
            Request::Close(handle) => {
                closed = self.opens.sole_writer(*handle);
                self.opens.remove(*handle);
            }
            _ => {}
        }
        let places = places_of(&mut request);
        let mut roots = Roots::default();
        for place in &places {
            // A place without its root gives `ENOENT`.
            let root = self.nodes.open(place.root).unless_gone()?;
            roots.0.extend(root.map(|root| (place.root, root)));
        }
        let opened = match context.is_restore {
            true => None,
            false => self.writers(&request)?,
        };
        let node = self.node_of(&request);
        if let (Request::Read(..), Some(number)) = (&request, node) {
            self.watches.cache(number, true);
        }
        Ok(ControlFlow::Continue(Operation {
            session: self.session,
            id,
            // The new name of a rename too: the client's kernel moves the dentry with the time that it has left.
            new_entries: self.track_entries(&roots, &places)?,
            is_search_due: context.is_write_back
                && node.is_some_and(|own| self.opens.is_search_due(own)),
            context,
            request,
            places,
            roots,
            opened,
            closed,
        }))
    }

    /// Does what follows the system calls of a request, and returns its answer.
    pub(super) fn finish(
        &mut self,
        store: &mut Store,
        operation: &Operation,
        executed: Executed,
    ) -> io::Result<Option<Answer>> {
        let (request, place) = (&operation.request, operation.places.first());
        let node = self.node_of(request);
        if let Some((number, warning)) = node.zip(executed.search) {
            self.opens.note_search(number);
            self.warning = warning;
        }
        let (effect, has_writer) = match executed.effect {
            Err(error) if request.looked_up().is_some() && is_gone(&error) => {
                let moved = self.moved(&operation.context.dentries)?;
                return match moved.is_empty() {
                    true => Err(error),
                    false => Ok(only(Outcome::Moved(moved))),
                };
            }
            effect => effect?,
        };
        let written = node.filter(|_| matches!(request, Request::Write(..)));
        self.collect(written.map(Own::Write).or(operation.closed.map(Own::Close)));
        if !request.only_reads() {
            self.describe_directories(&operation.roots, &operation.places);
        }
        let opened = match *request {
            Request::Open { handle, flags, .. } => Some((handle, flags)),
            _ => None,
        };
        let described = match (effect, opened) {
            (Effect::Done(Done::Waiting), _) => return Ok(None),
            (Effect::Done(Done::Answer((Outcome::Written(count), _))), _) => {
                let is_exclusive = node.is_some_and(|number| {
                    self.watches.cache(number, true)
                        && self.opens.is_exclusive(store, self.session, number)
                });
                return Ok(only(Outcome::Stored(count, is_exclusive)));
            }
            (Effect::Done(Done::Answer(answer)), _) => return Ok(Some(answer)),
            (Effect::Done(Done::File(file)), Some(opened)) => {
                let status = self.opened(store, &file, opened, place, has_writer);
                // The base of a merge follows only reads.
                status.and_then(|status| match store.has_base(self.session, &file)? {
                    true => Ok((status, Vec::new())),
                    false => Ok((status, content(&file, &status, &operation.context)?)),
                })
            }
            (Effect::Done(Done::File(file)), None) => {
                let status = self.describe(store, &file, place);
                status.map(|status| (status, Vec::new()))
            }
            (Effect::Remote(remote), _) => {
                let status = self.describe_remote(remote, opened, place, has_writer);
                status.map(|status| (status, Vec::new()))
            }
        };
        if let (Err(_), Some((handle, _))) = (&described, opened) {
            self.opens.remove(handle);
            operation.undo_open(store);
        }
        described.map(|(status, bytes)| Some((Outcome::Node(status), bytes)))
    }

    /// Returns the node of the open file that a request is about.
    fn node_of(&self, request: &Request) -> Option<NodeNumber> {
        self.opens.node_of(request.handle()?)
    }

    /// Returns the nodes that their entries no longer lead to, for the caller. `EACCES` counts: only the repeated walk shows
    /// whether the call passes that directory, and a cached entry must not get it past one that has just been closed to it.
    fn moved(&mut self, dentries: &[Dentry]) -> io::Result<Vec<NodeNumber>> {
        let mut all = Vec::new();
        for (parent, name, child) in dentries {
            if self
                .nodes
                .leads_to(*parent, name, *child)
                .unless_unreadable()?
                != Some(true)
            {
                all.push(*child);
            }
        }
        Ok(all)
    }

    fn forget(&mut self, all: &[(NodeNumber, u64)]) -> Outcome {
        for (number, references) in all {
            if self.nodes.forget(*number, *references) {
                self.watches.remove(*number);
            }
        }
        Outcome::Done
    }

    /// Watches the entries among `places`. Returns those that were not watched before.
    fn track_entries(
        &mut self,
        roots: &Roots,
        places: &[Place],
    ) -> io::Result<Vec<(NodeNumber, Vec<u8>)>> {
        let mut new = Vec::new();
        for (directory, name) in places.iter().filter_map(entry) {
            let file = roots.0.get(&directory);
            if let Some(file) = file.filter(|_| !self.nodes.is_remote(directory)) {
                self.watches
                    .watch(directory, file, &paths::stat(file)?, false);
                if self.watches.track_entry(directory, name) {
                    new.push((directory, name.to_vec()));
                }
            }
        }
        Ok(new)
    }

    /// Returns [`Operation::opened`].
    fn writers(&mut self, request: &Request) -> io::Result<Option<(Arc<File>, Writers)>> {
        let Request::Open { target, flags, .. } = request else {
            return Ok(None);
        };
        let number = match target {
            Target::Path(place) => place.path.is_empty().then_some(place.root),
            // The fill-in keeps no reference to the nodes of its open files.
            Target::Open(handle) => self
                .opens
                .node_of(*handle)
                .filter(|number| self.nodes.contains(*number)),
        };
        match number.filter(|_| flags & libc::O_DIRECTORY == 0) {
            Some(number) => Ok(Some((self.nodes.open(number)?, self.opens.writers(number)))),
            None => Ok(None),
        }
    }

    /// Saves the client from asking for the directories whose entries it has changed.
    fn describe_directories(&mut self, roots: &Roots, places: &[Place]) {
        for (directory, _) in places.iter().filter_map(entry) {
            let file = roots.0.get(&directory);
            let watched = file.filter(|_| self.watches.cache(directory, false));
            if let Some(own) = watched.and_then(|file| paths::stat(file).ok()) {
                self.watches.changes.push(Change::Directory(directory, own));
            }
        }
    }

    /// Returns the status of a file that was reached by `place`.
    fn describe(
        &mut self,
        store: &Store,
        file: &File,
        place: Option<&Place>,
    ) -> io::Result<Status> {
        let first = paths::stat(file)?;
        let number = self.nodes.refer(file, &first)?;
        self.describe_node(store, (number, &first), file, place)
    }

    /// Like [`Self::describe`], once the reference is counted.
    fn describe_node(
        &mut self,
        store: &Store,
        (number, first): (NodeNumber, &Attributes),
        file: &File,
        place: Option<&Place>,
    ) -> io::Result<Status> {
        let is_open = self.opens.is_open(number);
        let is_watched =
            self.watches.watch(number, file, first, is_open) && self.watches.cache(number, is_open);
        let attributes = paths::stat(file)?;
        let is_exclusive = is_watched && self.opens.is_exclusive(store, self.session, number);
        Ok(Status {
            number: Some(number),
            attributes,
            // As in Sprite, a file that both hosts have open is not cached while one of them writes.
            is_watched: is_watched && (is_exclusive || !is_open),
            is_entry_watched: self.is_entry_watched(place, &attributes),
            is_exclusive,
            has_writer: false,
        })
    }

    /// Returns the status of a file whose changes have no events. `opened` has the handle and the flags of an open.
    fn describe_remote(
        &mut self,
        remote: Remote,
        opened: Option<(Handle, i32)>,
        place: Option<&Place>,
        has_writer: bool,
    ) -> io::Result<Status> {
        let attributes = remote.attributes;
        let number = self.nodes.refer_remote(remote)?;
        if let Some(opened) = opened.filter(|_| !attributes.is_directory()) {
            self.opens
                .add((number, self.nodes.open(number)?), opened, has_writer);
        }
        Ok(Status {
            number: Some(number),
            attributes,
            is_entry_watched: self.is_entry_watched(place, &attributes),
            has_writer,
            ..Status::default()
        })
    }

    fn is_entry_watched(&self, place: Option<&Place>, own: &Attributes) -> bool {
        // A client checks one entry for each node, and does not know which symlinks its kernel has followed.
        let has_one_entry =
            own.is_directory() || (own.links == 1 && own.mode & libc::S_IFMT != libc::S_IFLNK);
        let entry = place.and_then(entry);
        let entry = entry.filter(|_| has_one_entry && self.can_share_entries);
        entry.is_some_and(|(directory, name)| self.watches.tracks_entry(directory, name))
    }

    fn opened(
        &mut self,
        store: &Store,
        file: &File,
        opened: (Handle, i32),
        place: Option<&Place>,
        has_writer: bool,
    ) -> io::Result<Status> {
        let own = paths::stat(file)?;
        let number = self.nodes.refer(file, &own)?;
        if own.is_directory() {
            return self.describe_node(store, (number, &own), file, place);
        }
        self.opens
            .add((number, self.nodes.open(number)?), opened, has_writer);
        let status = self.describe_node(store, (number, &own), file, place);
        Ok(Status {
            has_writer,
            ..status?
        })
    }

    fn prefetch(&mut self, store: &Store, number: NodeNumber) -> io::Result<Outcome> {
        if self.nodes.is_remote(number) {
            return Ok(Outcome::Prefetched(Vec::new()));
        }
        let directory = paths::reopen(&*self.nodes.open(number)?, libc::O_DIRECTORY)?;
        let (mut all, mut offset) = (Vec::new(), 0);
        let is_watched = self
            .watches
            .watch(number, &directory, &paths::stat(&directory)?, false);
        while is_watched && all.len() < MAX_PREFETCHED {
            // What is missing is looked up when it is needed.
            let entries = file::entries(directory.as_fd(), offset).unwrap_or_default();
            let Some((_, next, ..)) = entries.last() else {
                break;
            };
            offset = *next as i64;
            for (.., path) in entries
                .into_iter()
                .filter(|(_, _, kind, _)| *kind == libc::DT_REG)
            {
                self.watches.track_entry(number, &path);
                let place = Place { root: number, path };
                // Another mount may hang.
                let file = paths::resolve_within(&directory, &place.path);
                if let Ok(status) = file.and_then(|file| self.describe(store, &file, Some(&place)))
                {
                    all.push((place.path, status));
                }
            }
        }
        Ok(Outcome::Prefetched(all))
    }
}

/// Returns the content of a file that has just been opened, if the client should get it.
fn content(file: &File, status: &Status, context: &Context) -> io::Result<Vec<u8>> {
    let size = status.attributes.size;
    if status.attributes.is_directory() {
        let is_wanted = context.wants_content && status.is_watched && size <= MAX_LISTED;
        return Ok(is_wanted
            .then(|| listing(file))
            .flatten()
            .unwrap_or_default());
    }
    if !context.wants_content || !status.is_exclusive || size > MAX_CONTENT {
        return Ok(Vec::new());
    }
    let mut bytes = vec![0; size as usize];
    let count = file.read_at(&mut bytes, 0)?;
    bytes.truncate(if count == bytes.len() { count } else { 0 });
    Ok(bytes)
}

/// Returns the entries of a directory, if one read has them all. The client meets an error again when it lists it.
fn listing(directory: &File) -> Option<Vec<u8>> {
    let entries = file::entries(directory.as_fd(), 0).ok()?;
    let rest = file::entries(directory.as_fd(), entries.last()?.1 as i64).ok()?;
    postcard::to_vec(&rest.is_empty().then_some(entries)?).ok()
}
