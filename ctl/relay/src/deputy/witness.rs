// SPDX-License-Identifier: GPL-2.0
//! The witness: a child of the deputy that tells a signal for the process group from one for the process alone.
//!
//! No `siginfo` says which it was, and the process's descendants must get only the first kind. The kernel signals the
//! newest member of a group first (`__kill_pgrp_info()`), so the witness has its copy by the time the deputy asks.

use crate::mailbox;
use crate::mailbox::Mailbox;
use nix::sys::prctl;
use pmig_sys::job;
use pmig_sys::job::Forker;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// How long the deputy waits for an answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// The deputy's handle of its witness.
#[derive(Debug)]
pub(super) struct Witness {
    pid: u32,
    socket: UnixStream,
}

impl Witness {
    /// Forks the witness, which closes `files`. Returns `None` if no more processes are allowed.
    pub(super) fn start<T>(
        forker: &Forker,
        mailbox: Mailbox,
        files: T,
    ) -> io::Result<(Option<Self>, Mailbox, T)> {
        let (socket, other) = UnixStream::pair()?;
        socket.set_read_timeout(Some(ANSWER_LIMIT))?;
        let witness = match forker.fork() {
            Ok(None) => {
                drop((socket, files));
                serve(other, &mailbox)
            }
            Ok(Some(pid)) => Some(Self { pid, socket }),
            Err(_) => None,
        };
        Ok((witness, mailbox, files))
    }

    /// Returns whether it has got this signal too, or `None` if it does not answer.
    pub(super) fn has_seen(&mut self, signal: i32) -> Option<bool> {
        let mut answer = [signal as u8];
        self.socket.write_all(&answer).ok()?;
        self.socket.read_exact(&mut answer).ok()?;
        Some(answer != [0])
    }

    /// Returns whether it has not been reaped.
    pub(super) fn exists(&self) -> bool {
        job::has_child(self.pid, false)
    }

    /// Continues it after a `SIGSTOP` of the process group.
    pub(super) fn wake(&self) {
        // It is a child that has not been reaped.
        let _ = job::kill(self.pid as i32, libc::SIGCONT);
    }

    pub(super) fn end(self) {
        // It is a child that has not been reaped.
        let _ = job::kill(self.pid as i32, libc::SIGKILL);
        job::reap(self.pid);
    }
}

fn serve(mut deputy: UnixStream, mailbox: &Mailbox) -> ! {
    // Only for `ps` and `killall`.
    let _ = prctl::set_name(c"pmig-witness");
    let mut signal = [0];
    while deputy.read_exact(&mut signal).is_ok() {
        let answer = u8::from(job::take_signal(signal[0].into()));
        // The next read fails too.
        let _ = deputy.write_all(&[answer]);
    }
    // A deputy that exits kills its witness first.
    mailbox.sign(mailbox::ALONE);
    std::process::exit(0)
}
