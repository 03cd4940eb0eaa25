// SPDX-License-Identifier: GPL-2.0
//! Forwards the deputy's signals to its process.

use crate::channels::Channels;
use crate::deputy::witness::Witness;
use crate::frame::Kind;
use crate::mailbox;
use crate::message::Message;
use crate::message::Scope;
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
}

/// Returns whether the agent has sent this only to wake the deputy, or the deputy has caused it itself.
fn is_own(info: &siginfo) -> bool {
    let is_wake = info.ssi_code == libc::SI_QUEUE && info.ssi_ptr == mailbox::WAKE;
    is_wake || (info.ssi_code == libc::SI_USER && info.ssi_pid == std::process::id())
}

impl Signals {
    /// Takes over from the program. Of the signals that are pending, those in `moved` have gone with it, and so have the
    /// timers and children that the kernel sends signals for. The others were sent since the commit.
    pub(super) fn new(moved: u64, continues: u64, channels: &mut Channels) -> io::Result<Self> {
        job::disarm_timers();
        let mut signals = Self {
            fd: job::catch_signals()?,
            witness: None,
            continues,
            has_forwarded_stop: false,
            ending: None,
        };
        while let Ok(Some(info)) = signals.fd.read_signal() {
            let number = info.ssi_signo as i32;
            let is_sent = [libc::SI_USER, libc::SI_QUEUE, libc::SI_TKILL].contains(&info.ssi_code);
            let has_moved = moved >> (number - 1) & 1 != 0;
            let is_of_terminal = KEYS.contains(&number) || number == libc::SIGHUP;
            if (is_sent || is_of_terminal) && !has_moved && !is_own(&info) {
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
        mailbox::entry(self.fd.as_fd(), if has_room { libc::POLLIN } else { 0 })
    }

    /// Forwards the pending signals. Returns whether a `SIGCONT` was among them.
    pub(super) fn forward(&mut self, channels: &mut Channels) -> bool {
        let before = self.continues;
        while let Ok(Some(info)) = self.fd.read_signal() {
            let number = info.ssi_signo as i32;
            if let Some(witness) = self.witness.as_ref().filter(|_| number == libc::SIGCONT) {
                witness.wake();
            }
            if number == libc::SIGCHLD && info.ssi_code > 0 {
                self.reap();
            } else if !is_own(&info) {
                self.forward_one(&info, channels);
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
            next = self.fd.read_signal()?.map(|info| info.ssi_signo as i32);
        }
    }
}

fn reap_children() {
    while let Ok(Some(_)) = job::next_child_event() {}
}
