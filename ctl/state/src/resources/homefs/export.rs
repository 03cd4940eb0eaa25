// SPDX-License-Identifier: GPL-2.0
//! Starts the homefs server on the home node, and hands it the file locks of the frozen processes.

use crate::error::io;
use crate::error::CaptureError;
use crate::image::homefs::HomefsImage;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::resources::homefs::grants;
use crate::resources::homefs::stand_ins;
use pmig_host::paths::path_of;
use pmig_relay::files::FilesSetup;
use pmig_relay::files::StandIn;
use pmig_relay::files::Suspended;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program::Spawned;
use pmig_relay::program::FILE_SERVER;
use pmig_runtime::systemd::accounting::Accounting;
use pmig_runtime::systemd::scope::Adoption;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::tasks;
use pmig_wire::file::LockKind;
use std::collections::HashSet;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// A server, which ends when this is dropped unless it is [kept](Self::keep).
#[derive(Debug)]
pub struct Export {
    adoption: Adoption,
    server: Spawned,
    _lease: OwnedFd,
    /// The file descriptors through which the frozen processes hold locks, and those processes.
    locked: Vec<(u32, u32)>,
    pids: Vec<u32>,
    stand_ins: Vec<StandIn>,
}

/// Opens the served directories as they are on this host.
pub(super) fn open_all(image: &HomefsImage) -> io::Result<Vec<OwnedFd>> {
    let mut options = File::options();
    options
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_DIRECTORY);
    let all = image.directories.iter();
    all.map(|one| Ok(options.open(path_of(&one.path))?.into()))
        .collect()
}

fn spawn(job: &Accounting) -> io::Result<(Spawned, Adoption)> {
    let server = Spawned::new(FILE_SERVER)?;
    // The OOM killer takes it last. If it were exempt, it would spin in a page fault once files fill its cgroup.
    fs::write(procfs::path::of(server.pid, "oom_score_adj"), "-999")?;
    Adoption::charged_to(server.pid, job).map(|adoption| (server, adoption))
}

/// Starts the server of a view again, and returns its PID. The calling thread must be in the host's mount namespace.
pub fn resume(suspended: Suspended, job: &Accounting) -> io::Result<u32> {
    let (server, mut adoption) = spawn(job)?;
    adoption.wait()?;
    let root = File::open("/")?.into();
    server.start(FilesSetup::Resumed(suspended), &[root])?;
    Ok(server.pid)
}

impl Export {
    /// Starts the server for the process `root`. The calling thread must be in the host's mount namespace.
    pub fn start(image: &HomefsImage, root: u32) -> io::Result<Self> {
        let (lease, theirs) = mailbox::pair()?;
        let mut files = open_all(image)?;
        files.push(theirs);
        let (server, adoption) = spawn(&Accounting::of(root)?)?;
        let setup = match image.view {
            Some(_) => FilesSetup::ViewServer(image.user.clone()),
            None => FilesSetup::Server(image.user.clone()),
        };
        server.start(setup, &files)?;
        Ok(Self {
            adoption,
            server,
            _lease: lease,
            locked: Vec::new(),
            pids: Vec::new(),
            stand_ins: Vec::new(),
        })
    }

    /// Waits until the server has left the agent's cgroup.
    pub fn wait_for_scope(&mut self) -> io::Result<()> {
        self.adoption.wait()
    }

    /// Returns the server's PID.
    pub fn pid(&self) -> u32 {
        self.server.pid
    }

    /// Limits the server to the rights of `tree`, and lets the restore open what the processes have open.
    pub fn grant(&self, tree: &Tree) -> io::Result<()> {
        let limit = Order::Limit(grants::rights_of(tree));
        mailbox::send(self.server.mailbox.as_fd(), &limit, &[])?;
        let Some(image) = tree
            .homefs
            .image
            .as_ref()
            .filter(|image| image.view.is_some())
        else {
            return Ok(());
        };
        let (all, files): (Vec<_>, Vec<_>) = grants::find(tree, &image.user)?.into_iter().unzip();
        let files: Vec<_> = files.iter().map(AsFd::as_fd).collect();
        match all.is_empty() {
            true => Ok(()),
            false => mailbox::send(self.server.mailbox.as_fd(), &Order::Grant(all), &files),
        }
    }

    /// Notes the captured processes and their locks, and grants their files.
    pub fn find_locks(&mut self, tree: &Tree) -> Result<(), CaptureError> {
        self.grant(tree)
            .map_err(io("give the file server the open files"))?;
        if tree.homefs.view().is_some() {
            self.stand_ins =
                stand_ins::describe(tree).map_err(io("read the arguments of the processes"))?;
        }
        let uses = tree.uses();
        self.pids = tree.processes.iter().map(Image::host_pid).collect();
        self.locked.clear();
        let tables = tree.processes.iter().flat_map(Image::tables);
        let (mut seen, mut written) = (HashSet::new(), HashSet::new());
        let is_served = |id: u32| tree.file(id).filter(|of| tree.homefs.serves(&of.path));
        for lock in tables.flat_map(|table| table.locks) {
            let Some(of) = is_served(lock.file.get()) else {
                continue;
            };
            if lock.kind.get() == LockKind::Process as u32 {
                written.extend((lock.exclusive.get() != 0).then(|| path_of(&of.path)));
            } else if seen.insert(of.id()) {
                self.locked
                    .extend(uses.descriptors(of.id()).first().map(|one| one.name()));
            }
        }
        // A POSIX lock is free for a moment when the frozen process ends.
        match self
            .other_user(&written)
            .map_err(io("find the users of locked files"))?
        {
            Some((pid, path)) => Err(CaptureError::Busy(format!(
                "{} is locked for writing, and process {pid} has it open",
                path.display()
            ))),
            None => Ok(()),
        }
    }

    /// Finds another process that has one of `paths` open.
    fn other_user(&self, paths: &HashSet<&Path>) -> io::Result<Option<(u32, PathBuf)>> {
        if paths.is_empty() {
            return Ok(None);
        }
        for pid in tasks::processes()? {
            let pid = pid?;
            // The server has the files that the destination has opened ahead.
            if self.pids.contains(&pid) || [std::process::id(), self.server.pid].contains(&pid) {
                continue;
            }
            for link in tasks::fd_links(pid)? {
                let path = fs::read_link(link).unless_unreadable()?;
                if let Some(path) = path.filter(|path| paths.contains(path.as_path())) {
                    return Ok(Some((pid, path)));
                }
            }
        }
        Ok(None)
    }

    /// Lends the server the open files that hold locks. No capture may follow: it would count them as another process's.
    pub fn lend_locks(&self) -> Result<(), CaptureError> {
        let lend = || {
            let copies = self
                .locked
                .iter()
                .map(|name| process::copy_descriptor(*name));
            let copies = copies.collect::<io::Result<Vec<_>>>()?;
            let copies: Vec<_> = copies.iter().map(AsFd::as_fd).collect();
            mailbox::send(
                self.server.mailbox.as_fd(),
                &Order::Lend(self.pids.clone()),
                &copies,
            )
        };
        lend().map_err(io("give the file server the locks"))
    }

    /// Lets the server outlive this value and this agent.
    pub fn keep(mut self) -> io::Result<()> {
        self.wait_for_scope()?;
        mailbox::send(
            self.server.mailbox.as_fd(),
            &Order::StandIns(self.stand_ins),
            &[],
        )?;
        mailbox::send(self.server.mailbox.as_fd(), &Order::Keep(None), &[])
    }
}
