// SPDX-License-Identifier: GPL-2.0
//! The fill-in: a second, read-only FUSE file system with what this host lacks in /usr and /etc. It is the lower layer of
//! their overlayfs.
//!
//! overlayfs answers `ESTALE` for good once a dentry of a layer has become invalid, and never revalidates a negative one. So
//! nodes are paths, entries never expire, and a directory is listed once. It also looks up each directory of the upper
//! layer here, which is answered without the server. So nothing that this host has waits for the home node.
//!
//! A visitor sees changes to this host's /usr and /etc within a minute, unless it has the file open or mapped.

use crate::client::callers::Caller;
use crate::client::callers::Subject;
use crate::client::calls::data;
use crate::client::calls::sequel;
use crate::client::calls::FOREVER;
use crate::client::calls::GENERATION;
use crate::client::notifier::Stale;
use crate::client::permissions::acl_of;
use crate::client::permissions::ACCESS_ACL;
use crate::client::replies::attributes;
use crate::client::replies::errno;
use crate::client::replies::file_type;
use crate::client::replies::placeholder;
use crate::client::replies::reply_xattr;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::client::state::FillIn;
use crate::client::state::Listing;
use crate::client::state::Node;
use crate::client::state::Notifier;
use crate::client::state::Sender;
use crate::client::state::Sequel;
use crate::credentials;
use crate::paths;
use crate::protocol::Attributes;
use crate::protocol::Context;
use crate::protocol::Outcome;
use crate::protocol::Request as Call;
use crate::protocol::Target;
use crate::protocol::OPEN_FOR_EXEC;
use fuser::Config;
use fuser::Errno;
use fuser::FileAttr;
use fuser::FileHandle;
use fuser::Filesystem;
use fuser::FopenFlags;
use fuser::INodeNo;
use fuser::InitFlags;
use fuser::KernelConfig;
use fuser::LockOwner;
use fuser::OpenFlags;
use fuser::ReplyAttr;
use fuser::ReplyData;
use fuser::ReplyDirectory;
use fuser::ReplyEmpty;
use fuser::ReplyEntry;
use fuser::ReplyOpen;
use fuser::ReplyXattr;
use fuser::Request;
use fuser::Session;
use fuser::SessionACL;
use pmig_relay::files::Place;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::thread;

/// Listed after the thaw, so that searching `PATH` and starting a program need no home node.
const LISTED_AHEAD: [&str; 8] = [
    "etc",
    "usr/bin",
    "usr/games",
    "usr/lib/locale",
    "usr/local/bin",
    "usr/local/sbin",
    "usr/sbin",
    "usr/share/locale",
];

/// The file types that it shows. A device could be taken for a whiteout.
const KINDS: [u8; 4] = [libc::DT_DIR, libc::DT_LNK, libc::DT_REG, libc::DT_UNKNOWN];

/// What is done with a listing, or with the error number instead.
type WithListing = Box<dyn FnOnce(&mut Client, Result<Arc<Listing>, i32>) + Send>;

fn place(path: &[u8]) -> Place {
    Place {
        root: 0,
        path: path.to_vec(),
    }
}

impl Node {
    /// Like any served file it is not setuid, although the mount of the overlayfs may allow that.
    fn shown(&self, id: INodeNo) -> FileAttr {
        let mut own = attributes(&self.attributes, id.0);
        own.perm &= !((libc::S_ISUID | libc::S_ISGID) as u16);
        own
    }
}

impl FillIn {
    /// Starts the thread that reads `device`.
    pub(super) fn start(device: OwnedFd, client: &Sender) -> io::Result<Self> {
        let requests = Requests(client.clone());
        let session = Session::from_fd(requests, device, SessionACL::All, Config::default())?;
        let mut new = Self {
            notifier: Notifier::start(session.notifier(), client)?,
            nodes: Vec::new(),
            by_path: HashMap::new(),
            listings: HashMap::new(),
            unreadable: HashSet::new(),
        };
        new.add(Vec::new(), placeholder());
        thread::Builder::new().spawn(move || session.run())?;
        Ok(new)
    }

    fn node(&mut self, id: INodeNo) -> Option<&mut Node> {
        self.nodes
            .get_mut(usize::try_from(id.0).ok()?.checked_sub(1)?)
    }

    fn add(&mut self, path: Vec<u8>, attributes: Attributes) -> INodeNo {
        INodeNo(*self.by_path.entry(path.clone()).or_insert_with(|| {
            self.nodes.push(Node {
                path,
                attributes,
                handles: Vec::new(),
            });
            self.nodes.len() as u64
        }))
    }

    fn reply(&mut self, id: INodeNo, reply: ReplyEntry) {
        if let Some(node) = self.node(id) {
            let own = node.shown(id);
            reply.entry_with_ttls(&FOREVER, &FOREVER, &own, GENERATION);
        }
    }

    /// Returns the listing of a directory, if that needs no request.
    fn listing(&self, path: &[u8]) -> Option<Arc<Listing>> {
        let slash = path.iter().rposition(|byte| *byte == b'/');
        let is_missing = slash.is_some_and(|slash| {
            let parent = self
                .listing(&path[..slash])
                .filter(|_| !self.unreadable.contains(&path[..slash]));
            parent.is_some_and(|parent| !parent.names.contains(&path[slash + 1..]))
        });
        match is_missing {
            true => Some(Arc::default()),
            false => self.listings.get(path).cloned(),
        }
    }
}

impl Client {
    fn filled(&mut self, id: INodeNo) -> Option<&mut Node> {
        self.fill_in.as_mut()?.node(id)
    }

    /// Sends a request for the task `tid`. The IDs of this FUSE connection could be those of the other one.
    fn call_for(&mut self, tid: u32, request: Call, sequel: Sequel) {
        // Names and attributes are cached for all tasks. overlayfs asks in root's name.
        let subject = match request {
            Call::Open { .. } => Subject::Task,
            _ => Subject::Job,
        };
        let caller = Caller {
            tid,
            subject,
            ..self.own_caller()
        };
        let context = Context {
            is_restore: self.origin.is_none() && matches!(request, Call::Open { .. }),
            ..Context::default()
        };
        self.call(caller, (request, context), &[], sequel);
    }

    /// Not before the commit, since a listing is kept for good.
    pub(super) fn list_ahead(&mut self) {
        if self.interceptor.is_none() || self.origin.is_none() {
            return;
        }
        for path in LISTED_AHEAD {
            // After an error it is listed when it is needed.
            self.list(0, path.as_bytes().to_vec(), Box::new(|_, _| {}));
        }
    }

    fn list(&mut self, tid: u32, path: Vec<u8>, then: WithListing) {
        match self.fill_in.as_ref().and_then(|own| own.listing(&path)) {
            Some(known) => then(self, Ok(known)),
            None => self.list_from(tid, (path, 0), Listing::default(), then),
        }
    }

    fn list_from(
        &mut self,
        tid: u32,
        (path, offset): (Vec<u8>, u64),
        mut all: Listing,
        then: WithListing,
    ) {
        let request = Call::Names(place(&path), offset);
        let sequel = move |client: &mut Self, answer: Answered| {
            match answer.outcome {
                Outcome::Entries(some) => {
                    let next = some.last().map(|(_, next, ..)| *next);
                    let some = some.into_iter().filter(|one| KINDS.contains(&one.2));
                    for (inode, _, kind, name) in some {
                        if all.names.insert(name.clone()) {
                            all.entries.push((name, inode, kind));
                        }
                    }
                    if let Some(next) = next.filter(|_| !answer.data.is_empty()) {
                        return client.list_from(tid, (path, next), all, then);
                    }
                }
                // The user has no such directory at home.
                Outcome::Failed(libc::ENOENT | libc::ENOTDIR | libc::ELOOP) => {}
                Outcome::Failed(libc::EACCES) => {
                    if let Some(own) = &mut client.fill_in {
                        own.unreadable.insert(path.clone());
                    }
                }
                Outcome::Failed(number) => return then(client, Err(number)),
                _ => return then(client, Err(libc::EIO)),
            }
            let all = Arc::new(all);
            if let Some(own) = &mut client.fill_in {
                own.listings.insert(path, all.clone());
            }
            then(client, Ok(all));
        };
        self.call_for(tid, request, Box::new(sequel));
    }

    fn has_own_directory(&self, path: &[u8]) -> io::Result<bool> {
        let find = || paths::stat(&self.local_roots.find(&place(path))?);
        // overlayfs has just found it there, or not, with root's rights.
        match credentials::as_root(find) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => Ok(found?.is_directory()),
        }
    }

    fn look_up_filled(&mut self, tid: u32, parent: INodeNo, name: Vec<u8>, reply: ReplyEntry) {
        let Some(directory) = self.filled(parent).map(|node| node.path.clone()) else {
            return reply.error(Errno::ENOENT);
        };
        let path = match directory.is_empty() {
            true => name.clone(),
            false => [&directory, &b"/"[..], &name].concat(),
        };
        let found = |client: &mut Self, path, own, reply| {
            if let Some(fill_in) = &mut client.fill_in {
                let id = fill_in.add(path, own);
                fill_in.reply(id, reply);
            }
        };
        let is_known = self
            .fill_in
            .iter()
            .any(|own| own.by_path.contains_key(&path));
        match self.has_own_directory(&path).map(|has| has || is_known) {
            Ok(true) => return found(self, path, placeholder(), reply),
            Ok(false) => {}
            Err(error) => return reply.error(errno(error.raw_os_error().unwrap_or(libc::EIO))),
        }
        let listed = directory.clone();
        let is_unreadable = move |client: &Self| {
            client
                .fill_in
                .iter()
                .any(|own| own.unreadable.contains(&listed))
        };
        let then = move |client: &mut Self, listing: Result<Arc<Listing>, i32>| match listing {
            Ok(all) if all.names.contains(&name) || is_unreadable(client) => {
                let stat = Call::Stat(Target::Path(place(&path)));
                let then = move |client: &mut Self, answer: Answered| match (
                    answer.outcome.status(),
                    answer.outcome,
                ) {
                    (Some(status), _)
                        if KINDS.contains(&((status.attributes.mode >> 12) as u8)) =>
                    {
                        found(client, path, status.attributes, reply)
                    }
                    // The user has no such file at home, and a setuid program of this host may be looking.
                    (Some(_), _) | (_, Outcome::Failed(libc::EACCES)) => reply.error(Errno::ENOENT),
                    (_, Outcome::Failed(number)) => reply.error(errno(number)),
                    _ => reply.error(Errno::EIO),
                };
                client.call_for(tid, stat, Box::new(then));
            }
            Ok(_) => reply.error(Errno::ENOENT),
            Err(number) => reply.error(errno(number)),
        };
        self.list(tid, directory, Box::new(then));
    }

    fn open_filled(&mut self, tid: u32, id: INodeNo, flags: i32, reply: ReplyOpen) {
        let handle = self.new_handle();
        let Some(node) = self.filled(id) else {
            return reply.error(Errno::ENOENT);
        };
        let open = node.handles.first().map(|other| Target::Open(*other));
        let request = Call::Open {
            handle,
            target: open.unwrap_or_else(|| Target::Path(place(&node.path))),
            flags: libc::O_RDONLY | (flags & OPEN_FOR_EXEC),
            mode: 0,
            creator: (0, 0),
        };
        let then = move |client: &mut Self, answer: Answered, reply: ReplyOpen| {
            let Some((status, node)) = answer.outcome.status().zip(client.filled(id)) else {
                return;
            };
            node.handles.push(handle);
            let before = std::mem::replace(&mut node.attributes, status.attributes);
            if before.is_like(&status.attributes) {
                reply.opened(FileHandle(handle), FopenFlags::FOPEN_KEEP_CACHE);
            } else if let Some(own) = &client.fill_in {
                own.notifier
                    .after_invalidating(id.0, Stale::Attributes, move |_| {
                        reply.opened(FileHandle(handle), FopenFlags::empty())
                    });
            }
        };
        self.call_for(tid, request, sequel(reply, then));
    }
}

/// The file system, as fuser sees it.
struct Requests(Sender);

impl Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let wanted = InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_AUTO_INVAL_DATA
            | InitFlags::FUSE_CACHE_SYMLINKS
            | InitFlags::FUSE_POSIX_ACL;
        let set = config.add_capabilities(wanted);
        set.map_err(|_| io::ErrorKind::Unsupported.into())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (tid, name) = (request.pid(), name.as_bytes().to_vec());
        self.0
            .push(move |client| client.look_up_filled(tid, parent, name, reply));
    }

    fn getattr(&self, _: &Request, id: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.0.push(move |client| {
            if let Some(node) = client.filled(id) {
                reply.attr(&FOREVER, &node.shown(id));
            }
        });
    }

    fn getxattr(&self, request: &Request, id: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        if name != ACCESS_ACL {
            return reply.error(errno(libc::ENODATA));
        }
        let tid = request.pid();
        self.0.push(move |client| {
            let Some(node) = client
                .filled(id)
                .filter(|node| node.attributes != placeholder())
            else {
                return reply.error(errno(libc::ENODATA));
            };
            let get = Call::GetXattr(Target::Path(place(&node.path)), Some(ACCESS_ACL.into()));
            client.call_for(
                tid,
                get,
                Box::new(move |_, answer| reply_xattr(acl_of(answer), size, reply)),
            );
        });
    }

    fn readlink(&self, request: &Request, id: INodeNo, reply: ReplyData) {
        let tid = request.pid();
        self.0.push(move |client| {
            if let Some(link) = client.filled(id).map(|node| place(&node.path)) {
                client.call_for(tid, Call::ReadLink(Target::Path(link)), sequel(reply, data));
            }
        });
    }

    fn open(&self, request: &Request, id: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let tid = request.pid();
        self.0
            .push(move |client| client.open_filled(tid, id, flags.0, reply));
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
        let (tid, read) = (request.pid(), Call::Read(handle.0, offset, size));
        self.0
            .push(move |client| client.call_for(tid, read, sequel(reply, data)));
    }

    fn release(
        &self,
        _: &Request,
        id: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.push(move |client| {
            if let Some(node) = client.filled(id) {
                node.handles.retain(|own| *own != handle.0);
            }
            client.tell(client.side(), Call::Close(handle.0));
        });
        reply.ok();
    }

    fn readdir(
        &self,
        request: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let tid = request.pid();
        self.0.push(move |client| {
            let Some(path) = client.filled(id).map(|node| node.path.clone()) else {
                return;
            };
            let then = move |_: &mut Client, listing: Result<Arc<Listing>, i32>| {
                let all = match listing {
                    Ok(all) => all,
                    Err(number) => return reply.error(errno(number)),
                };
                for (next, (name, inode, kind)) in (1..).zip(&all.entries).skip(offset as usize) {
                    let kind = file_type(u32::from(*kind) << 12);
                    if reply.add(INodeNo(*inode), next, kind, OsStr::from_bytes(name)) {
                        break;
                    }
                }
                reply.ok();
            };
            client.list(tid, path, Box::new(then));
        });
    }
}
