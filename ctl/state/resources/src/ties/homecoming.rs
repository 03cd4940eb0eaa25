// SPDX-License-Identifier: GPL-2.0
//! Lets a process that comes home take its deputy's place.
//!
//! Its parent waits for the deputy's task, so that very task has to become the process. The module recalls it: it executes
//! the vessel program, and forks the restore helper. The processes get the deputy's files, and the thaw puts back what was
//! [in transit](pmig_relay::homecoming). Until then the module can turn the task into a deputy with the same state again.
//!
//! The process runs beside its deputy instead, in a PID namespace, if one of its new PIDs, TIDs or pty numbers is taken, or
//! if it has changed its real UID, session, process group or root directory. So does one that has locked a file which is
//! served from a network file system, or whose source is restricted to users. Some things cannot be put back either: a
//! signal, a new or ending connection or a file descriptor in transit, and unread input of a terminal, a UDP socket or a
//! shared socket.

use crate::ties::deputy;
use nix::sys::stat::fstat;
use pmig_image::process::Image;
use pmig_image::ties::DeputyPlace;
use pmig_image::ties::TiesImage;
use pmig_image::tree::Tree;
use pmig_relay::homecoming::in_transit;
use pmig_relay::homecoming::InTransit;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program;
use pmig_relay::setup::DeputyState;
use pmig_relay::setup::Setup;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::ChannelSpec;
use pmig_relay::spec::Endpoint;
use pmig_relay::stream::Backlog;
use pmig_sys::deadline::Deadline;
use pmig_sys::file;
use pmig_sys::gone::is_shortage;
use pmig_sys::job;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::Recall;
use pmig_sys::net;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::status::Status;
use pmig_vessels::opener::access;
use pmig_wire::netlink::MAX_REQUEUED;
use pmig_wire::process::SESSION_OUTSIDE;
use pmig_wire::thread::NO_NEW_PRIVS;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

/// How long the deputy may be idle before it answers, and how long a terminal or socket to take the last output.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
const FLUSH_LIMIT: Duration = Duration::from_millis(500);
/// `SO_BUF_LOCK` (include/uapi/asm-generic/socket.h).
const BUFFER_LOCK: (i32, i32) = (libc::SOL_SOCKET, 72);

fn because<T>(reason: &str) -> io::Result<T> {
    Err(io::Error::other(reason))
}

/// Data that the thaw puts into a file.
#[derive(Debug)]
struct Requeue {
    file: OwnedFd,
    is_last: bool,
    parts: Vec<Vec<u8>>,
}

/// A deputy that waits to be recalled. It goes on if this is dropped before.
#[derive(Debug)]
pub struct Homecoming {
    place: Arc<DeputyPlace>,
    /// The inode numbers of the agent's end of its mailbox: as it is, and if the restore fails.
    mailboxes: [u64; 2],
    /// Its own end of the second, with its state in it.
    fallback: OwnedFd,
    requeues: Vec<Requeue>,
    _paused: OwnedFd,
}

impl Homecoming {
    /// Pauses the deputy `pid` of the frozen `tree`. The error says why the process cannot take its place.
    pub fn begin(tree: &Tree, image: &TiesImage, pid: u32) -> io::Result<Self> {
        let root = tree.place_of(pid).and_then(|at| tree.processes.get(at));
        let Some(root) = root.filter(|_| image.job.pid == pid && !image.state.has_exited) else {
            return because("it has exited, or has another PID than its deputy");
        };
        let stat = Stat::read(pid)?;
        check_tree(tree, image, root, &stat)?;
        check_deputy(tree, root)?;
        let mailbox = mailbox::of(pid)?;
        let (paused, theirs) = mailbox::pair()?;
        mailbox::send(mailbox.as_fd(), &Order::Yield, &[theirs.as_fd()])?;
        drop(theirs);
        if stat.state() == Some('T') {
            let pidfd = process::pidfd_open(pid)?;
            job::queue_signal(pidfd.as_fd(), libc::SIGCONT, mailbox::WAKE)?;
        }
        let (mut state, files) = flush(pid, paused.as_fd(), &image.state.backlog)?;
        let mut data = in_transit(&state, &image.state).or_else(because)?;
        let ids = state.setup.channels.iter().map(|spec| spec.id);
        let own: BTreeMap<ChannelId, &OwnedFd> = ids.zip(&files).collect();
        let (mut opened, mut requeues) = (Vec::new(), Vec::new());
        let relayed = image.files_by_channel();
        let gone = image.channels().filter(|spec| !own.contains_key(&spec.id));
        for spec in state.setup.channels.iter().chain(gone) {
            let data = data.remove(&spec.id).unwrap_or_default();
            let has_files = relayed.of(spec.id).next().is_some();
            let file = match own.get(&spec.id) {
                Some(file) => file.try_clone()?,
                None if has_files => ended(spec)?,
                None => continue,
            };
            for one in relayed.of(spec.id) {
                let of = tree.file(one.file).ok_or(io::ErrorKind::NotFound)?;
                opened.push((one.file, open(spec, &file, access(of))?));
            }
            requeues.extend(requeue(spec, file, data)?);
        }
        let has_terminal = image.channels().any(|spec| spec.endpoint.is_controlling());
        let sets_foreground =
            has_terminal && !state.is_background && image.job.foreground != image.job.group;
        state.setup.takes_foreground = sets_foreground;
        state.setup.pending = deputy::pending_signals(root);
        let (agent_end, fallback) = mailbox::pair()?;
        let all = [&agent_end].into_iter().chain(&files).map(AsFd::as_fd);
        let setup = Setup::Resumed(Box::new(state));
        mailbox::send(agent_end.as_fd(), &setup, &all.collect::<Vec<_>>())?;
        Ok(Self {
            place: Arc::new(DeputyPlace {
                pid,
                group: stat.group().ok_or(io::ErrorKind::InvalidData)?,
                sets_foreground,
                files: opened,
            }),
            mailboxes: [fstat(&mailbox)?.st_ino, fstat(&agent_end)?.st_ino],
            fallback,
            requeues,
            _paused: paused,
        })
    }

    /// Returns what the restore needs of the deputy.
    pub fn place(&self) -> Arc<DeputyPlace> {
        self.place.clone()
    }

    /// Returns by what [`mailbox::inode_of`] shows that the task is a deputy again, or still.
    pub fn mailboxes(&self) -> [u64; 2] {
        self.mailboxes
    }

    /// Makes the deputy execute the `vessel` program with its control memory, as the first vessel of `session`.
    pub fn recall(
        &self,
        kernel: &mut dyn Kernel,
        session: u32,
        vessel: [BorrowedFd<'_>; 2],
        stub: Range<u64>,
    ) -> io::Result<()> {
        let recall = Recall {
            pid: self.place.pid,
            stub,
            vessel,
            deputy: [program::open()?, self.fallback.as_fd()],
            arguments: &deputy::arguments(self.place.pid)?,
        };
        kernel.recall(session, recall).map_err(io::Error::other)?;
        for one in &self.requeues {
            for part in &one.parts {
                let done = kernel.requeue(session, one.file.as_fd(), one.is_last, part);
                done.map_err(io::Error::other)?;
            }
        }
        Ok(())
    }
}

/// Fails unless the processes fit below the deputy's task, in its session.
fn check_tree(tree: &Tree, image: &TiesImage, root: &Image, deputy: &Stat) -> io::Result<()> {
    let (pid, own) = (root.pid(), &root.process);
    let mut all = tree.processes.iter();
    let is_in_place = match deputy.session() == Some(pid) {
        true => {
            own.session.get() == pid && all.all(|one| one.process.outside & SESSION_OUTSIDE == 0)
        }
        false => own.outside & SESSION_OUTSIDE != 0,
    };
    let is_root = tree.place_of(own.parent_pid.get()).is_none();
    if !is_in_place || !is_root || image.job.group != pid || own.group.get() != pid {
        return because("it has left its session or process group");
    }
    let sharing = &root.sharing;
    let shared = [
        sharing.memory,
        sharing.actions,
        sharing.descriptors,
        sharing.directories,
    ];
    let is_odd = root.first_alive().map(|one| one.tid()) != Some(pid)
        || root.threads.iter().any(|one| one.trace.is_some())
        || shared.iter().any(|first| first.get() != 0);
    if is_odd {
        return because("its first thread has exited, is traced, or shares tables with a process");
    }
    if !tree.inner_numbers.is_empty() || !tree.spaces.is_empty() || tree.groups.len() > 1 {
        return because("it has namespaces or cgroups of its own");
    }
    Ok(())
}

/// Fails if the deputy has what a vessel could not get rid of.
fn check_deputy(tree: &Tree, root: &Image) -> io::Result<()> {
    let pid = root.pid();
    let identity = |pid, name| {
        let found = fs::metadata(procfs::path::of(pid, name))?;
        io::Result::Ok((found.dev(), found.ino()))
    };
    for name in [
        "root",
        "ns/cgroup",
        "ns/ipc",
        "ns/mnt",
        "ns/net",
        "ns/pid",
        "ns/user",
        "ns/uts",
    ] {
        if identity(pid, name)? != identity(std::process::id(), name)? {
            return because("the deputy has another root directory or namespace than the agent");
        }
    }
    // It is about to get privileges, and any user can give a memfd the program's name.
    if fs::metadata(procfs::path::exe(pid))?.uid() != 0 {
        return because("the deputy does not run the agent's program");
    }
    let status = Status::read(pid)?;
    let credentials = root.first_alive().and_then(|one| root.credentials_of(one));
    let uid = credentials.map(|one| one.credentials.uid.get());
    if uid != status.uids().map(|[real, ..]| real) {
        return because("it has changed its real UID");
    }
    let mut threads = tree.processes.iter().flat_map(|one| &one.threads);
    let is_free = threads.any(|one| one.thread.flags.get() & NO_NEW_PRIVS == 0);
    match is_free && status.field("NoNewPrivs:") != Some("0") {
        true => because("only some of its threads have no_new_privs"),
        false => Ok(()),
    }
}

/// Gives the deputy the proxy's last messages, and returns its state once only pipes have output left.
fn flush(
    pid: u32,
    deputy: BorrowedFd<'_>,
    backlog: &Backlog,
) -> io::Result<(DeputyState, Vec<OwnedFd>)> {
    let ask = |backlog: &Backlog| {
        // A deputy that does not know the order closes the socket.
        let old = |error| match is_shortage(&error) {
            true => error,
            false => io::Error::other("the deputy is of an earlier release"),
        };
        mailbox::send(deputy, backlog, &[]).map_err(old)?;
        mailbox::await_answer(pid, deputy, ANSWER_LIMIT)?;
        let (state, files) =
            mailbox::receive::<Result<DeputyState, String>>(deputy).map_err(old)?;
        io::Result::Ok((state.map_err(io::Error::other)?, files))
    };
    let (mut state, mut files) = ask(backlog)?;
    let (deadline, mut enlarged) = (Deadline::after(FLUSH_LIMIT), Vec::new());
    for (spec, file) in state.setup.channels.iter().zip(&files) {
        if let Some(bytes) = state.unwritten(spec).filter(|_| spec.endpoint.is_socket()) {
            enlarged.push(SendBuffer::enlarge(file.try_clone()?, bytes)?);
        }
    }
    let waits = |state: &DeputyState| {
        let mut all = state.setup.channels.iter();
        all.any(|spec| state.unwritten(spec).is_some())
    };
    while waits(&state) {
        if !deadline.pause(Duration::from_millis(1)) {
            return because("a terminal or socket did not take its output");
        }
        (state, files) = ask(&Backlog::default())?;
    }
    Ok((state, files))
}

/// A socket whose send buffer is larger until this is dropped.
struct SendBuffer {
    socket: OwnedFd,
    size: i32,
    locks: i32,
}

impl SendBuffer {
    fn enlarge(socket: OwnedFd, bytes: usize) -> io::Result<Self> {
        let size = net::number_option(socket.as_fd(), (libc::SOL_SOCKET, libc::SO_SNDBUF))?;
        let locks = net::number_option(socket.as_fd(), BUFFER_LOCK)?;
        let own = Self {
            socket,
            size,
            locks,
        };
        // Small messages take several times their length.
        let more = i32::try_from(bytes.saturating_mul(8)).unwrap_or(i32::MAX);
        own.set(size.saturating_add(more)).map(|()| own)
    }

    fn set(&self, size: i32) -> io::Result<()> {
        let name = (libc::SOL_SOCKET, libc::SO_SNDBUFFORCE);
        net::set_option(self.socket.as_fd(), name, &size.to_ne_bytes())
    }
}

impl Drop for SendBuffer {
    fn drop(&mut self) {
        // The kernel doubles the value. Neither fails for a socket that took the larger one.
        let _ = self.set(self.size / 2);
        let _ = net::set_option(self.socket.as_fd(), BUFFER_LOCK, &self.locks.to_ne_bytes());
    }
}

/// Returns what stands for a file that the deputy has closed, because its other end has.
fn ended(spec: &ChannelSpec) -> io::Result<OwnedFd> {
    let Endpoint::Pipe { is_input, .. } = spec.endpoint else {
        return because("a connection or terminal was ending");
    };
    let (reader, writer) = file::pipe()?;
    Ok(if is_input { reader } else { writer })
}

/// Returns an open file for the process. The deputy needs its own pipes and terminals to stay non-blocking.
fn open(spec: &ChannelSpec, file: &OwnedFd, access: i32) -> io::Result<OwnedFd> {
    match spec.endpoint.is_socket() {
        true => file.try_clone(),
        false => deputy::reopen(file.as_fd(), access)
            .or_else(|_| because("a FIFO or terminal cannot be opened again")),
    }
}

/// Returns what the thaw has to put into the file of a channel. A pipe has only one direction.
fn requeue(spec: &ChannelSpec, file: OwnedFd, data: InTransit) -> io::Result<Option<Requeue>> {
    if data == InTransit::default() {
        return Ok(None);
    }
    let is_possible = match spec.endpoint {
        Endpoint::Pipe { .. } => true,
        Endpoint::Unix { .. } | Endpoint::Tcp(_) => !spec.is_shared,
        _ => false,
    };
    let is_last = !data.output.is_empty();
    let parts: Vec<Vec<u8>> = match (is_last, spec.endpoint.has_messages()) {
        (false, true) => data.input,
        (false, false) => split(&data.input.concat()),
        (true, _) => split(&data.output),
    };
    if !is_possible || parts.iter().any(|part| part.len() > MAX_REQUEUED) {
        return because("input from a terminal, a shared socket or a large datagram was unread");
    }
    Ok(Some(Requeue {
        file,
        is_last,
        parts,
    }))
}

fn split(bytes: &[u8]) -> Vec<Vec<u8>> {
    bytes.chunks(MAX_REQUEUED).map(<[u8]>::to_vec).collect()
}
