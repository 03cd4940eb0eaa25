// SPDX-License-Identifier: GPL-2.0
//! How an agent reaches a deputy or a proxy of its host.
//!
//! A mailbox is a socket pair. The relay keeps both ends, and any later agent takes a copy of one with `pidfd_getfd`. So
//! a relay needs no right to connect to anything, and nobody but root can reach it. Where that call is forbidden, the
//! agent asks the relay for the copy.
//!
//! A message is the count of its file descriptors as a `u32`, with as many further `u32`s as it takes to carry them. The
//! first is a memfd with the value in postcard encoding. The relay itself writes only [`Signs`] there, and
//! answers on a socket that comes with the order.

use crate::doorbell;
use crate::doorbell::Doorbell;
use crate::files::Grant;
use crate::files::JobRights;
use crate::files::StandIn;
use crate::poll::entry;
use crate::poll::wait;
use crate::setup::Setup;
use crate::spec::Forwarded;
use crate::spec::Origin;
use nix::sys::socket::socketpair;
use nix::sys::socket::AddressFamily;
use nix::sys::socket::MsgFlags;
use nix::sys::socket::SockFlag;
use nix::sys::socket::SockType;
use pmig_sys::gone::UnlessGone;
use pmig_sys::memory;
use pmig_sys::net::rights;
use pmig_sys::process;
use pmig_sys::procfs::stat::Stat;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde::Serialize;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::Write;
use std::mem::ManuallyDrop;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The fds at which a relay keeps the pipe of its [`Doorbell`], its own end, and the agent's end.
const DOORBELL: i32 = 0;
const OWN_END: i32 = 3;
const AGENT_END: u32 = 4;
/// From a relay: it has taken over its file descriptors, and closed all others.
pub const STARTED: u8 = 1;
/// From a deputy's witness: the deputy was killed, and its process group was not.
pub const ALONE: u8 = 2;
/// From a deputy, a proxy or a resumed file server: it has failed, and relays nothing any more. The cause follows.
const FAILED: u8 = 3;
/// From a deputy: it ends because its process has.
pub(crate) const FINISHED: u8 = 4;
/// From a file server: data is lost, and no client is left to tell. What the user is to be told follows.
const LOSS: u8 = 5;
/// The value of a `SIGCONT` that only wakes a deputy, and is not meant for its process.
pub const WAKE: u64 = u64::from_le_bytes(*b"pmigwake");

static HAS_SIGNED_LOSS: AtomicBool = AtomicBool::new(false);

/// An order of the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Use the stream socket that comes with this, instead of the last one.
    Link,
    /// Give up the other end.
    Sever,
    /// To a deputy's successor: the agent knows you, and the deputy may exit.
    Adopted,
    /// To a proxy: the processes are about to be committed, and this is their home node.
    Keep(Option<Origin>),
    /// To a proxy: answer with a [`crate::proxy::hand_over::Outline`] on the socket that comes with this. With `pause`,
    /// relay nothing until that socket is closed, and take [`crate::proxy::hand_over::Step`]s from it.
    Describe {
        /// Whether the processes are frozen for another migration.
        pause: bool,
    },
    /// To a proxy that was told to stay paused: the processes stay here after all.
    Resume,
    /// To a proxy: answer on the socket that comes with this, with `Result<scrollback, reason>` and a pty master. Leave
    /// the master alone until that socket is closed.
    Attach,
    /// To a file server: use the stream socket that comes with this for the client of this session.
    Session(u32),
    /// To a file server: these processes are frozen, and hold locks through the open files that come with this.
    Lend(Vec<u32>),
    /// To a deputy: relay nothing until the socket that comes with this is closed. Take each [`crate::stream::Backlog`] of
    /// the proxy from it, and answer with a `Result<DeputyState, String>`. To a file server: answer with `()` once the
    /// addresses of the processes' listeners are free, and leave them free until that socket is closed.
    Yield,
    /// To a deputy: close the socket that comes with this once the signals so far are written to the link.
    Flush,
    /// To a file server: each comes with its file, opened with `O_PATH`.
    Grant(Vec<Grant>),
    /// To the client of a view: serve the seccomp listener that comes with this.
    Intercept,
    /// To the server of a view: answer on the socket that comes with this with a `Result<Suspended, String>`, and exit.
    Suspend,
    /// To the server of a view: keep these for as long as a client has their processes.
    StandIns(Vec<StandIn>),
    /// To the client of a view: these are the [`StandIn::pid`]s of its processes, whose pidfds come with this.
    Members(Vec<u32>),
    /// To the server of a view: like [`Self::Yield`], for the PIDs of the stand-ins.
    YieldPids,
    /// To the server of a view: release the locks of the clients without a link. All their requests give `EIO`.
    DropLocks,
    /// Use the TCP socket that comes with this as a [direct link](crate::stream). A file server does so for this session.
    Direct(u32),
    /// To a file client: the processes are frozen and change no more files, so the restore may use its cache.
    Frozen,
    /// To a file server: no request gets more than these rights.
    Limit(JobRights),
    /// To a forwarder: relay the sockets that come with this.
    Forward(Vec<Forwarded>),
    /// To the forwarder at home: exit once all connections have ended.
    Retire,
    /// To a file client: the processes run, so it may do what would have lengthened their pause.
    Thawed,
}

/// Creates a socket pair that keeps the boundaries of messages.
pub fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    let (family, flags) = (AddressFamily::Unix, SockFlag::SOCK_CLOEXEC);
    Ok(socketpair(family, SockType::SeqPacket, None, flags)?)
}

/// Takes the agent's end of the mailbox of the relay `pid`.
pub fn of(pid: u32) -> io::Result<OwnedFd> {
    // Until `Startup::keep_only`, a deputy has the files of its process. The mailbox then replaces another eventfd.
    let link = |fd| std::fs::read_link(pmig_sys::procfs::path::fd(pid, fd));
    let spare = Path::new("anon_inode:[eventfd]");
    if link(libc::STDERR_FILENO)? != spare || link(AGENT_END as i32)? == spare {
        return Err(io::Error::other("it has not started"));
    }
    match process::copy_descriptor((pid, AGENT_END)) {
        Err(refusal) if refusal.kind() == io::ErrorKind::PermissionDenied => {
            let both = |error| io::Error::other(format!("pidfd_getfd: {refusal}; {error}"));
            doorbell::ring(pid, DOORBELL).map_err(both)
        }
        result => result,
    }
}

/// Returns the inode number of what [`of`] would return, without touching that file.
pub fn inode_of(pid: u32) -> io::Result<u64> {
    let link = pmig_sys::procfs::path::fd(pid, AGENT_END as i32);
    std::fs::metadata(link).map(|found| found.ino())
}

/// Sends a value and file descriptors, without blocking.
pub fn send(
    to: BorrowedFd<'_>,
    value: &impl Serialize,
    files: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let mut body = File::from(memory::memfd(c"pmig-mail", false)?);
    body.write_all(&postcard::to_vec(value).map_err(io::Error::other)?)?;
    body.rewind()?;
    let all = [&[body.as_fd()], files].concat();
    let count = (all.len() as u32).to_le_bytes();
    all.chunks(rights::MAX_FILES)
        .try_for_each(|some| rights::send(to, &count, some))
}

/// Receives what [`send`] has sent. The sender must be trusted.
pub fn receive<T: DeserializeOwned>(from: BorrowedFd<'_>) -> io::Result<(T, Vec<OwnedFd>)> {
    let mut files = Vec::new();
    loop {
        let mut count = [0; 4];
        let (length, some) = rights::receive(from, &mut count)?;
        if length != count.len() || some.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        files.extend(some);
        if files.len() >= u32::from_le_bytes(count) as usize {
            break;
        }
    }
    let mut body = Vec::new();
    File::from(files.remove(0)).read_to_end(&mut body)?;
    let value = postcard::from_bytes(&body).map_err(io::Error::other)?;
    Ok((value, files))
}

/// Waits until the relay `pid` has answered on `socket`. It fails once that has not run for a whole `limit`, or after 30 of them.
pub fn await_answer(pid: u32, socket: BorrowedFd<'_>, limit: Duration) -> io::Result<()> {
    /// Its user can keep a relay busy for ever.
    const MAX_PERIODS: usize = 30;
    let mut used = None;
    for _ in 0..MAX_PERIODS {
        // One that has exited has closed the socket.
        let now = Stat::read(pid)
            .unless_gone()?
            .and_then(|own| own.own_cpu_ticks());
        if used.replace(now) == Some(now) {
            break;
        }
        if wait(&[socket], limit)? {
            return Ok(());
        }
    }
    Err(io::Error::new(
        io::ErrorKind::TimedOut,
        "it does not answer",
    ))
}

/// Returns the next byte that a relay has written to its mailbox, if there is one.
pub fn next_sign(mailbox: BorrowedFd<'_>) -> Option<u8> {
    let mut sign = [0];
    let flags = MsgFlags::MSG_DONTWAIT;
    let length = nix::sys::socket::recv(mailbox.as_raw_fd(), &mut sign, flags);
    (length == Ok(1)).then_some(sign[0])
}

/// Fails unless the next sign is [`STARTED`], with the relay's cause if it has given one.
pub(crate) fn require_started(mailbox: BorrowedFd<'_>) -> io::Result<()> {
    let mut sign = [0; 512];
    let length = nix::sys::socket::recv(mailbox.as_raw_fd(), &mut sign, MsgFlags::MSG_DONTWAIT);
    match &sign[..length.unwrap_or(0)] {
        [STARTED] => Ok(()),
        [FAILED, cause @ ..] => Err(io::Error::other(format!(
            "it does not start: {}",
            String::from_utf8_lossy(cause)
        ))),
        _ => Err(io::Error::other("it does not start")),
    }
}

/// What a relay has written to its mailbox.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signs {
    /// See [`STARTED`].
    pub(crate) has_started: bool,
    /// See [`ALONE`].
    pub is_alone: bool,
    /// Whether a deputy ends because its process has.
    pub is_finished: bool,
    /// Why it relays nothing any more.
    pub failure: Option<String>,
    /// See [`sign_loss`].
    pub losses: Vec<String>,
    /// Whether no process has its end any more: neither the relay, nor a witness.
    pub is_closed: bool,
}

impl Signs {
    /// Adds what has come since the last call.
    pub fn read(&mut self, mailbox: BorrowedFd<'_>) {
        let mut sign = [0; 512];
        loop {
            let flags = MsgFlags::MSG_DONTWAIT;
            let length = nix::sys::socket::recv(mailbox.as_raw_fd(), &mut sign, flags);
            match length.map(|length| &sign[..length]) {
                Ok([]) => {
                    self.is_closed = true;
                    return;
                }
                Ok([STARTED]) => self.has_started = true,
                Ok([ALONE]) => self.is_alone = true,
                Ok([FINISHED]) => self.is_finished = true,
                Ok([FAILED, cause @ ..]) => {
                    self.failure = Some(String::from_utf8_lossy(cause).into_owned());
                }
                Ok([LOSS, text @ ..]) => self.losses.push(String::from_utf8_lossy(text).into()),
                // A relay that ends with an order unread causes `ECONNRESET` first.
                Ok(_) | Err(nix::errno::Errno::ECONNRESET) => {}
                Err(_) => return,
            }
        }
    }
}

/// Tells the agent why this relay has failed.
pub(crate) fn sign_failure(cause: &str) {
    sign(&[&[FAILED], cause.as_bytes()].concat());
}

/// Has the agent tell the user of data that this relay has lost.
pub fn sign_loss(text: &str) {
    HAS_SIGNED_LOSS.store(true, Ordering::Relaxed);
    sign(&[&[LOSS], text.as_bytes()].concat());
}

fn sign(bytes: &[u8]) {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    // The relay holds the other end itself, and writes only a few signs.
    let _ = nix::sys::socket::send(OWN_END, bytes, flags);
}

/// A relay's side of its mailbox. Both ends stay open until the process exits, so that a failure can be told.
#[derive(Debug)]
pub struct Mailbox {
    own: ManuallyDrop<OwnedFd>,
    agent_end: ManuallyDrop<OwnedFd>,
    doorbell: Option<Doorbell>,
}

impl Mailbox {
    /// Receives the setup, which comes with the agent's end first. That end replaces `spare`, which is [`AGENT_END`].
    pub(crate) fn open(own: OwnedFd, spare: OwnedFd) -> io::Result<(Self, Setup, Vec<OwnedFd>)> {
        let (own, mut agent_end) = (ManuallyDrop::new(own), ManuallyDrop::new(spare));
        let (setup, mut files) = receive(own.as_fd())?;
        if files.is_empty() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        nix::unistd::dup2(files.remove(0), &mut agent_end)?;
        // Few hosts need it, and there the agent reports that it is missing.
        let doorbell = Doorbell::new(own.as_fd()).ok();
        let doorbell =
            doorbell.and_then(|(new, pipe)| nix::unistd::dup2_stdin(pipe).ok().map(|()| new));
        let mailbox = Self {
            own,
            agent_end,
            doorbell,
        };
        Ok((mailbox, setup, files))
    }

    /// Returns what to wait for.
    pub fn entry(&self) -> libc::pollfd {
        let either = self.doorbell.as_ref().map(Doorbell::either);
        entry(either.unwrap_or(self.own.as_fd()), libc::POLLIN)
    }

    /// Returns whether [`Self::next`] would not wait.
    pub fn has_order(&self) -> io::Result<bool> {
        wait(&[self.own.as_fd()], Duration::ZERO)
    }

    /// Returns the next order and its socket. One that this version does not know is dropped.
    pub fn next(&self) -> Option<(Order, Option<OwnedFd>)> {
        let (order, mut files) = self.next_with_files()?;
        Some((order, files.pop()))
    }

    /// Returns the next order and all its file descriptors.
    pub fn next_with_files(&self) -> Option<(Order, Vec<OwnedFd>)> {
        if let Some(doorbell) = &self.doorbell
            && !wait(&[self.own.as_fd(), doorbell.either()], Duration::MAX).ok()?
        {
            // The agent rings again.
            let _ = doorbell.answer(self.agent_end.as_fd());
            return None;
        }
        receive(self.own.as_fd()).ok()
    }

    /// Returns whether the agent has yet to read of a [loss](sign_loss), which would end with this process.
    pub fn has_unread_loss(&self) -> io::Result<bool> {
        Ok(HAS_SIGNED_LOSS.load(Ordering::Relaxed)
            && wait(&[self.agent_end.as_fd()], Duration::ZERO)?)
    }

    /// Writes one of the [`Signs`].
    pub fn sign(&self, byte: u8) {
        sign(&[byte]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn only_a_relay_that_runs_gets_more_time() -> io::Result<()> {
        // The first answers after more CPU time than the limit.
        let busy = "import os, time\nwhile time.process_time() < 2.5: pass\nos.write(0, b'.')";
        for (program, expected) in [
            (busy, None),
            ("import os; os.read(0, 1)", Some(io::ErrorKind::TimedOut)),
        ] {
            let (own, theirs) = pair()?;
            let mut relay = Command::new("python3")
                .args(["-Ic", program])
                .stdin(theirs)
                .spawn()?;
            let result = await_answer(relay.id(), own.as_fd(), Duration::from_secs(2));
            assert_eq!(result.err().map(|error| error.kind()), expected);
            drop(own);
            assert!(relay.wait()?.success());
        }
        Ok(())
    }
}
