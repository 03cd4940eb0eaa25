// SPDX-License-Identifier: GPL-2.0
//! The fdstore: the open files of a tree, created once in the restore helper. All vessels inherit them and install
//! their own.

use super::batch::Batch;
use super::batch::BATCH;
use super::bpf;
use super::copies::Copies;
use super::events;
use super::fifos;
use super::fifos::Names;
use super::former_names;
use super::inet;
use super::inventory::Inventory;
use super::list::args;
use super::list::Argument;
use super::list::Call;
use super::list::List;
use super::made;
use super::made::PendingFile;
use super::mqueue;
use super::netlink;
use super::objects;
use super::opener;
use super::opener::Opener;
use super::packet;
use super::paths;
use super::pidfds;
use super::pipes;
use super::rings;
use super::socket_paths::SocketPaths;
use super::sysv;
use super::terminals;
use super::tun;
use super::unix;
use super::vessel::Vessel;
use super::VesselError;
use crate::image::Image;
use crate::image::RingImage;
use crate::image::Tree;
use crate::image::Uses;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::record::Kind;
use std::cell::Cell;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;

/// Maximum number of temporary file descriptors that are open at once.
const SPARE: usize = 9;

/// The fds at which the restore helper holds the open files of the tree.
#[derive(Debug, Default)]
pub(super) struct Store {
    /// The first fd above all that the processes use.
    pub(super) scratch: u32,
    /// A pidfd of the restore helper, for vessels in nested PID namespaces.
    pub(super) keeper: Option<u32>,
    numbers: HashMap<u32, u32>,
    /// IDs of the files that were opened after the processes were forked, and so are not inherited.
    pub(super) late: BTreeSet<u32>,
    /// Read-only fds of memfds, for mappings that can never become writable.
    read_only: HashMap<u32, u32>,
    /// Files that await their contents, and later their seals, by the ID of their first open file.
    pub(super) masters: HashMap<u32, PendingFile>,
    /// FIFOs that were created.
    pub(super) names: Names,
    /// System V objects that were created.
    pub(super) sysv: Inventory<sysv::Made>,
    /// Shared memory segments to attach.
    pub(super) segments: sysv::Segments,
    /// POSIX message queues that were created.
    pub(super) mqueues: Inventory<mqueue::Name>,
    /// Unix socket files that were created.
    pub(super) socket_paths: SocketPaths,
    /// Temporary peers of unix sockets whose real peer is closed.
    pub(super) doomed: HashMap<u32, u32>,
}

impl Store {
    /// Returns the fd to use for mapping `one`.
    pub(super) fn fd_to_map(&self, one: &Vma) -> Result<u32, VesselError> {
        let flags = one.flags.get();
        let is_sealed = flags & vma::SHARED != 0 && flags & vma::MAY_WRITE == 0;
        match self.read_only.get(&one.file.get()) {
            Some(number) if is_sealed => Ok(*number),
            _ => self.fd_of(one.file.get()),
        }
    }

    /// Applies the seals that had to wait for the mappings.
    pub(super) fn seal(&mut self) -> Result<(), VesselError> {
        let all = std::mem::take(&mut self.masters);
        all.into_values().try_for_each(|master| master.seal())
    }

    /// Records the fd of the open file `id`, which was opened after the processes were forked.
    pub(super) fn keep_late(&mut self, id: u32, number: u32) {
        self.numbers.insert(id, number);
        self.late.insert(id);
    }

    /// Returns the restore helper's fd of the open file `id`.
    pub(super) fn fd_of(&self, id: u32) -> Result<u32, VesselError> {
        let number = self.numbers.get(&id).copied();
        number.ok_or(VesselError::Incomplete(Kind::File))
    }
}

/// Creates the open files of a tree.
pub(super) struct FileRestorer<'a> {
    pub(super) keeper: &'a Vessel,
    pub(super) tree: &'a Tree,
    pub(super) uses: Uses<'a>,
    pub(super) scratch: u32,
    /// Staged files, which still have their temporary names.
    pub(super) copies: &'a Copies,
    numbers: RefCell<HashMap<u32, u32>>,
    read_only: RefCell<HashMap<u32, u32>>,
    masters: RefCell<HashMap<u32, PendingFile>>,
    pub(super) names: RefCell<Names>,
    pub(super) sysv: RefCell<Inventory<sysv::Made>>,
    pub(super) segments: RefCell<sysv::Segments>,
    pub(super) mqueues: RefCell<Inventory<mqueue::Name>>,
    pub(super) socket_paths: RefCell<SocketPaths>,
    pub(super) doomed: RefCell<HashMap<u32, u32>>,
    /// Index of the process whose supplementary groups the restore helper has.
    groups_of: Cell<Option<usize>>,
    /// Queued system calls of the restore helper.
    pub(super) batch: RefCell<Batch>,
}

/// Returns the first fd above all that the tree uses.
fn scratch(tree: &Tree) -> u32 {
    let tables = tree.processes.iter().flat_map(Image::tables);
    let used = tables.flat_map(|table| table.descriptors);
    let used = used.map(|descriptor| descriptor.fd.get());
    // An epoll entry may be keyed by an fd that has since been closed or reused.
    let added = tree.epoll_entries.iter().map(|entry| entry.fd.get());
    let end = used.chain(added).max().unwrap_or(0).saturating_add(1);
    // Temporary file descriptors take the lowest fds.
    end.max(SPARE as u32)
}

/// Returns the `RLIMIT_NOFILE` that the restore helper needs.
pub(super) fn limit(tree: &Tree) -> u64 {
    // A socket with a closed peer needs a temporary one.
    let unusual = tree.netlink_sockets.len() + tree.packet_sockets.len();
    let sockets = tree.unix_sockets.len() + tree.inet_sockets.len() + unusual;
    let files = tree.files.len() + sockets + terminals::limit(tree);
    let files = files.saturating_add(SPARE + 2 * BATCH);
    let limit = u64::from(scratch(tree)).saturating_add(files as u64);
    limit.max(rings::limit(tree))
}

/// Creates all open files of the tree.
pub(super) fn make(keeper: &Vessel, tree: &Tree, copies: &Copies) -> Result<Store, VesselError> {
    let maker = FileRestorer {
        keeper,
        tree,
        uses: tree.uses(),
        scratch: scratch(tree),
        copies,
        numbers: RefCell::default(),
        read_only: RefCell::default(),
        masters: RefCell::default(),
        names: RefCell::default(),
        sysv: RefCell::default(),
        segments: RefCell::default(),
        mqueues: RefCell::default(),
        socket_paths: RefCell::default(),
        doomed: RefCell::default(),
        groups_of: Cell::new(None),
        batch: RefCell::default(),
    };
    let itself = match tree.inner_numbers.is_empty() {
        true => None,
        false => Some(maker.find_keeper()?),
    };
    maker.make()?;
    Ok(Store {
        scratch: maker.scratch,
        keeper: itself,
        numbers: maker.numbers.into_inner(),
        late: BTreeSet::new(),
        read_only: maker.read_only.into_inner(),
        masters: maker.masters.into_inner(),
        names: maker.names.into_inner(),
        sysv: maker.sysv.into_inner(),
        segments: maker.segments.into_inner(),
        mqueues: maker.mqueues.into_inner(),
        socket_paths: maker.socket_paths.into_inner(),
        doomed: maker.doomed.into_inner(),
    })
}

impl FileRestorer<'_> {
    /// See [`Store::keeper`].
    fn find_keeper(&self) -> Result<u32, VesselError> {
        const WHAT: &str = "open a pidfd of the restore helper";
        let mut list = List::new();
        let pid = list.call(WHAT, libc::SYS_getpid, args![]);
        let fresh = list.call(WHAT, libc::SYS_pidfd_open, args![pid, 0]);
        let lifted = self.lift(&mut list, fresh);
        Ok(self.keeper.run(&list)?.of(lifted) as u32)
    }

    fn make(&self) -> Result<(), VesselError> {
        let executables: HashSet<u32> = self
            .tree
            .processes
            .iter()
            .map(|image| image.process.executable.get())
            .collect();
        let messages = self.tree.unix_messages.iter();
        let in_flight = messages.flat_map(|one| &one.rights).copied();
        let registered = self.tree.rings.iter().flat_map(RingImage::targets);
        let held: HashSet<u32> = in_flight.chain(registered).collect();
        let is_used = |id| self.uses.any(id) || held.contains(&id);
        let mut named = Vec::new();
        for of in &self.tree.files {
            if !is_used(of.id()) && !executables.contains(&of.id()) {
                continue;
            }
            match of.kind() {
                _ if of.is_made() => {}
                FileKind::Regular
                | FileKind::Directory
                | FileKind::MemoryDevice
                | FileKind::Path => named.push(of),
                // Created by kind below, or once the processes exist if they refer to them.
                FileKind::Pipe
                | FileKind::Terminal
                | FileKind::Socket
                | FileKind::Pidfd
                | FileKind::Kernel
                | FileKind::MessageQueue
                | FileKind::BpfMap
                | FileKind::Tun => {}
                FileKind::Eventfd
                | FileKind::Signalfd
                | FileKind::Timerfd
                | FileKind::Epoll
                | FileKind::Inotify
                | FileKind::Fanotify => {
                    events::make(self, of)?;
                }
                FileKind::IoUring => rings::make(self, of)?,
                FileKind::Memfd if self.uses.descriptors(of.id()).is_empty() => {}
                kind => {
                    let object = format!("{} ({kind:?})", of.display());
                    return Err(VesselError::Unsupported { object });
                }
            }
        }
        self.flush()?;
        paths::open(self, &named)?;
        former_names::reopen(self)?;
        objects::make(self)?;
        sysv::make(self)?;
        mqueue::make(self)?;
        bpf::make(self)?;
        made::make(self)?;
        made::copies(self)?;
        fifos::make(self)?;
        pidfds::gone(self)?;
        pipes::make(self)?;
        terminals::make(self)?;
        // Before the sockets, which may use these devices.
        tun::make(self)?;
        inet::make(self)?;
        netlink::make(self)?;
        packet::make(self)?;
        unix::make(self)
    }

    /// Records a file that awaits its contents.
    pub(super) fn keep_pending(&self, id: u32, master: PendingFile) {
        self.masters.borrow_mut().insert(id, master);
    }

    /// Records the read-only fd of a memfd.
    pub(super) fn keep_read_only(&self, id: u32, number: u32) {
        self.read_only.borrow_mut().insert(id, number);
    }

    /// Records the fd of the open file `id`.
    pub(super) fn keep(&self, id: u32, number: u32) {
        self.numbers.borrow_mut().insert(id, number);
    }

    /// Returns the fd of the open file `id`, if it was created.
    pub(super) fn kept(&self, id: u32) -> Option<u32> {
        self.numbers.borrow().get(&id).copied()
    }

    /// Returns the index of the first process that has an open file.
    pub(super) fn place_of(&self, id: u32) -> usize {
        self.holder(id).0
    }

    /// Returns whether the first process that has an open file has fsuid and fsgid 0.
    pub(super) fn is_of_root(&self, id: u32) -> bool {
        Opener::of(self.holder(id).1) == Opener::Root
    }

    /// Returns the index and image of the first process that has an open file.
    fn holder(&self, id: u32) -> (usize, &Image) {
        let descriptor = self.uses.descriptors(id).first().map(|one| one.place);
        let mapping = || self.uses.vmas(id).first().map(|(place, _)| *place);
        let runs = || {
            let processes = &self.tree.processes;
            processes
                .iter()
                .position(|image| image.process.executable.get() == id)
        };
        let place = descriptor.or_else(mapping).or_else(runs).unwrap_or(0);
        (
            place,
            self.tree.processes.get(place).unwrap_or(self.first()),
        )
    }

    fn first(&self) -> &Image {
        // Validation guarantees that a tree has a process.
        &self.tree.processes[0]
    }

    /// Returns the identity that opens or creates a file: that of the first process that has it. The restore helper
    /// takes on its supplementary groups.
    pub(super) fn opener_of(&self, id: u32) -> Result<Opener, VesselError> {
        let (place, image) = self.holder(id);
        let opener = Opener::of(image);
        if opener != Opener::Root && self.groups_of.get() != Some(place) {
            opener::set_supplementary_groups(self.keeper, image)?;
            self.groups_of.set(Some(place));
        }
        Ok(opener)
    }

    /// Returns the identity that creates a file's directory entry.
    pub(super) fn creator_of(&self, id: u32) -> Result<Opener, VesselError> {
        match self.tree.guest {
            Some(_) => self.opener_of(id),
            None => Ok(Opener::Root),
        }
    }

    /// Appends the calls that move a new fd into the fdstore range. Returns the call whose result is the new fd.
    pub(super) fn lift(&self, list: &mut List, fresh: impl Into<Argument> + Copy) -> Call {
        let arguments = [
            fresh.into(),
            libc::F_DUPFD_CLOEXEC.into(),
            self.scratch.into(),
        ];
        let call = list.call("move a file descriptor", libc::SYS_fcntl, &arguments);
        list.call("close a file descriptor", libc::SYS_close, &[fresh.into()]);
        call
    }
}
