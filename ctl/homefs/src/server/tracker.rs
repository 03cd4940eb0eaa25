// SPDX-License-Identifier: GPL-2.0
//! Carries out the requests of a client that knows nodes, and tracks what it may cache.
//!
//! A node is watched before it is described, and events are collected before that. So a [`Change`] that precedes an answer
//! is older than it, and every later change follows it.

use crate::credentials;
use crate::credentials::Credentials;
use crate::credentials::ALL_CAPABILITIES;
use crate::protocol::Answer;
use crate::protocol::Attributes;
use crate::protocol::Change;
use crate::protocol::Context;
use crate::protocol::Dentry;
use crate::protocol::Handle;
use crate::protocol::NodeNumber;
use crate::protocol::Outcome;
use crate::protocol::Request;
use crate::protocol::Status;
use crate::protocol::Target;
use crate::protocol::OPEN_FOR_EXEC;
use crate::server::automount;
use crate::server::grants::Grants;
use crate::server::leases::Leases;
use crate::server::nodes::Nodes;
use crate::server::nodes::SavedNodes;
use crate::server::opens::Opens;
use crate::server::probes::Lane;
use crate::server::probes::Probe;
use crate::server::suspend::Renewed;
use crate::server::watches::Watches;
use crate::store::paths;
use crate::store::paths::Roots;
use crate::store::Done;
use crate::store::SessionId;
use crate::store::Store;
use nix::sys::stat::umask;
use nix::sys::stat::Mode;
use nix::unistd::AccessFlags;
use pmig_relay::files::Place;
use pmig_sys::file;
use pmig_sys::gone::is_gone;
use pmig_sys::gone::UnlessGone;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::RawFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;
use std::time::Instant;

/// How often idle file descriptors and watches are looked for.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(2);
/// The largest file whose content comes with its open.
const MAX_CONTENT: u64 = 128 << 10;
/// About how many files are prefetched.
const MAX_PREFETCHED: usize = 1024;

#[derive(Debug)]
pub(super) struct Tracker {
    session: SessionId,
    nodes: Nodes,
    opens: Opens,
    watches: Watches,
    pub(super) leases: Leases,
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
    pub(super) fn collect(&mut self, written: Option<NodeNumber>) {
        self.watches.collect(&mut self.opens, written);
    }

    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.watches.changes)
    }

    /// After a write-back: returns what the user has to be told of the file.
    pub(super) fn check_mapping(
        &mut self,
        store: &Store,
        handle: Handle,
    ) -> io::Result<Option<String>> {
        let Some(pid) = self.opens.find_rival(store, self.session, handle)? else {
            return Ok(None);
        };
        let path = paths::path_of(store.file(self.session, handle)?)?;
        Ok(Some(format!("{} is not shared memory with process {pid} of the home node, which has it open for writing: migrate the job home if they need that", path.display())))
    }

    /// Returns what a request may block on. The first lane is that of the file which it is about.
    pub(super) fn probes(
        &mut self,
        store: &Store,
        context: &Context,
        request: &mut Request,
    ) -> io::Result<Vec<(Lane, Probe)>> {
        let mut all = Vec::new();
        // The request reports a handle or a node that is gone.
        if let Some(Ok(file)) = request
            .handle()
            .map(|own| store.shared_file(self.session, own))
        {
            let device = file::status_of_cached(file.as_fd())?.device;
            if let Some(root) = self.nodes.remote_file(device) {
                if matches!(request, Request::Close(_)) {
                    all.push((Lane::Device(device), Probe::Flush(file.clone())));
                }
                all.push((Lane::Device(device), Probe::FileSystem(root)));
            }
        }
        for place in places_of(request) {
            let Some(inode) = self.nodes.inode(place.root) else {
                continue;
            };
            let Some(root) = self.nodes.open(place.root).unless_gone()? else {
                continue;
            };
            let is_trigger = self.nodes.is_trigger(place.root);
            let is_remote = self.nodes.is_remote(inode.0);
            // A lookup needs no order, and may end in another mount.
            if request.looked_up().is_some()
                && (is_trigger || is_remote || paths::crosses_mount(&root, &place.path))
            {
                let probe = Probe::Lookup(root.clone(), place.path.clone());
                all.push((Lane::Place(inode, place.path.clone()), probe));
            }
            if is_trigger && enters(request, &place) {
                all.push((Lane::Place(inode, Vec::new()), Probe::Trigger(root)));
            } else if is_remote {
                all.push((Lane::Device(inode.0), Probe::FileSystem(root)));
            }
        }
        let prefetched = match request {
            Request::Prefetch(directory) => Some(*directory),
            _ => None,
        };
        let walked = context.dentries.iter().map(|(.., child)| *child);
        for number in prefetched.into_iter().chain(walked) {
            let device = self.nodes.inode(number).map(|(device, _)| device);
            let is_new = |device: &u64| all.iter().all(|(lane, _)| *lane != Lane::Device(*device));
            if let Some(device) = device.filter(is_new) {
                let file = self.nodes.remote_file(device);
                all.extend(file.map(|file| (Lane::Device(device), Probe::FileSystem(file))));
            }
        }
        Ok(all)
    }

    /// Before [`Self::apply`]: returns whether a request is an open that may be leased.
    pub(super) fn cover(&mut self, context: &Context, request: &Request) -> bool {
        match request {
            Request::Open {
                target: Target::Path(place),
                flags,
                ..
            } => {
                let is_plain = request.only_reads() && flags & libc::O_DIRECTORY == 0;
                is_plain
                    && place.path.is_empty()
                    && self
                        .leases
                        .cover(&mut self.nodes, place.root, &context.dentries)
            }
            _ => false,
        }
    }

    /// Like [`Store::apply`].
    pub(super) fn apply(
        &mut self,
        (store, grants): (&mut Store, &Grants),
        id: u64,
        context: &Context,
        mut request: Request,
        data: &[u8],
    ) -> io::Result<Option<Answer>> {
        self.collect(None);
        self.can_share_entries = grants.rights.can_share_entries();
        let is_lookup = request.looked_up().is_some();
        let moved = self.moved(if is_lookup { &[] } else { &context.dentries })?;
        match &request {
            _ if !moved.is_empty() => return Ok(only(Outcome::Moved(moved))),
            Request::Forget(all) => return Ok(only(self.forget(all))),
            Request::Prefetch(directory) => {
                grants.check(&*self.nodes.open(*directory)?)?;
                return self.prefetch(store, *directory).map(only);
            }
            Request::Close(handle) => self.opens.remove(*handle),
            _ => {}
        }
        let places = places_of(&mut request);
        let mut roots = Roots::default();
        for place in &places {
            if enters(&request, place) {
                self.nodes.enter(place.root)?;
            }
            // A place without its root gives `ENOENT`.
            roots.0.extend(
                self.nodes
                    .open(place.root)
                    .unless_gone()?
                    .map(|root| (place.root, root)),
            );
        }
        let has_writer = !context.is_restore && self.has_writer(store, &request)?;
        let node = request
            .handle()
            .and_then(|handle| self.opens.node_of(handle));
        if let (Request::Read(..), Some(number)) = (&request, node) {
            self.watches.cache(number, true);
        }
        // If this fails, so does the request.
        let removed = match &request {
            Request::Remove {
                place,
                is_directory: true,
            } => roots.find(place).ok(),
            _ => None,
        };
        // The new name of a rename too: the client's kernel moves the dentry with the time that it has left.
        let mut untracked = self.track_entries(&roots, &places)?;

        // The usual one is empty.
        let usual = (context.umask != 0).then(|| umask(Mode::from_bits_truncate(context.umask)));
        let is_own_stat = matches!(request, Request::Stat(_)) && !is_lookup;
        let mut starts = roots.0.values().filter(|_| !is_own_stat);
        let done = starts
            .try_for_each(|root| grants.check(root))
            .and_then(|()| match request {
                Request::Write(handle, Some(start)) if context.is_write_back => {
                    store.write_back((self.session, handle), start, data)
                }
                Request::Open {
                    handle,
                    ref target,
                    flags,
                    ..
                } if flags & OPEN_FOR_EXEC != 0 => {
                    let program = open_program(&store.find(&roots, self.session, target)?, grants)?;
                    store.insert(self.session, handle, program)
                }
                Request::Stat(Target::Path(ref place)) if is_lookup => {
                    automount::look_up(&roots, place).map(Done::File)
                }
                _ => store.execute(&roots, (self.session, id), request.clone(), data),
            });
        usual.map(umask);
        let done = match done {
            Err(error) if error.raw_os_error() == Some(libc::EACCES) => {
                self.apply_granted((store, grants), &roots, context, &request)
            }
            done => done,
        };
        match (&done, &request) {
            (Err(_), _) => {}
            (Ok(_), Request::Remove { .. }) => {
                untracked = places.iter().filter_map(entry).collect();
                // inotify does not report its new link count.
                let number = removed.and_then(|directory| self.nodes.keep_removed(directory));
                self.watches.changes.extend(number.map(Change::Attributes));
            }
            (Ok(_), _) => untracked.clear(),
        }
        for (directory, name) in untracked {
            self.watches.untrack_entry(directory, name);
        }
        let done = match done {
            Err(error) if is_lookup && is_gone(&error) => {
                let moved = self.moved(&context.dentries)?;
                return if moved.is_empty() {
                    Err(error)
                } else {
                    Ok(only(Outcome::Moved(moved)))
                };
            }
            done => done?,
        };
        self.collect(node.filter(|_| matches!(request, Request::Write(..))));
        if !request.only_reads() {
            self.describe_directories(&roots, &places);
        }
        Ok(match (done, request) {
            (Done::Waiting, _) => None,
            (Done::File(file), Request::Open { handle, flags, .. }) => {
                let opened = self.opened(store, &file, (handle, flags), places.first(), has_writer);
                let answer = opened.and_then(|status| {
                    // The base of a merge follows only reads.
                    let bytes = match store.has_base(self.session, &file)? {
                        true => Vec::new(),
                        false => content(&file, &status, context)?,
                    };
                    Ok((Outcome::Node(status), bytes))
                });
                if answer.is_err() {
                    self.opens.remove(handle);
                    store.apply(&roots, (self.session, id), Request::Close(handle), &[]);
                }
                Some(answer?)
            }
            (Done::File(file), _) => only(Outcome::Node(self.describe(
                store,
                &file,
                places.first(),
            )?)),
            (Done::Answer((Outcome::Written(count), _)), _) => {
                let is_exclusive = node.is_some_and(|number| {
                    self.watches.cache(number, true)
                        && self.opens.is_exclusive(store, self.session, number)
                });
                only(Outcome::Stored(count, is_exclusive))
            }
            (Done::Answer(answer), _) => Some(answer),
        })
    }

    /// Carries out a request that the user may not make, if a restore needs it.
    fn apply_granted(
        &self,
        (store, grants): (&mut Store, &Grants),
        roots: &Roots,
        context: &Context,
        request: &Request,
    ) -> io::Result<Done> {
        let denied = || io::Error::from_raw_os_error(libc::EACCES);
        let root = |place: &Place| roots.0.get(&place.root).ok_or_else(denied);
        match request {
            Request::Stat(Target::Path(place)) => {
                let found = grants.find(root(place)?, &place.path)?;
                found.map(Done::File).ok_or_else(denied)
            }
            Request::Open {
                handle,
                target: Target::Path(place),
                flags,
                ..
            } if context.is_restore && place.path.is_empty() => {
                let file = root(place)?;
                let opened = grants.open(file, *flags, store.is_open(file, *flags)?)?;
                store.insert(self.session, *handle, opened)
            }
            _ => Err(denied()),
        }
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
    fn track_entries<'a>(
        &mut self,
        roots: &Roots,
        places: &'a [Place],
    ) -> io::Result<Vec<(NodeNumber, &'a [u8])>> {
        let mut new = Vec::new();
        for (directory, name) in places.iter().filter_map(entry) {
            if let Some(file) = roots.0.get(&directory) {
                self.watches
                    .watch(directory, file, &paths::stat(file)?, false);
                new.extend(
                    self.watches
                        .track_entry(directory, name)
                        .then_some((directory, name)),
                );
            }
        }
        Ok(new)
    }

    /// Before an open: returns whether another process has the file open for writing.
    fn has_writer(&mut self, store: &Store, request: &Request) -> io::Result<bool> {
        let Request::Open { target, flags, .. } = request else {
            return Ok(false);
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
            Some(number) => {
                self.opens
                    .has_writer(store, number, &*self.nodes.open(number)?, *flags)
            }
            None => Ok(false),
        }
    }

    /// Saves the client from asking for the directories whose entries it has changed.
    fn describe_directories(&mut self, roots: &Roots, places: &[Place]) {
        for (directory, _) in places.iter().filter_map(entry) {
            let own = roots
                .0
                .get(&directory)
                .and_then(|file| paths::stat(file).ok());
            if let Some(own) = own.filter(|_| self.watches.cache(directory, false)) {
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
        // A client checks one entry for each node, and does not know which symlinks its kernel has followed.
        let has_one_entry = attributes.is_directory()
            || (attributes.links == 1 && attributes.mode & libc::S_IFMT != libc::S_IFLNK);
        let entry = place
            .and_then(entry)
            .filter(|_| has_one_entry && self.can_share_entries);
        Ok(Status {
            number: Some(number),
            attributes,
            // As in Sprite, a file that both hosts have open is not cached while one of them writes.
            is_watched: is_watched && (is_exclusive || !is_open),
            is_entry_watched: entry
                .is_some_and(|(directory, name)| self.watches.tracks_entry(directory, name)),
            is_exclusive,
            has_writer: false,
        })
    }

    fn opened(
        &mut self,
        store: &Store,
        file: &File,
        (handle, flags): (Handle, i32),
        place: Option<&Place>,
        has_writer: bool,
    ) -> io::Result<Status> {
        let own = paths::stat(file)?;
        let number = self.nodes.refer(file, &own)?;
        if own.is_directory() {
            return self.describe_node(store, (number, &own), file, place);
        }
        let is_writable = flags & libc::O_ACCMODE != libc::O_RDONLY;
        self.opens.add(
            (number, self.nodes.open(number)?),
            (handle, is_writable),
            has_writer,
        );
        let status = self.describe_node(store, (number, &own), file, place);
        Ok(Status {
            has_writer,
            ..status?
        })
    }

    fn prefetch(&mut self, store: &Store, number: NodeNumber) -> io::Result<Outcome> {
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
            // A directory may be a mount point, whose file system can hang.
            for (.., path) in entries
                .into_iter()
                .filter(|(_, _, kind, _)| *kind == libc::DT_REG)
            {
                self.watches.track_entry(number, &path);
                let place = Place { root: number, path };
                let file = paths::resolve(&directory, &place.path);
                if let Ok(status) = file.and_then(|file| self.describe(store, &file, Some(&place)))
                {
                    all.push((place.path, status));
                }
            }
        }
        Ok(Outcome::Prefetched(all))
    }
}

/// Opens a file for `execve`. The caller need not be allowed to read it, but the job must: its host gets the content.
fn open_program(file: &File, grants: &Grants) -> io::Result<File> {
    paths::check_access(file, AccessFlags::X_OK)?;
    let open = || paths::reopen(file, libc::O_RDONLY);
    open().or_else(|_| {
        let widest = grants.rights.bound(Credentials {
            capabilities: ALL_CAPABILITIES,
            ..grants.rights.usual()
        });
        credentials::with(Some(&widest), open)?
    })
}

/// Returns the content of a file that has just been opened, if the client should get it.
fn content(file: &File, status: &Status, context: &Context) -> io::Result<Vec<u8>> {
    let size = status.attributes.size;
    if !context.wants_content || !status.is_exclusive || size > MAX_CONTENT {
        return Ok(Vec::new());
    }
    let mut bytes = vec![0; size as usize];
    let count = file.read_at(&mut bytes, 0)?;
    bytes.truncate(if count == bytes.len() { count } else { 0 });
    Ok(bytes)
}
