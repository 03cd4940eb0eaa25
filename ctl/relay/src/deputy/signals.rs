// SPDX-License-Identifier: GPL-2.0
//! Forwards the deputy's signals to its process.
//!
//! The kernel also sends signals for what the frozen copy has left behind: its timers, its killed children, the files that it
//! owned, and a pty of its own that hangs up. All of those live on with the process. So of the kernel's signals only the
//! ones of a known outside [`Cause`] are forwarded.

use crate::channels::Channels;
use crate::deputy::witness::Witness;
use crate::frame::Kind;
use crate::mailbox;
use crate::message::Message;
use crate::message::Scope;
use crate::poll;
use nix::sys::signalfd::siginfo;
use nix::sys::signalfd::SignalFd;
use pmig_sys::job;
use std::io;
use std::os::fd::AsFd;

/// The signals of the terminal's keys.
const KEYS: [i32; 3] = [libc::SIGINT, libc::SIGQUIT, libc::SIGTSTP];
/// The stop signals that can be caught.
const STOPS: [i32; 3] = [libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];
/// The signals with which a shutdown ends processes.
const ENDINGS: [i32; 2] = [libc::SIGTERM, libc::SIGHUP];

/// The signal state of a deputy. All signals are blocked.
#[derive(Debug)]
pub(super) struct Signals {
    fd: SignalFd,
    pub(super) witness: Option<Witness>,
    /// How many `SIGCONT`s it has forwarded.
    pub(super) continues: u64,
    /// Whether a stop signal has been forwarded since the last of those.
    has_forwarded_stop: bool,
    /// The last signal, if it was one of [`ENDINGS`].
    ending: Option<i32>,
    /// Whether the controlling terminal has moved with the process.
    had_own_terminal: bool,
}

/// Why the deputy has got a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// Another process, the terminal or job control.
    Outside,
    /// Signal-driven I/O, on a file of the frozen copy or on a relayed one.
    Io,
    /// Anything else, such as the agent's wake-up.
    Own,
}

fn cause(info: &siginfo, had_own_terminal: bool) -> Cause {
    let number = info.ssi_signo as i32;
    match (info.ssi_code, number) {
        (libc::SI_QUEUE, _) if info.ssi_ptr == mailbox::WAKE => Cause::Own,
        (libc::SI_USER, _) if info.ssi_pid == std::process::id() => Cause::Own,
        (libc::SI_TIMER | libc::SI_MESGQ, _) => Cause::Own,
        (libc::SI_SIGIO, _) | (libc::SI_KERNEL, libc::SIGIO | libc::SIGURG) => Cause::Io,
        (..=0, _) => Cause::Outside,
        // The last close of the master sends both (`tty_signal_session_leader()`), at any time after the commit.
        (libc::SI_KERNEL, libc::SIGHUP | libc::SIGCONT) if had_own_terminal => Cause::Own,
        (libc::SI_KERNEL, libc::SIGCONT | libc::SIGWINCH) => Cause::Outside,
        (libc::SI_KERNEL, _) if [&KEYS[..], &STOPS, &ENDINGS].concat().contains(&number) => {
            Cause::Outside
        }
        (libc::SI_KERNEL, _) | (_, libc::SIGCHLD) => Cause::Own,
        // `F_SETSIG`
        _ => Cause::Io,
    }
}

impl Signals {
    /// Takes over from the program. Of the signals that are pending, those in `moved` have gone with it. The others were
    /// sent since the commit.
    pub(super) fn new(
        moved: u64,
        had_own_terminal: bool,
        continues: u64,
        channels: &mut Channels,
    ) -> io::Result<Self> {
        job::disarm_timers();
        let mut signals = Self {
            fd: job::catch_signals()?,
            witness: None,
            continues,
            has_forwarded_stop: false,
            ending: None,
            had_own_terminal,
        };
        while let Ok(Some(info)) = signals.fd.read_signal() {
            let has_moved = moved >> (info.ssi_signo - 1) & 1 != 0;
            if cause(&info, had_own_terminal) == Cause::Outside && !has_moved {
                signals.forward_one(&info, channels);
            }
        }
        reap_children();
        Ok(signals)
    }

    pub(super) fn end_witness(&mut self) {
        if let Some(witness) = self.witness.take() {
            witness.end();
        }
    }

    /// Returns what to wait for. While the proxy does not keep up, signals stay pending and merge.
    pub(super) fn entry(&self, has_room: bool) -> libc::pollfd {
        poll::entry(self.fd.as_fd(), if has_room { libc::POLLIN } else { 0 })
    }

    /// Forwards the pending signals. Returns whether a `SIGCONT` was among them.
    pub(super) fn forward(&mut self, channels: &mut Channels) -> bool {
        let before = self.continues;
        while let Ok(Some(info)) = self.fd.read_signal() {
            let number = info.ssi_signo as i32;
            if let Some(witness) = self.witness.as_ref().filter(|_| number == libc::SIGCONT) {
                witness.wake();
            }
            match cause(&info, self.had_own_terminal) {
                Cause::Outside => self.forward_one(&info, channels),
                // Shared input stays at home until the process reads, so its own file cannot signal it.
                Cause::Io if channels.iter().any(|one| one.flow.is_offered) => {
                    self.forward_one(&info, channels)
                }
                // The witness's copy would be taken for that of a later signal.
                Cause::Io => drop(self.is_for_group(number)),
                Cause::Own if number == libc::SIGCHLD => self.reap(),
                Cause::Own => {}
            }
            if !channels.stream.has_room() {
                break;
            }
        }
        self.continues != before
    }

    /// Reaps the process's former children, which were killed when it left.
    fn reap(&mut self) {
        reap_children();
        self.witness.take_if(|witness| !witness.exists());
    }

    fn forward_one(&mut self, info: &siginfo, channels: &mut Channels) {
        let number = info.ssi_signo as i32;
        let is_of_kernel = info.ssi_code == libc::SI_KERNEL;
        let is_for_group = self.is_for_group(number);
        // A shell gives the terminal to a job before it continues it.
        channels.for_each(|channel, stream, _| {
            if channel.spec.endpoint.is_terminal() {
                channel.check_foreground(stream);
                channel.share_settings(stream);
            }
        });
        let scope = match number {
            // The new size has the same effect.
            libc::SIGWINCH if is_of_kernel && channels.controlling().is_some() => return,
            libc::SIGCONT => return self.continue_process(channels),
            _ if is_of_kernel && KEYS.contains(&number) => Scope::Terminal,
            _ if is_for_group => Scope::Group,
            _ => Scope::Process,
        };
        self.has_forwarded_stop |= STOPS.contains(&number);
        self.ending = ENDINGS.contains(&number).then_some(number);
        let kind = self.ending.map_or(Kind::Message, |_| Kind::Fatal);
        let value = (info.ssi_code == libc::SI_QUEUE).then_some(info.ssi_ptr);
        let signal = Message::Signal {
            number,
            value,
            scope,
        };
        channels.stream.send_as(kind, &signal, &[]);
    }

    fn is_for_group(&mut self, number: i32) -> bool {
        let answer = self.witness.as_mut().map(|own| own.has_seen(number));
        if answer == Some(None) {
            // A late answer would be taken for the next one.
            self.end_witness();
        }
        answer.flatten().unwrap_or(false)
    }

    /// Sends `SIGCONT`. It goes to the whole process group, as `SIGSTOP` does, which the witness cannot report.
    pub(super) fn continue_process(&mut self, channels: &mut Channels) {
        self.continues += 1;
        self.has_forwarded_stop = false;
        channels.stream.send(&Message::Signal {
            number: libc::SIGCONT,
            value: None,
            scope: Scope::Group,
        });
    }

    /// Stops as the process has. A stop signal that did not come from here came from the terminal or from the program,
    /// and both send it to the process group.
    pub(super) fn stop(&mut self, signal: i32) {
        let with_group = STOPS.contains(&signal) && !self.has_forwarded_stop;
        self.has_forwarded_stop = true;
        job::suffer(signal, with_group);
    }

    /// Notes that the process was stopped before the deputy existed: the rest of its group has had that signal.
    pub(super) fn inherit_stop(&mut self) {
        self.has_forwarded_stop = true;
    }

    /// Gives each signal its default action from now on, beginning with an ending that was not delivered.
    pub(super) fn die_by_next(self) -> io::Result<()> {
        let mut next = self.ending;
        loop {
            if let Some(number) = next.filter(|number| *number != libc::SIGCONT) {
                job::suffer(number, false);
            }
            job::poll(&mut [self.entry(true)], None)?;
            let is_outside = |info: &siginfo| cause(info, self.had_own_terminal) == Cause::Outside;
            let info = self.fd.read_signal()?.filter(is_outside);
            next = info.map(|info| info.ssi_signo as i32);
        }
    }
}

fn reap_children() {
    while let Ok(Some(_)) = job::next_child_event() {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal;
    use nix::sys::signal::SigSet;
    use nix::sys::signal::Signal;

    #[test]
    fn signals_for_the_remains_of_the_frozen_copy_are_not_forwarded() -> nix::Result<()> {
        let set = SigSet::from(Signal::SIGUSR2);
        set.thread_block()?;
        signal::raise(Signal::SIGUSR2)?;
        let sample = SignalFd::new(&set)?.read_signal()?.expect("pending");
        let of = |number: i32, code, had_own_terminal| {
            let mut info = sample;
            (info.ssi_signo, info.ssi_code, info.ssi_pid) = (number as u32, code, 0);
            cause(&info, had_own_terminal)
        };
        for number in [libc::SIGHUP, libc::SIGCONT] {
            assert_eq!(of(number, libc::SI_KERNEL, true), Cause::Own);
            assert_eq!(of(number, libc::SI_KERNEL, false), Cause::Outside);
            assert_eq!(of(number, libc::SI_USER, true), Cause::Outside);
        }
        for number in [libc::SIGALRM, libc::SIGPROF, libc::SIGXCPU] {
            assert_eq!(of(number, libc::SI_KERNEL, false), Cause::Own);
        }
        assert_eq!(of(libc::SIGCHLD, libc::CLD_KILLED, false), Cause::Own);
        assert_eq!(of(libc::SIGUSR1, libc::SI_TIMER, false), Cause::Own);
        assert_eq!(of(libc::SIGIO, libc::SI_KERNEL, false), Cause::Io);
        assert_eq!(of(libc::SIGRTMIN(), 1, false), Cause::Io);
        assert_eq!(of(libc::SIGINT, libc::SI_KERNEL, false), Cause::Outside);
        Ok(())
    }
}
