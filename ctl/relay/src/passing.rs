// SPDX-License-Identifier: GPL-2.0
//! Relays the file descriptors that are passed over a relayed unix socket (`SCM_RIGHTS`).
//!
//! A pipe or a connected unix socket becomes a new channel. For any other file the receiver gets `MSG_CTRUNC`. The kernel
//! sets that only for descriptors that do not fit (`scm_detach_fds()`, net/core/scm.c), so the message is filled up with
//! an empty pipe.

use crate::channel::Channel;
use crate::channel::Side;
use crate::datagram::grow_send_buffer;
use crate::flow::Flow;
use crate::frame::Notice;
use crate::message::Event;
use crate::message::Message;
use crate::poll;
use crate::spec::ChannelId;
use crate::spec::ChannelSpec;
use crate::spec::Endpoint;
use crate::stream::Stream;
use nix::errno::Errno;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::fcntl::OFlag;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::AddressFamily;
use nix::sys::socket::SockFlag;
use nix::sys::socket::SockType;
use nix::sys::socket::UnixAddr;
use nix::sys::stat::fstat;
use nix::sys::stat::Mode;
use pmig_sys::file;
use pmig_sys::job;
use pmig_sys::net::rights;
use pmig_sys::process;
use pmig_sys::procfs;
use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// The ID of a passed channel has one of these bits, and below them the sequence number of its announcement.
const FROM_HOME: ChannelId = 1 << 30;
pub(crate) const FROM_PROCESS: ChannelId = 1 << 31;

/// The file descriptors of one message. `None` stands for a file that is not relayed.
type Files = Vec<Option<OwnedFd>>;

/// What is being passed over one channel.
#[derive(Debug, Default)]
pub(crate) struct Passing {
    /// For the next data that arrives.
    announced: Files,
    /// Each with the total cost of what was received before its data.
    queued: VecDeque<(u64, Files)>,
    /// The new channels, until their set takes them.
    pub(crate) channels: Vec<Channel>,
    /// The UID and GID of the process at the other end of a unix socket, if the relay's own must not show.
    pub(crate) sender: Option<[u32; 2]>,
}

/// Runs `work` with these effective IDs. The real UID must be 0.
fn as_user<T>([uid, gid]: [u32; 2], work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let own = (
        nix::unistd::geteuid().as_raw(),
        nix::unistd::getegid().as_raw(),
    );
    if own == (uid, gid) {
        return work();
    }
    let set = |(uid, gid)| {
        process::set_thread_effective_ids(0, nix::unistd::getegid().as_raw())?;
        process::set_thread_effective_ids(uid, gid)
    };
    let result = set((uid, gid)).and_then(|()| work());
    if set(own).is_err() {
        // Nothing else may run with those rights.
        std::process::abort();
    }
    result
}

/// Sends on a unix socket.
pub(crate) fn send_for(
    sender: Option<[u32; 2]>,
    socket: &OwnedFd,
    data: &[u8],
    files: &[BorrowedFd<'_>],
) -> io::Result<usize> {
    let send = || rights::send_as(socket.as_fd(), data, files, sender);
    sender.map_or_else(send, |ids| as_user(ids, send))
}

impl Passing {
    pub(crate) fn is_idle(&self) -> bool {
        self.announced.is_empty() && self.queued.is_empty() && self.channels.is_empty()
    }

    /// Attaches what was announced to the data at `position`.
    pub(crate) fn attach(&mut self, position: u64) {
        if !self.announced.is_empty() {
            let files = std::mem::take(&mut self.announced);
            self.queued.push_back((position, files));
        }
    }

    /// Closes the files, whose data will not be written.
    pub(crate) fn discard(&mut self) {
        self.announced.clear();
        self.queued.clear();
    }

    /// Closes the files of the data at `position`, which are not to be sent.
    pub(crate) fn discard_at(&mut self, position: u64) {
        if self.queued.front().is_some_and(|(own, _)| *own == position) {
            self.queued.pop_front();
        }
    }

    /// Lets the socket that was last announced send messages as large as its original could.
    pub(crate) fn grow_last(&self, size: u32, stream: &mut Stream) {
        let last = self.announced.last().and_then(Option::as_ref);
        if last.is_some_and(|socket| grow_send_buffer(socket, size as usize).is_err()) {
            stream.report("a passed socket has lost the size of its send buffer");
        }
    }

    /// Sends the data at `position` with its files, and returns the count. Returns `None` if it has no files.
    pub(crate) fn send(
        &mut self,
        socket: &OwnedFd,
        position: u64,
        data: &[u8],
    ) -> Option<io::Result<usize>> {
        let (_, files) = self.queued.front().filter(|(own, _)| *own == position)?;
        let mut all: Vec<_> = files
            .iter()
            .map_while(|one| Some(one.as_ref()?.as_fd()))
            .collect();
        let filler = (all.len() < files.len())
            .then(file::pipe)
            .and_then(Result::ok);
        let filler = filler.map(|(reader, _)| reader);
        if let Some(filler) = &filler {
            all.resize(rights::MAX_FILES, filler.as_fd());
        }
        let sent = send_for(self.sender, socket, data, &all);
        if sent.is_ok() {
            self.queued.pop_front();
        }
        Some(sent)
    }
}

/// Returns what a passed file is relayed as, and the file descriptor to use for that.
fn describe(file: OwnedFd, side: Side) -> Option<(Endpoint, OwnedFd)> {
    let flags = OFlag::from_bits_retain(fcntl(&file, FcntlArg::F_GETFL).ok()?);
    let access = flags & OFlag::O_ACCMODE;
    match fstat(&file).ok()?.st_mode & libc::S_IFMT {
        _ if flags.intersects(OFlag::O_PATH | OFlag::O_DIRECT) => None,
        libc::S_IFIFO if access != OFlag::O_RDWR => {
            let endpoint = Endpoint::Pipe {
                is_input: (access == OFlag::O_RDONLY) == (side == Side::Home),
                capacity: file::pipe_size(file.as_fd()).ok()? as u32,
                has_both_ends: false,
            };
            // The sender may have kept the open file, whose `O_NONBLOCK` must not change. Another user's pipe cannot be
            // opened again: see `Channel::ensure_ready`.
            let how = access | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
            let link = procfs::path::own_fd(file.as_raw_fd());
            Some((
                endpoint,
                nix::fcntl::open(link.as_str(), how, Mode::empty()).unwrap_or(file),
            ))
        }
        libc::S_IFSOCK => {
            socket::getpeername::<UnixAddr>(file.as_raw_fd()).ok()?;
            let peer = socket::getsockopt(&file, sockopt::PeerCredentials).ok()?;
            let endpoint = Endpoint::Unix {
                kind: socket::getsockopt(&file, sockopt::SockType).ok()? as i32,
                names: Default::default(),
                peer_ids: [peer.uid(), peer.gid()],
            };
            Some((endpoint, file))
        }
        _ => None,
    }
}

/// Creates the relay's end of a passed channel, and the receiver's.
fn create(endpoint: &Endpoint, side: Side) -> io::Result<(OwnedFd, OwnedFd)> {
    match *endpoint {
        Endpoint::Pipe { is_input, .. } => {
            let (reader, writer) = file::pipe()?;
            let ends = match is_input == (side == Side::Home) {
                true => (reader, writer),
                false => (writer, reader),
            };
            fcntl(&ends.0, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
            fcntl(&ends.1, FcntlArg::F_SETFL(OFlag::empty()))?;
            Ok(ends)
        }
        Endpoint::Unix { kind, .. } => {
            let (kind, flags) = (SockType::try_from(kind)?, SockFlag::SOCK_CLOEXEC);
            Ok(socket::socketpair(AddressFamily::Unix, kind, None, flags)?)
        }
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}

impl Channel {
    /// Returns whether it was passed over another channel.
    pub(crate) fn was_passed(&self) -> bool {
        self.spec.id >= FROM_HOME
    }

    /// Fails with `EAGAIN` where a pipe without `O_NONBLOCK` would block.
    pub(crate) fn ensure_ready(&self, events: i16) -> nix::Result<()> {
        let mut entry = [poll::entry(self.fd.as_fd(), events)];
        let is_ready = |entry: &mut [libc::pollfd; 1]| {
            job::poll(entry, Some(Duration::ZERO)).is_ok() && entry[0].revents != 0
        };
        (!(self.was_passed() || self.is_blocking) || is_ready(&mut entry))
            .then_some(())
            .ok_or(Errno::EAGAIN)
    }

    /// Announces the files that came with the data which is sent next. `is_truncated` says that there were more.
    pub(crate) fn announce(
        &mut self,
        files: Vec<OwnedFd>,
        is_truncated: bool,
        stream: &mut Stream,
    ) {
        let count = files.len();
        let all: Vec<_> = files
            .into_iter()
            .map_while(|file| describe(file, self.side))
            .collect();
        let is_whole = all.len() == count && !is_truncated;
        for (endpoint, fd) in all {
            let origin = if self.side == Side::Home {
                FROM_HOME
            } else {
                FROM_PROCESS
            };
            let spec = ChannelSpec {
                id: origin | (stream.next_sequence() as ChannelId % FROM_HOME),
                endpoint,
                is_shared: false,
            };
            self.tell(stream, Event::Passed(Some(spec.clone())));
            // A stream socket takes data of any length.
            let size = socket::getsockopt(&fd, sockopt::SndBuf).ok();
            if let Some(size) = size.filter(|_| spec.endpoint.has_messages()) {
                self.tell(stream, Event::PassedSendBuffer(size as u32));
            }
            let mut channel = Channel::new(spec, self.side, fd, Flow::default());
            // Both ends of a pipe have one inode.
            channel.identity = fstat(&channel.fd).ok().map(|own| own.st_ino);
            channel.passing.sender = self.passing.sender;
            self.passing.channels.push(channel);
        }
        if !is_whole {
            self.tell(stream, Event::Passed(None));
            let text = "a file descriptor that was passed over a relayed unix socket cannot be relayed: the receiver gets MSG_CTRUNC";
            stream.notify(&Notice::Log(text.to_owned()));
        }
    }

    /// Creates the file that the other end has announced.
    pub(crate) fn accept_passed(&mut self, spec: Option<ChannelSpec>, stream: &mut Stream) {
        let has_room =
            !self.flow.is_written_out && self.passing.announced.len() < rights::MAX_FILES;
        let wanted = spec
            .as_ref()
            .filter(|spec| has_room && !spec.is_shared && spec.id >= FROM_HOME);
        let ends = wanted.and_then(|spec| self.as_peer(|| create(&spec.endpoint, self.side)).ok());
        let file = match (spec, ends) {
            (Some(spec), Some((own, theirs))) => {
                let mut channel = Channel::new(spec, self.side, own, Flow::default());
                channel.identity = fstat(&theirs).ok().map(|own| own.st_ino);
                channel.passing.sender = self.passing.sender;
                self.passing.channels.push(channel);
                Some(theirs)
            }
            (spec, _) => {
                for event in [Event::Closed, Event::End] {
                    spec.iter()
                        .for_each(|spec| stream.send(&Message::Channel(spec.id, event.clone())));
                }
                None
            }
        };
        self.passing.announced.extend(has_room.then_some(file));
    }

    /// Creates files as the peer of this socket. A socket of the proxy, which is root, would vouch for root.
    fn as_peer<T>(&self, create: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let ids = match self.passing.sender {
            Some(ids) => ids,
            None if self.side == Side::Home => return create(),
            None => {
                let peer = socket::getsockopt(&self.fd, sockopt::PeerCredentials)?;
                [peer.uid(), peer.gid()]
            }
        };
        as_user(ids, create)
    }
}
