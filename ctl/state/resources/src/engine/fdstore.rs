// SPDX-License-Identifier: GPL-2.0
//! The fdstore: the open files of a tree, created once in the restore helper. All vessels share its fd table
//! until they [install](crate::fdtable::restore::install) their own.

use crate::engine::needs::Needs;
use crate::engine::states::States;
use nix::fcntl::AtFlags;
use nix::fcntl::AT_FDCWD;
use nix::unistd::faccessat;
use nix::unistd::AccessFlags;
use pmig_files::manifest::is_elsewhere;
use pmig_files::staging::StagedFiles;
use pmig_host::error::VesselError;
use pmig_host::paths::split;
use pmig_image::file::OpenFile;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::tree::Uses;
use pmig_relay::setup::Setup;
use pmig_vessels::batch::Batch;
use pmig_vessels::batch::BATCH;
use pmig_vessels::cleanup_list::CleanupList;
use pmig_vessels::opener;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::open;
use pmig_wire::file::Descriptor;
use pmig_wire::file::FileKind;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use pmig_wire::record::Kind;
use std::cell::Cell;
use std::cell::RefCell;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CString;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Maximum fd of temporary file descriptors that are open at once.
pub(crate) const SPARE: usize = 9;

/// The proxy's side of the relayed files.
#[derive(Debug)]
pub struct ProxyChannels {
    pub(crate) setup: Setup,
    pub(crate) files: Vec<OwnedFd>,
}

/// The fds at which the restore helper holds the open files of the tree.
#[derive(Debug, Default)]
pub struct FdStore {
    /// Its first fd; see [`Needs::scratch`].
    pub(crate) scratch: u32,
    fds: HashMap<u32, u32>,
    /// What it has below `scratch`: the table that was installed last.
    pub(crate) installed: Vec<Descriptor>,
    /// Read-only fds of memfds, for mappings that can never become writable.
    read_only: HashMap<u32, u32>,
    /// Open files that the agent holds for the module, by ID.
    pub lent: HashMap<u32, OwnedFd>,
    pub states: Arc<States>,
    /// Host-wide objects that were created.
    pub created: CleanupList,

    /// Set if the tree has a proxy, until that gets them.
    pub proxy: Option<ProxyChannels>,
}

impl FdStore {
    /// Returns the fd to use for mapping `one`.
    pub(crate) fn fd_to_map(&self, one: &Vma) -> Result<u32, VesselError> {
        let flags = one.flags.get();
        let is_sealed = flags & vma::SHARED != 0 && flags & vma::MAY_WRITE == 0;
        match self.read_only.get(&one.file.get()) {
            Some(fd) if is_sealed => Ok(*fd),
            _ => self.fd_of(one.file.get()),
        }
    }

    /// Records the fd of the open file `id`, which was opened after the processes were forked.
    pub(crate) fn keep_late(&mut self, id: u32, fd: u32) {
        self.fds.insert(id, fd);
    }

    /// Returns the restore helper's fds of the home node's read-only files that may stay open for a moment after the thaw, as
    /// after a `fork`.
    pub(crate) fn served_read_only(&self, tree: &Tree) -> Vec<u32> {
        const NOTICED: u32 = open::WRITE | open::UNLINKED | open::LOCKED | open::WRITE_LEASE;
        let is_plain =
            |of: &&OpenFile| of.kind() == FileKind::Regular && of.file.flags.get() & NOTICED == 0;
        let served = tree
            .files
            .iter()
            .filter(is_plain)
            .filter(|of| tree.homefs.serves(&of.path))
            .filter(|of| !tree.homefs.serves_from_network(&of.path));
        let served = HashSet::<u32>::from_iter(served.map(OpenFile::id));
        let low = self
            .installed
            .iter()
            .filter(|one| served.contains(&one.file.get()));
        let stored = served.iter().filter_map(|id| self.fds.get(id).copied());
        stored.chain(low.map(|one| one.fd.get())).collect()
    }

    /// Returns the restore helper's fd of the open file `id`.
    pub fn fd_of(&self, id: u32) -> Result<u32, VesselError> {
        let fd = self.fds.get(&id).copied();
        fd.ok_or(VesselError::Incomplete(Kind::File))
    }
}

/// Creates the open files of a tree.
pub struct FileRestorer<'a> {
    pub restore_helper: &'a Vessel,
    pub tree: &'a Tree,
    pub uses: Uses<'a>,
    /// The open files that are in use, except ghost files.
    pub needed: Vec<&'a OpenFile>,
    pub scratch: u32,
    /// Staged files, which still have their temporary names.
    pub copies: &'a StagedFiles,
    pub(crate) states: Arc<States>,
    fds: RefCell<HashMap<u32, u32>>,
    read_only: RefCell<HashMap<u32, u32>>,

    pub(crate) created: RefCell<CleanupList>,

    pub(crate) proxy: RefCell<Option<ProxyChannels>>,

    /// Index of a process whose supplementary groups the restore helper has.
    groups_of: Cell<Option<usize>>,
    /// Queued system calls of the restore helper.
    pub(crate) batch: RefCell<Batch>,
}

impl<'a> FileRestorer<'a> {
    /// Starts with no open files.
    pub fn new(
        restore_helper: &'a Vessel,
        tree: &'a Tree,
        copies: &'a StagedFiles,
        needs: &Needs,
        states: Arc<States>,
    ) -> Self {
        let uses = tree.uses();
        let is_needed = |of: &&OpenFile| {
            (uses.any(of.id()) || needs.held_files.contains(&of.id())) && !of.is_made()
        };
        Self {
            restore_helper,
            tree,
            needed: tree.files.iter().filter(is_needed).collect(),
            uses,
            scratch: needs.scratch(),
            copies,
            states,
            fds: RefCell::default(),
            read_only: RefCell::default(),

            created: RefCell::default(),

            proxy: RefCell::default(),

            groups_of: Cell::new(None),
            batch: RefCell::default(),
        }
    }

    /// Returns what was created.
    pub fn into_store(self) -> FdStore {
        FdStore {
            scratch: self.scratch,
            fds: self.fds.into_inner(),
            installed: Vec::new(),
            read_only: self.read_only.into_inner(),
            lent: HashMap::new(),
            states: self.states,
            created: self.created.into_inner(),

            proxy: self.proxy.into_inner(),
        }
    }

    /// Records the read-only fd of a memfd.
    pub(crate) fn keep_read_only(&self, id: u32, fd: u32) {
        self.read_only.borrow_mut().insert(id, fd);
    }

    /// Records the fd of the open file `id`.
    pub fn keep(&self, id: u32, fd: u32) {
        self.fds.borrow_mut().insert(id, fd);
    }

    /// Returns the fd of the open file `id`, if it was created.
    pub fn kept(&self, id: u32) -> Option<u32> {
        self.fds.borrow().get(&id).copied()
    }

    /// Returns the index of the first process that has an open file.
    pub fn place_of(&self, id: u32) -> usize {
        self.holder(id).0
    }

    /// Returns the fsuid, fsgid and supplementary groups of the first process that has an open file.
    pub(crate) fn credentials_of(&self, id: u32) -> ((u32, u32), Option<&[u32]>) {
        let image = self.holder(id).1;
        (image.file_user(), opener::groups(image))
    }

    /// Returns whether the first process that has an open file has fsuid and fsgid 0.
    pub(crate) fn is_of_root(&self, id: u32) -> bool {
        Opener::of(self.holder(id).1) == Opener::Root
    }

    /// Returns the index and image of the first process that has an open file.
    fn holder(&self, id: u32) -> (usize, &Image) {
        let descriptor = self.uses.descriptors(id).first().map(|one| one.place);
        let mapping = || self.uses.vmas(id).first().map(|(index, _)| *index);
        let runs = || {
            let processes = &self.tree.processes;
            processes
                .iter()
                .position(|image| image.process.executable.get() == id)
        };
        let index = descriptor.or_else(mapping).or_else(runs).unwrap_or(0);
        (
            index,
            self.tree.processes.get(index).unwrap_or(self.first()),
        )
    }

    fn first(&self) -> &Image {
        // Validation guarantees that a tree has a process.
        &self.tree.processes[0]
    }

    /// Returns the identity that opens or creates a file: that of the first process that has it. The restore helper
    /// takes on its supplementary groups.
    pub(crate) fn opener_of(&self, id: u32) -> Result<Opener, VesselError> {
        let (index, image) = self.holder(id);
        let opener = Opener::of(image);
        let current = self
            .groups_of
            .get()
            .and_then(|index| self.tree.processes.get(index));
        if opener != Opener::Root && current.and_then(opener::groups) != opener::groups(image) {
            opener::set_supplementary_groups(self.restore_helper, image)?;
            self.groups_of.set(Some(index));
        }
        Ok(opener)
    }

    /// Returns the identity that creates a file's directory entry.
    pub(crate) fn creator_of(&self, id: u32) -> Result<Opener, VesselError> {
        match self.tree.guest.is_some() || self.tree.shifted_root().is_some() {
            true => self.opener_of(id),
            false => self.remote_user_of(id),
        }
    }

    /// Returns the user of a file in his directory on a file server, which may squash root. Otherwise root.
    pub(crate) fn remote_user_of(&self, id: u32) -> Result<Opener, VesselError> {
        let socket = self
            .tree
            .unix_socket(id)
            .map(|end| self.tree.unix_path(end));
        let path = socket.or(self.tree.file(id).map(|of| &of.path[..]));
        let is_remote_and_writable = |(directory, _): (&[u8], &[u8])| {
            let directory = CString::new(directory).unwrap_or_default();
            let _user = self.tree.assume_user();
            let how = (AccessFlags::W_OK, AtFlags::AT_EACCESS);
            faccessat(AT_FDCWD, &*directory, how.0, how.1).is_ok() && is_elsewhere(&directory)
        };
        let is_users = || {
            self.tree.file_credentials().is_some()
                && path.and_then(split).is_some_and(is_remote_and_writable)
        };
        match is_users() {
            true => self.opener_of(id),
            false => Ok(Opener::Root),
        }
    }

    /// Appends the calls that move a new fd into the fdstore range. Returns the call whose result is the new fd.
    pub fn lift(&self, list: &mut List, fresh: impl Into<Argument> + Copy) -> Call {
        lift(list, fresh, self.scratch)
    }
}

/// See [`FileRestorer::lift`].
pub(crate) fn lift(list: &mut List, fresh: impl Into<Argument> + Copy, scratch: u32) -> Call {
    let arguments = [fresh.into(), libc::F_DUPFD_CLOEXEC.into(), scratch.into()];
    let call = list.call("move a file descriptor", libc::SYS_fcntl, &arguments);
    list.call("close a file descriptor", libc::SYS_close, &[fresh.into()]);
    call
}

impl FileRestorer<'_> {
    /// Queues the system calls that create the open file `id`. `fill` returns the call whose result is the fd.
    pub fn add(&self, id: u32, fill: impl FnOnce(&mut List) -> Call) -> Result<(), VesselError> {
        self.add_some(|list, kept| kept.push((id, fill(list))))
    }

    /// Queues system calls. `fill` records the open files that they create.
    pub fn add_some(
        &self,
        fill: impl FnOnce(&mut List, &mut Vec<(u32, Call)>),
    ) -> Result<(), VesselError> {
        let is_full = {
            let mut batch = self.batch.borrow_mut();
            let Batch { list, kept, count } = &mut *batch;
            fill(list, kept);
            *count += 1;
            *count >= BATCH
        };
        match is_full {
            true => self.flush(),
            false => Ok(()),
        }
    }

    /// Executes the queued calls.
    pub fn flush(&self) -> Result<(), VesselError> {
        let Batch { list, kept, .. } = self.batch.take();
        let answers = self.restore_helper.run(&list)?;
        for (id, call) in kept {
            self.keep(id, answers.of(call) as u32);
        }
        Ok(())
    }

    /// Calls `create` for each needed open file of these kinds, and executes what it has queued.
    pub(crate) fn create_each(
        &self,
        kinds: &[FileKind],
        create: fn(&Self, &OpenFile) -> Result<(), VesselError>,
    ) -> Result<(), VesselError> {
        let mut own = self
            .needed
            .iter()
            .filter(|of| kinds.contains(&of.kind()))
            .peekable();
        if own.peek().is_none() {
            return Ok(());
        }
        own.try_for_each(|of| create(self, of))?;
        self.flush()
    }
}
