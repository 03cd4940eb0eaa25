// SPDX-License-Identifier: GPL-2.0
//! Keeps a [stand-in](crate::stand_in) for each process that was here at the first migration and that a client still has.
//!
//! A PID is free only once the frozen copy is reaped, which post-copy delays. So one that is in use is tried again.

use crate::credentials;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal;
use nix::sys::signalfd::SfdFlags;
use nix::sys::signalfd::SignalFd;
use pmig_relay::files::FilesSetup;
use pmig_relay::files::StandIn;
use pmig_relay::mailbox;
use pmig_relay::poll;
use pmig_relay::program;
use pmig_relay::setup::Setup;
use pmig_sys::job;
use pmig_sys::process;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::time::Instant;

/// The bounds of the pause between two attempts, which grows with the time since the first.
const PAUSES: [Duration; 2] = [Duration::from_millis(2), Duration::from_secs(1)];

struct Entry {
    of: StandIn,
    is_wanted: bool,
    /// Where the running stand-in writes its signals.
    socket: Option<OwnedFd>,
}

pub(super) struct StandIns {
    all: Vec<Entry>,
    children: SignalFd,
    wanted_at: Instant,
    due_at: Option<Instant>,
}

impl Entry {
    fn start(&mut self) -> io::Result<()> {
        let (own, theirs) = mailbox::pair()?;
        let setup = Setup::Files(FilesSetup::StandIn(self.of.clone()));
        let arguments = self
            .of
            .arguments
            .strip_suffix(&[0])
            .unwrap_or(&self.of.arguments);
        let pid = Some(self.of.host_pid);
        match credentials::as_root(|| program::spawn_as(pid, arguments, &setup, theirs)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result.map(|()| self.socket = Some(own)),
        }
    }

    /// Its PID is free afterwards.
    fn end(&mut self) {
        if self.socket.take().is_some() {
            // It is a child, and not reaped yet.
            let _ = credentials::as_root(|| job::kill(self.of.host_pid as i32, libc::SIGKILL));
            job::reap(self.of.host_pid);
        }
    }
}

impl StandIns {
    /// Before this process has a second thread.
    pub(super) fn new() -> io::Result<Self> {
        let set = SigSet::from(Signal::SIGCHLD);
        set.thread_block()?;
        Ok(Self {
            all: Vec::new(),
            children: SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?,
            wanted_at: Instant::now(),
            due_at: None,
        })
    }

    pub(super) fn add(&mut self, all: Vec<StandIn>) {
        self.all.extend(all.into_iter().map(|of| Entry {
            of,
            is_wanted: false,
            socket: None,
        }));
    }

    /// Chooses by [`StandIn::pid`] those that are to exist, and ends the others.
    pub(super) fn want(&mut self, is_wanted: impl Fn(u32) -> bool) {
        for one in &mut self.all {
            one.is_wanted = is_wanted(one.of.pid);
            if !one.is_wanted {
                one.end();
            }
        }
        (self.wanted_at, self.due_at) = (Instant::now(), Some(Instant::now()));
    }

    /// Returns when [`Self::start_next`] is due.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.due_at
            .map(|at| at.saturating_duration_since(Instant::now()))
    }

    /// Starts one that is missing. Requests are served in between.
    pub(super) fn start_next(&mut self) -> io::Result<()> {
        if self.timeout() != Some(Duration::ZERO) {
            return Ok(());
        }
        let all = self.all.iter_mut();
        let mut missing = all
            .filter(|one| one.is_wanted && one.socket.is_none())
            .peekable();
        let pause = (self.wanted_at.elapsed() / 16).clamp(PAUSES[0], PAUSES[1]);
        self.due_at = missing.peek().map(|_| Instant::now() + pause);
        if let Some(one) = missing.find(|one| !process::is_pid_allocated(one.of.host_pid)) {
            one.start()?;
            self.due_at = Some(Instant::now());
        }
        Ok(())
    }

    pub(super) fn entries(&self) -> Vec<libc::pollfd> {
        let sockets = self.all.iter().filter_map(|one| one.socket.as_ref());
        let all = [self.children.as_fd()]
            .into_iter()
            .chain(sockets.map(AsFd::as_fd));
        all.map(|fd| poll::entry(fd, libc::POLLIN)).collect()
    }

    /// Returns the signals that they have got, each with a [`StandIn::pid`], or the failure of one.
    pub(super) fn take_signals(&mut self) -> Vec<io::Result<(u32, i32)>> {
        let mut found = Vec::new();
        for one in &self.all {
            let next = || mailbox::next_sign(one.socket.as_ref()?.as_fd());
            found.extend(std::iter::from_fn(next).map(|signal| Ok((one.of.pid, signal.into()))));
        }
        while let Ok(Some(_)) = self.children.read_signal() {}
        while let Ok(Some((pid, status))) = job::next_child_event() {
            let Some(index) = self.all.iter().position(|one| one.of.host_pid == pid) else {
                continue;
            };
            if libc::WIFSTOPPED(status) {
                found.push(Ok((self.all[index].of.pid, libc::SIGSTOP)));
            } else if !libc::WIFCONTINUED(status) {
                let is_killed =
                    libc::WIFSIGNALED(status) && libc::WTERMSIG(status) == libc::SIGKILL;
                let signal = (self.all.remove(index).of.pid, libc::SIGKILL);
                let failure = || {
                    io::Error::other(format!(
                        "the stand-in {pid} has ended with the wait status {status}"
                    ))
                };
                found.push(is_killed.then_some(signal).ok_or_else(failure));
            }
        }
        found
    }
}
