// SPDX-License-Identifier: GPL-2.0
//! How an agent gets its end of a [mailbox](crate::mailbox) on a host that forbids `pidfd_getfd`, as Yama does with
//! `ptrace_scope` 3: it asks the relay for it.
//!
//! The relay has a pipe, which only a process with `CAP_SYS_PTRACE` can open through `/proc`, because no relay is dumpable.
//! The agent writes the abstract name of a listener and a secret into it. The relay connects, and sends the file descriptor
//! if it is told that secret: the name may be another process's by then. A stopped relay does not answer.

use crate::poll;
use nix::sys::epoll::Epoll;
use nix::sys::epoll::EpollCreateFlags;
use nix::sys::epoll::EpollEvent;
use nix::sys::epoll::EpollFlags;
use nix::sys::socket;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::AddressFamily;
use nix::sys::socket::SockFlag;
use nix::sys::socket::SockType;
use nix::sys::socket::UnixAddr;
use nix::sys::stat;
use nix::sys::stat::Mode;
use pmig_sys::deadline::Deadline;
use pmig_sys::file;
use pmig_sys::net::rights;
use pmig_sys::procfs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::time::Duration;

/// The mode that tells the pipe from one of the program that the process was before.
const MODE: u32 = 0o1200;
/// The length of the name, and of the secret.
const LENGTH: usize = 16;
/// How long either side waits for the other.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// The relay's side.
#[derive(Debug)]
pub(crate) struct Doorbell {
    reader: File,
    /// Readable while the pipe or the mailbox is.
    either: Epoll,
}

impl Doorbell {
    /// Returns it and the write end of its pipe, which the relay has to keep where the agent looks for it.
    pub(crate) fn new(mailbox: BorrowedFd<'_>) -> io::Result<(Self, OwnedFd)> {
        let (reader, writer) = file::pipe()?;
        stat::fchmod(&reader, Mode::from_bits_retain(MODE))?;
        let either = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        for fd in [reader.as_fd(), mailbox] {
            either.add(fd, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
        }
        let reader = reader.into();
        Ok((Self { reader, either }, writer))
    }

    /// Returns a file that is readable while the agent rings or the mailbox has an order.
    pub(crate) fn either(&self) -> BorrowedFd<'_> {
        self.either.0.as_fd()
    }

    /// Sends `file` to the agent that has rung.
    pub(crate) fn answer(&self, file: BorrowedFd<'_>) -> io::Result<()> {
        let mut ring = [0; 2 * LENGTH];
        (&self.reader).read_exact(&mut ring)?;
        let (name, secret) = ring.split_at(LENGTH);
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let agent = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
        socket::connect(agent.as_raw_fd(), &UnixAddr::new_abstract(name)?)?;
        poll::wait(&[agent.as_fd()], ANSWER_LIMIT)?;
        let mut told = [0; LENGTH];
        if nix::unistd::read(&agent, &mut told)? != LENGTH || told != secret {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        rights::send(agent.as_fd(), &[0], &[file])
    }
}

/// Asks the relay `pid`, which has the pipe at `fd`, for the agent's end of its mailbox.
pub(crate) fn ring(pid: u32, fd: i32) -> io::Result<OwnedFd> {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_PATH);
    let pipe = options.open(procfs::path::fd(pid, fd))?;
    if pipe.metadata()?.mode() != libc::S_IFIFO | MODE {
        return Err(io::Error::other("it is of an earlier release"));
    }
    let mut ring = [0; 2 * LENGTH];
    File::open("/dev/urandom")?.read_exact(&mut ring)?;
    let (name, secret) = ring.split_at(LENGTH);
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    let mut options = File::options();
    options.write(true).custom_flags(libc::O_NONBLOCK);
    let mut pipe = options.open(procfs::path::own_fd(pipe.as_raw_fd()))?;
    pipe.write_all(&ring)?;
    let deadline = Deadline::after(ANSWER_LIMIT);
    while !deadline.has_passed() {
        if !poll::wait(&[listener.as_fd()], deadline.left())? {
            continue;
        }
        let (mut relay, _) = listener.accept()?;
        if socket::getsockopt(&relay, PeerCredentials)?.pid() as u32 == pid {
            relay.set_read_timeout(Some(ANSWER_LIMIT))?;
            relay.write_all(secret)?;
            let (_, mut files) = rights::receive(relay.as_fd(), &mut [0])?;
            return files.pop().ok_or(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Err(io::Error::other("it is stopped or does not answer"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mailbox;

    #[test]
    fn the_agent_gets_the_mailbox_without_pidfd_getfd() -> io::Result<()> {
        let (own, agent_end) = mailbox::pair()?;
        let (doorbell, writer) = Doorbell::new(own.as_fd())?;
        let agent = std::thread::spawn(move || ring(std::process::id(), writer.as_raw_fd()));
        assert!(poll::wait(&[doorbell.either()], Duration::MAX)?);
        doorbell.answer(agent_end.as_fd())?;
        let got = agent.join().expect("no panic")?;
        assert_eq!(stat::fstat(got)?.st_ino, stat::fstat(agent_end)?.st_ino);
        Ok(())
    }

    #[test]
    fn a_listener_that_does_not_know_the_secret_gets_nothing() -> io::Result<()> {
        let (own, agent_end) = mailbox::pair()?;
        let (doorbell, writer) = Doorbell::new(own.as_fd())?;
        let name = format!("pmig-{:011}", std::process::id());
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        nix::unistd::write(&writer, &[name.as_bytes(), &[1; LENGTH]].concat())?;
        let other = std::thread::spawn(move || {
            let (mut relay, _) = listener.accept()?;
            relay.write_all(&[2; LENGTH])?;
            rights::receive(relay.as_fd(), &mut [0])
        });
        let refusal = doorbell.answer(agent_end.as_fd()).expect_err("refused");
        assert_eq!(refusal.kind(), io::ErrorKind::PermissionDenied);
        assert!(other.join().expect("no panic")?.1.is_empty());
        Ok(())
    }

    #[test]
    fn nothing_is_written_into_another_pipe() -> io::Result<()> {
        let (reader, writer) = file::pipe()?;
        assert!(ring(std::process::id(), writer.as_raw_fd()).is_err());
        assert_eq!(file::pipe_queued_bytes(reader.as_fd())?, 0);
        Ok(())
    }
}
