// SPDX-License-Identifier: GPL-2.0
//! Turns the frozen copy of a process into its deputy, once the process runs elsewhere.

use crate::ptrace;
use nix::sys::resource::Resource;
use object::elf::FileHeader64;
use object::elf::PT_INTERP;
use object::read::elf::FileHeader;
use object::read::elf::ProgramHeader;
use object::LittleEndian;
use pmig_image::process::Image;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_relay::mailbox;
use pmig_relay::program;
use pmig_relay::setup::DeputySetup;
use pmig_relay::setup::Setup;
use pmig_sys::deadline::Deadline;
use pmig_sys::file;
use pmig_sys::job;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::kernel::Kernel;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::terminal;
use pmig_vessels::opener::access;
use pmig_wire::netlink::MAX_ARGUMENTS;
use pmig_wire::process::stop;
use serde::Deserialize;
use serde::Serialize;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::thread;
use std::time::Duration;

/// How long a stopped process may take to reach the module after `SIGCONT`.
const CONTINUE_LIMIT: Duration = Duration::from_secs(5);

/// What a deputy needs: file descriptors besides those of its channels, and bytes of address space and of stack.
const SPARE_FILES: u64 = 64;
const LEAST_MEMORY: u64 = 256 << 20;
const LEAST_STACK: u64 = 1 << 20;

/// Returns whether the processes could not execute the program, because it needs libraries that they cannot open.
pub(crate) fn lacks_libraries(tree: &Tree) -> bool {
    let has_root = |image: &Image| {
        let mut all = image.directories();
        all.any(|own| tree.file(own.root).is_some_and(|of| of.path != b"/"))
    };
    let is_dynamic = || {
        let bytes = std::fs::read(procfs::path::own_fd(program::open().ok()?.as_raw_fd())).ok()?;
        let header = FileHeader64::<LittleEndian>::parse(&*bytes).ok()?;
        let mut segments = header.program_headers(LittleEndian, &*bytes).ok()?.iter();
        Some(segments.any(|one| one.p_type(LittleEndian) == PT_INTERP))
    };
    (tree.landlock != Default::default() || tree.processes.iter().any(has_root))
        && is_dynamic() != Some(false)
}

/// Fails unless this host has the program and the module that a relay needs.
pub(crate) fn check_host() -> io::Result<()> {
    program::check().map_err(|error| io::Error::other(format!("pmig-relay: {error}")))?;
    let asked = |pipe: OwnedFd| Netlink.open()?.demand(pipe.as_fd());
    let asked = pmig_sys::setns::outside(|| asked(file::pipe()?.0).map_err(io::Error::other));
    asked
        .map(drop)
        .map_err(|error| io::Error::other(format!("pmig.ko: {error}")))
}

/// Returns whether Yama denies the `pidfd_getfd` that new relays and views need.
pub fn is_forbidden() -> bool {
    procfs::system::sysctl(ptrace::restore::SCOPE) >= Some(ptrace::restore::NOBODY)
}

/// Returns the set of signals that are pending for a process.
pub(super) fn pending_signals(image: &Image) -> u64 {
    let numbers = image.pending.iter().map(|one| u32::from(one.siginfo[0]));
    numbers.fold(0, |set, number| set | 1 << (number.wrapping_sub(1) & 63))
}

/// Returns the argument vector of a process, as far as the module takes it.
pub(super) fn arguments(pid: u32) -> io::Result<Vec<u8>> {
    let tid = pmig_host::process_tree::first_alive(pid);
    let mut arguments = procfs::read(procfs::path::of(tid, "cmdline"))?;
    arguments.truncate(MAX_ARGUMENTS - 1);
    if arguments.last() != Some(&0) {
        arguments.push(0);
    }
    Ok(arguments)
}

/// Where the frozen processes have the file of a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Source {
    tid: u32,
    fd: u32,
    /// The access mode that the deputy needs; `None` for a socket, which cannot be opened again.
    access: Option<i32>,
}

/// All that is needed to make a deputy, also for an agent that has not captured the processes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeputyPlan {
    /// The host PID of the process.
    pub pid: u32,
    /// What the deputy is told.
    pub(crate) setup: DeputySetup,
    sources: Vec<Source>,
    /// Whether its controlling terminal moves with the process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_own_terminal: bool,
}

impl DeputyPlan {
    /// Plans the deputy for `image`, while `tree` still describes the files as they are here.
    pub(super) fn of(tree: &Tree, image: &TiesImage, takes_foreground: bool) -> Self {
        let mut plan = Self::default();
        let (uses, relayed) = (tree.uses(), image.files_by_channel());
        for spec in image.channels() {
            let files = || relayed.of(spec.id).filter_map(|one| tree.file(one.file));
            let direct = files().find(|of| of.path != b"/dev/tty");
            let of = direct.or(files().next().filter(|_| !spec.endpoint.is_controlling()));
            match of.and_then(|of| Some((of, uses.descriptors(of.id()).first()?.name()))) {
                Some((of, (tid, fd))) => {
                    let is_mixed = spec.endpoint.is_controlling()
                        || files().any(|other| access(other) != access(of));
                    let access = if is_mixed { libc::O_RDWR } else { access(of) };
                    let access = (!spec.endpoint.is_socket()).then_some(access);
                    plan.sources.push(Source { tid, fd, access });
                }
                None => plan.setup.opens_tty = Some(spec.id),
            }
            plan.setup.channels.push(spec.clone());
        }
        plan.setup.takes_foreground = takes_foreground;
        if let Some(root) = tree.processes.iter().find(|one| one.pid() == image.job.pid) {
            plan.pid = root.host_pid();
            plan.setup.stop = (root.process.stop.get() & stop::SIGNAL) as i32;
            plan.setup.pending = pending_signals(root);
            let mut inside = tree.controlling_terminals.iter();
            plan.has_own_terminal = inside.any(|one| one.pid.get() == root.pid());
        }
        plan
    }

    /// Creates the deputy's mailbox, with all that it needs in it. Returns the agent's end and the deputy's.
    pub fn mailbox(&self) -> io::Result<(OwnedFd, OwnedFd)> {
        let (own, theirs) = mailbox::pair()?;
        let files = self
            .sources
            .iter()
            .map(Source::open)
            .collect::<io::Result<Vec<_>>>()?;
        let files: Vec<BorrowedFd<'_>> =
            [&own].into_iter().chain(&files).map(AsFd::as_fd).collect();
        let setup = DeputySetup {
            name: Stat::read(self.pid)?.comm().unwrap_or_default().to_vec(),
            ..self.setup.clone()
        };
        let setup = match self.has_own_terminal {
            true => Setup::DeputyOfOwnTerminal(setup),
            false => Setup::Deputy(setup),
        };
        mailbox::send(own.as_fd(), &setup, &files)?;
        Ok((own, theirs))
    }

    /// Ends the committed `session`: the process executes the deputy with `mailbox`, and the others are killed.
    pub fn execute(
        &self,
        kernel: &mut dyn Kernel,
        session: u32,
        mailbox: BorrowedFd<'_>,
    ) -> io::Result<()> {
        let arguments = arguments(self.pid)?;
        // The program may have reached its soft limits, which it could have raised itself. A sandbox may have hard limits
        // under which no deputy starts.
        for (resource, least) in [
            (
                Resource::RLIMIT_NOFILE,
                self.sources.len() as u64 + SPARE_FILES,
            ),
            (Resource::RLIMIT_AS, LEAST_MEMORY),
            (Resource::RLIMIT_DATA, LEAST_MEMORY),
            (Resource::RLIMIT_STACK, LEAST_STACK),
            (Resource::RLIMIT_NPROC, 0),
            (Resource::RLIMIT_CPU, 0),
        ] {
            let hard = process::limit(self.pid, resource as u32)?.1.max(least);
            process::set_limit(self.pid, resource as u32, hard, hard)?;
        }
        let (files, deadline) = ([program::open()?, mailbox], Deadline::after(CONTINUE_LIMIT));
        loop {
            match kernel.deputy(session, self.pid, files, &arguments) {
                // The deputy stops again by itself.
                Err(error) if error.errno() == Some(libc::EAGAIN) && !deadline.has_passed() => {
                    job::queue_signal(
                        process::pidfd_open(self.pid)?.as_fd(),
                        libc::SIGCONT,
                        mailbox::WAKE,
                    )?;
                    thread::sleep(Duration::from_millis(1));
                }
                result => return result.map_err(io::Error::other),
            }
        }
    }
}

impl Source {
    /// Returns the file for the deputy. Other processes may share the open file of a pipe or terminal, and with it
    /// `O_NONBLOCK`, so the deputy gets one of its own.
    fn open(&self) -> io::Result<OwnedFd> {
        let copy = process::copy_descriptor((self.tid, self.fd))?;
        // A terminal that has hung up may be another session's by now.
        let is_revoked = terminal::termios(copy.as_fd())
            .is_err_and(|error| error.raw_os_error() == Some(libc::EIO));
        let Some(access) = self.access.filter(|_| !is_revoked) else {
            return Ok(copy);
        };
        match reopen(copy.as_fd(), access) {
            // A FIFO without a reader, to which no write blocks.
            Err(error) if error.raw_os_error() == Some(libc::ENXIO) => Ok(copy),
            result => result,
        }
    }
}

/// Opens the pipe or terminal of `fd` again, non-blocking. Duplicates any other.
pub(super) fn reopen(fd: BorrowedFd<'_>, access: i32) -> io::Result<OwnedFd> {
    if super::find::is_irreplaceable(fd)? {
        return fd.try_clone_to_owned();
    }
    let mut options = File::options();
    options
        .read(access != libc::O_WRONLY)
        .write(access != libc::O_RDONLY);
    options.custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY);
    Ok(options.open(procfs::path::own_fd(fd.as_raw_fd()))?.into())
}
