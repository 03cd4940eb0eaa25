// SPDX-License-Identifier: GPL-2.0
//! Starts the homefs server on the home node, and hands it the file locks of the frozen processes.

use crate::homefs::grants;
use crate::homefs::locks::lend::Loan;
use crate::homefs::stand_ins;
use pmig_host::paths::path_of;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::homefs::HomefsImage;
use pmig_image::tree::Tree;
use pmig_relay::files::FilesSetup;
use pmig_relay::files::StandIn;
use pmig_relay::files::Suspended;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program::Spawned;
use pmig_relay::program::FILE_SERVER;
use pmig_runtime::systemd::accounting::Accounting;
use pmig_runtime::systemd::scope::Adoption;
use pmig_sys::kernel::Kernel;
use pmig_sys::procfs;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;

/// A server, which ends when this is dropped unless it is [kept](Self::keep).
#[derive(Debug)]
pub struct Export {
    adoption: Adoption,
    server: Spawned,
    _lease: OwnedFd,
    locks: Loan,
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
            locks: Loan::default(),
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
        self.locks = Loan::new(tree);
        Ok(())
    }

    /// Lends the server the open files that hold locks. No capture may follow: it would count them as another process's.
    pub fn lend_locks(
        &mut self,
        kernel: &mut dyn Kernel,
        session: u32,
    ) -> Result<(), CaptureError> {
        let sent = self
            .locks
            .send(self.server.mailbox.as_fd(), kernel, session);
        sent.map_err(io("give the file server the locks"))
    }

    /// Lets the server outlive this value and this agent.
    pub fn keep(mut self) -> io::Result<()> {
        self.wait_for_scope()?;
        self.locks.keep();
        mailbox::send(
            self.server.mailbox.as_fd(),
            &Order::StandIns(self.stand_ins),
            &[],
        )?;
        mailbox::send(self.server.mailbox.as_fd(), &Order::Keep(None), &[])
    }
}
