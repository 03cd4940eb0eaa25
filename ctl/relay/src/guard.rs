// SPDX-License-Identifier: GPL-2.0
//! A guard: a process that has a program as its executable, and runs none of it. So the kernel fails each write access to
//! that file with `ETXTBSY`.
//!
//! The module could deny those too, but could then not be upgraded while a visitor runs. The guards of a server are forked
//! from a small process, which has none of its files.

use crate::mailbox;
use crate::program;
use crate::program::GUARD;
use crate::setup::Setup;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::socket;
use nix::unistd;
use pmig_sys::exe_file;
use pmig_sys::job::Forker;
use pmig_sys::sync::lock;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::sync::Mutex;

/// The socket with which a guard ends. A drop waits for that.
#[derive(Debug)]
pub struct Guard(OwnedFd);

fn wait_for_end(socket: &OwnedFd) {
    while unistd::read(socket, &mut [0]) == Err(Errno::EINTR) {}
}

impl Guard {
    /// Fails with `ETXTBSY` if `program` is open for writing. The calling thread must have root's rights.
    pub fn new(program: BorrowedFd<'_>) -> io::Result<Self> {
        static PARENT: Mutex<Option<OwnedFd>> = Mutex::new(None);
        let (own, theirs) = mailbox::pair()?;
        let ask = |parent: &OwnedFd| mailbox::send(parent.as_fd(), &(), &[program, theirs.as_fd()]);
        let mut parent = lock(&PARENT);
        // It may have been killed.
        if parent.as_ref().is_none_or(|parent| ask(parent).is_err()) {
            let (requests, end) = mailbox::pair()?;
            program::spawn_as(None, GUARD.to_bytes(), &Setup::Guards, end)?;
            ask(parent.insert(requests))?;
        }
        drop((parent, theirs));
        match mailbox::receive(own.as_fd())?.0 {
            0 => Ok(Self(own)),
            libc::EACCES => Err(Errno::ETXTBSY.into()),
            number => Err(io::Error::from_raw_os_error(number)),
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // An exit releases the executable before it closes the files (`do_exit()`, kernel/exit.c).
        if socket::shutdown(self.0.as_raw_fd(), socket::Shutdown::Write).is_ok() {
            wait_for_end(&self.0);
        }
    }
}

/// Forks a guard for each request, until the server ends.
pub(crate) fn serve(forker: &Forker, requests: OwnedFd) -> io::Result<()> {
    prctl::set_name(GUARD)?;
    forker.reap_automatically();
    exe_file::unmap(forker)?;
    loop {
        let ((), files) = mailbox::receive(requests.as_fd())?;
        let [program, socket] = files.try_into().or(Err(io::ErrorKind::InvalidData))?;
        let answer = |result: io::Result<()>| {
            let error = result.err();
            let number = error.map_or(0, |error| error.raw_os_error().unwrap_or(libc::EIO));
            mailbox::send(socket.as_fd(), &number, &[])
        };
        match forker.fork() {
            Ok(Some(_)) => {}
            Ok(None) => {
                drop(requests);
                answer(exe_file::replace(forker, program.as_fd(), GUARD))?;
                wait_for_end(&socket);
                // The server takes its close for the end.
                std::mem::forget(socket);
                return Ok(());
            }
            Err(error) => answer(Err(error))?,
        }
    }
}
