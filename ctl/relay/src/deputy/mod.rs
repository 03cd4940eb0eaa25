// SPDX-License-Identifier: GPL-2.0
//! The deputy: what is left of a migrated process on its home node.
//!
//! It has the process's PID, parent, process group, session, cgroup and credentials, its `comm` and its arguments. It
//! forwards signals, relays the files that stayed, and stops, continues and exits when the process does. It never ends
//! because the other host is silent: a supervisor would start a second copy.
//!
//! Of the kernel's own signals it forwards only those of the terminal and of job control, and `SIGIO`. A message that it
//! cannot deliver, as when `net.core.wmem_max` is too small, is dropped if it is a datagram, and ends a `SOCK_SEQPACKET`
//! connection. Without systemd, a shutdown is recognized by a `SIGTERM` to the agent within half a second of the deputy's.

mod listeners;
mod recall;
mod signals;
mod witness;

use crate::channel::Channel;
use crate::channel::Side;
use crate::channels::Channels;
use crate::deputy::listeners::Listeners;
use crate::deputy::signals::Signals;
use crate::deputy::witness::Witness;
use crate::failure;
use crate::frame::Notice;
use crate::mailbox;
use crate::mailbox::Mailbox;
use crate::mailbox::Order;
use crate::message::Event;
use crate::message::Message;
use crate::program::SUCCESSOR;
use crate::setup::DeputyState;
use crate::spec::Endpoint;
use crate::stream::Incoming;
use crate::stream::Stream;
use nix::sys::prctl;
use nix::unistd;
use pmig_sys::job;
use pmig_sys::job::Forker;
use pmig_sys::terminal;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

/// How often a background job looks whether it has the terminal. `fg` sends a running job no signal.
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(250);

/// What the deputy knows of its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    /// Stopped by this signal.
    Stopped(i32),
    /// Ended with this wait status, which the parent has yet to get.
    Exited(i32),
    /// The parent has got that, and this is a successor that relays for the descendants.
    Succeeded,
}

struct Deputy<'a> {
    mailbox: Mailbox,
    channels: Channels,
    listeners: Listeners,
    signals: Signals,
    state: State,
    /// Whether the proxy will send no more.
    is_finished: bool,
    /// Whether the ties are severed while the process lives.
    is_severed: bool,
    /// Keeps the predecessor from exiting.
    predecessor: Option<OwnedFd>,
    forker: &'a Forker,
}

/// Runs as a deputy. `had_own_terminal` says that the controlling terminal has moved with the process.
pub(crate) fn run(
    mailbox: Mailbox,
    mut state: DeputyState,
    files: Vec<OwnedFd>,
    had_own_terminal: bool,
    forker: &Forker,
) -> io::Result<()> {
    let setup = state.setup;
    prctl::set_name(&CString::new(setup.name.clone())?)?;
    let mut channels = Channels::new(state.backlog.into());
    let mut listeners = Listeners::new(state.next_id);
    let mut files = files.into_iter();
    for spec in setup.channels.iter().cloned() {
        let file = match setup.opens_tty == Some(spec.id) {
            true => match open_tty() {
                Ok(terminal) => terminal,
                // To close the channel would hang up the process.
                Err(error) => {
                    let text = format!("the terminal is not relayed: /dev/tty: {error}");
                    channels.stream.report(&text);
                    continue;
                }
            },
            false => files.next(),
        };
        match (file, &spec.endpoint) {
            (Some(fd), Endpoint::Listener { .. }) => listeners.add(spec, fd)?,
            (Some(fd), _) => {
                let flow = state.flows.remove(&spec.id).unwrap_or_default();
                let mut channel = Channel::new(spec, Side::Home, fd, flow);
                channel.is_background =
                    state.is_background && channel.spec.endpoint.is_controlling();
                channels.add(channel);
            }
            (None, _) => {
                channels.tell(spec.id, Event::Closed);
                channels.tell(spec.id, Event::End);
            }
        }
    }
    if let Some(own) = channels.controlling().filter(|_| setup.takes_foreground) {
        // Without it the job is in the background, which the loop finds out.
        let _ = terminal::set_foreground(own.fd.as_fd(), unistd::getpgrp().as_raw() as u32);
    }
    // The proxy starts from what the source saw at the freeze.
    channels
        .stream
        .send(&Message::Foreground(!state.is_background));
    channels.for_each(|channel, stream, buffer| match channel.spec.endpoint {
        Endpoint::Terminal { .. } => {
            channel.check_foreground(stream);
            channel.share_settings(stream);
        }
        // A FIFO that was reopened without a writer never polls as hung up.
        Endpoint::Pipe { is_input, .. } if is_input => match channel.waits_for_demand() {
            true => channel.offer(stream),
            false => drop(channel.read(stream, buffer)),
        },
        _ => {}
    });
    let mut signals = Signals::new(
        setup.pending,
        had_own_terminal,
        state.continues,
        &mut channels,
    )?;
    if setup.stop != 0 {
        signals.inherit_stop();
    }
    let (witness, mailbox, (channels, listeners)) =
        Witness::start(forker, mailbox, (channels, listeners))?;
    signals.witness = witness;
    mailbox.sign(mailbox::STARTED);
    Deputy {
        mailbox,
        channels,
        listeners,
        signals,
        state: match setup.stop {
            0 => State::Running,
            signal => State::Stopped(signal),
        },
        is_finished: false,
        is_severed: false,
        predecessor: None,
        forker,
    }
    .run()
}

/// Opens the controlling terminal. Returns `None` if it has hung up.
fn open_tty() -> io::Result<Option<OwnedFd>> {
    let mut options = File::options();
    options.read(true).write(true);
    match options.custom_flags(libc::O_NONBLOCK).open("/dev/tty") {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENXIO | libc::EIO)) => Ok(None),
        file => Ok(Some(file?.into())),
    }
}

impl Deputy<'_> {
    fn run(mut self) -> io::Result<()> {
        loop {
            let has_room = self.channels.stream.has_room();
            let mut entries = vec![self.mailbox.entry(), self.signals.entry(has_room)];
            entries.extend(self.listeners.entries(has_room));
            let is_background = self.is_background();
            let timeout = match self.state {
                // What is pending may have made the stop obsolete.
                State::Stopped(_) if self.are_terminals_flushed() => Some(Duration::ZERO),
                // It may have failed to fork its successor.
                State::Exited(_) => Some(BACKGROUND_INTERVAL),
                _ => (is_background || self.listeners.is_pausing()).then_some(BACKGROUND_INTERVAL),
            };
            let stepped = self.channels.step(&mut entries, timeout);
            // Returning would close the files.
            let arrived = stepped.unwrap_or_else(|error| failure::linger(&error, false));
            let is_idle = arrived.is_empty() && entries.iter().all(|entry| entry.revents == 0);
            if is_background {
                self.check_foreground();
            }
            if entries[1].revents != 0 && self.signals.forward(&mut self.channels) {
                self.continued();
            }
            for incoming in arrived {
                self.receive(incoming);
            }
            self.listeners.accept(&entries[2..], &mut self.channels);
            if entries[0].revents != 0 {
                self.obey();
            }
            if self.is_severed {
                return self.stand_idle();
            }
            if !self.follow(is_idle) {
                return Ok(());
            }
        }
    }

    fn is_background(&self) -> bool {
        let terminal = self.channels.controlling();
        terminal.is_some_and(|own| own.is_background)
    }

    fn check_foreground(&mut self) {
        let check = |channel: &mut Channel, stream: &mut Stream, _: &mut [u8]| {
            channel.check_foreground(stream);
        };
        self.channels.for_each(check);
    }

    fn continued(&mut self) {
        if matches!(self.state, State::Stopped(_)) {
            self.state = State::Running;
        }
    }

    fn receive(&mut self, incoming: Incoming) {
        let is_alive = matches!(self.state, State::Running | State::Stopped(_));
        match incoming {
            Incoming::Message(Message::Channel(id, event), data) => {
                if event == Event::Closed {
                    self.listeners.remove(id);
                }
                self.channels.deliver(id, event, data);
            }
            // A `SIGCONT` that is still on its way will end that stop.
            Incoming::Message(Message::Stopped { signal, continues }, _)
                if is_alive && continues >= self.signals.continues =>
            {
                self.state = State::Stopped(signal);
            }
            Incoming::Message(Message::Continued, _) => self.continued(),
            Incoming::Message(Message::Exited { status, is_last }, _) if is_alive => {
                self.state = State::Exited(status);
                self.is_finished = is_last;
            }
            Incoming::Message(Message::Finished, _) => self.is_finished = true,
            Incoming::Notice(Notice::Lost) => {
                self.state = if is_alive {
                    State::Exited(libc::SIGKILL)
                } else {
                    self.state
                };
                self.is_finished = true;
            }
            Incoming::Notice(Notice::Done) => self.sever(),
            _ => {}
        }
    }

    /// Gives up the proxy. With the exit status here, that has nothing more to say that matters.
    fn sever(&mut self) {
        self.is_severed = matches!(self.state, State::Running | State::Stopped(_));
        self.is_finished = true;
    }

    /// Carries out an order of the agent.
    fn obey(&mut self) {
        match self.mailbox.next() {
            Some((Order::Link, Some(socket))) => {
                // Without a witness, nothing could show that its process group was spared.
                if self.signals.witness.is_none() && self.state != State::Succeeded {
                    self.mailbox.sign(mailbox::ALONE);
                }
                self.channels.stream.attach(socket);
            }
            Some((Order::Direct(_), Some(socket))) => self.channels.stream.attach_direct(socket),
            Some((Order::Adopted, _)) => self.predecessor = None,
            Some((Order::Sever, _)) => self.sever(),
            Some((Order::Yield, Some(socket))) => self.give_way(socket),
            Some((Order::Flush, _socket)) => self.channels.stream.flush_all(),
            _ => {}
        }
    }

    fn are_terminals_flushed(&self) -> bool {
        let mut terminals = self
            .channels
            .iter()
            .filter(|one| one.spec.endpoint.is_terminal());
        terminals.all(Channel::is_flushed)
    }

    /// Does what the process has done, once its earlier output is written. Returns false when nothing is left to do.
    fn follow(&mut self, is_idle: bool) -> bool {
        let is_flushed = self.channels.iter().all(Channel::is_flushed);
        match self.state {
            State::Stopped(signal) if is_idle && self.are_terminals_flushed() => self.stop(signal),
            // A process that is killed does not wait for the reader of a full pipe either.
            State::Exited(status)
                if is_flushed || libc::WIFSIGNALED(status) && self.are_terminals_flushed() =>
            {
                self.signals.end_witness();
                if self.is_finished && is_flushed {
                    self.finish();
                    end_with(status);
                }
                if let Err(error) = self.leave_successor(status) {
                    let text = format!("the exit status waits for the descendants: {error}");
                    self.channels.stream.report(&text);
                }
            }
            State::Succeeded if self.is_finished && is_flushed => {
                self.finish();
                return false;
            }
            _ => {}
        }
        true
    }

    fn say(&mut self, notice: &Notice) {
        self.channels.stream.notify(notice);
        self.channels.stream.flush_all();
    }

    /// Stops until the user or the agent continues it.
    fn stop(&mut self, signal: i32) {
        self.check_foreground();
        let is_foreground = self
            .channels
            .controlling()
            .is_some_and(|own| !own.is_background);
        // The proxy had not heard yet that the job has the terminal.
        let is_mistake = is_foreground && matches!(signal, libc::SIGTTIN | libc::SIGTTOU);
        if !is_mistake {
            self.say(&Notice::Stopping);
            self.signals.stop(signal);
        }
        // The kernel discards a stop signal for an orphaned process group, and would have done so for the process.
        if !job::is_pending(libc::SIGCONT) {
            self.signals.continue_process(&mut self.channels);
            self.state = State::Running;
        }
    }

    /// Tells the agent, with or without a link, that its end is no failure.
    fn finish(&mut self) {
        self.mailbox.sign(mailbox::FINISHED);
        self.say(&Notice::Done);
    }

    /// Exits for the parent, and lets a child go on relaying.
    fn leave_successor(&mut self, status: i32) -> io::Result<()> {
        let (released, holder) = unistd::pipe()?;
        let name = prctl::get_name()?;
        // The agent looks for a child of this name, perhaps before it has run.
        prctl::set_name(SUCCESSOR)?;
        let forked = self.forker.fork();
        if let Ok(None) = forked {
            self.predecessor = Some(holder);
            self.state = State::Succeeded;
            self.say(&Notice::Successor);
            return Ok(());
        }
        prctl::set_name(&name)?;
        forked?;
        drop(holder);
        self.channels.take().for_each(drop);
        self.channels.stream = Stream::default();
        // It ends when the successor closes the pipe.
        let _ = File::from(released).read(&mut [0]);
        end_with(status)
    }

    /// After the ties are severed: stays, so that no supervisor starts a second copy, until a signal ends it.
    fn stand_idle(mut self) -> io::Result<()> {
        drop((self.channels, self.listeners));
        self.signals.end_witness();
        self.signals.die_by_next()
    }
}

/// Ends this process so that its parent gets the wait status `status`, apart from the core dump flag.
fn end_with(status: i32) -> ! {
    if libc::WIFSIGNALED(status) {
        job::suffer(libc::WTERMSIG(status), false);
    }
    std::process::exit(libc::WEXITSTATUS(status))
}
