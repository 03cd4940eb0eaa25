// SPDX-License-Identifier: GPL-2.0
//! The proxy: the parent of a migrated process that has a deputy, and the other end of its relayed files.
//!
//! It is the first vessel after an `execveat`, and has forked the restore helper. So it leads the session that stands for the process's session at home,
//! has the relayed terminal as its controlling terminal, and keeps the job's process group from being orphaned. It runs as
//! root, and acts only on its own descendants and files.

mod demand;
mod detached;
pub mod hand_over;
mod job;
pub mod listeners;
pub mod network;

use crate::channel;
use crate::channel::Channel;
use crate::channel::Side;
use crate::channels::Channels;
use crate::failure;
use crate::flow::Flow;
use crate::frame::Kind;
use crate::frame::Notice;
use crate::mailbox;
use crate::mailbox::Mailbox;
use crate::mailbox::Order;
use crate::message::Event;
use crate::message::Message;
use crate::message::Scope;
use crate::poll;
use crate::program::PROXY;
use crate::proxy::demand::Demand;
use crate::proxy::detached::Detached;
use crate::proxy::job::Change;
use crate::proxy::job::Children;
use crate::proxy::listeners::MovedListeners;
use crate::proxy::network::ScratchNetwork;
use crate::setup::ProxySetup;
use crate::spec::ChannelId;
use crate::spec::ChannelSpec;
use crate::spec::Endpoint;
use crate::spec::Origin;
use crate::stream::Incoming;
use nix::sys::prctl;
use nix::sys::signalfd::SignalFd;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::time::Instant;

/// How long a drained home node may be unreachable before terminal output that waits for it is set aside.
const DRAINED_LIMIT: Duration = Duration::from_secs(5);

/// How far the proxy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The processes are being restored, and may yet be killed.
    Restoring,
    Relaying,
    /// The deputy has been told that all processes have ended.
    Finished,
    /// There is no deputy any more.
    Severed,
}

struct Proxy {
    mailbox: Mailbox,
    signals: SignalFd,
    channels: Channels,
    listeners: Vec<ChannelSpec>,
    moved_listeners: MovedListeners,
    /// See [`ProxySetup::identities`].
    identities: BTreeMap<ChannelId, u64>,
    demand: Demand,
    network: Option<ScratchNetwork>,
    children: Children,
    detached: Detached,
    origin: Option<Origin>,
    phase: Phase,
    is_drained: bool,
    /// Since when it has had no link.
    unlinked_at: Option<Instant>,
    /// Whether this host is shutting down, so that the deputy cannot be waited for.
    is_terminating: bool,
}

/// Runs as a proxy.
pub(crate) fn run(mailbox: Mailbox, setup: ProxySetup, files: Vec<OwnedFd>) -> io::Result<()> {
    prctl::set_name(PROXY)?;
    let ProxySetup { job, state, .. } = setup;
    let mut files = files.into_iter();
    let mut next = || files.next().ok_or(io::ErrorKind::InvalidData);
    let network = setup.has_network.then(&mut next).transpose()?;
    let ids = state.channels.iter().map(|(spec, _)| spec.id);
    let mut proxy = Proxy {
        mailbox,
        signals: pmig_sys::job::catch_signals()?,
        channels: Channels::new(state.backlog.into()),
        listeners: Vec::new(),
        moved_listeners: MovedListeners::default(),
        identities: ids.zip(setup.identities).collect(),
        demand: Demand::default(),
        network: network.map(ScratchNetwork::of).transpose()?,
        children: Children::new(job, state.continues, state.has_exited),
        detached: Detached::new(state.scrollback),
        origin: state.origin,
        phase: Phase::Restoring,
        is_drained: state.is_drained,
        unlinked_at: None,
        is_terminating: false,
    };
    for (spec, flow) in state.channels {
        if matches!(spec.endpoint, Endpoint::Listener { .. }) {
            proxy.listeners.push(spec);
            continue;
        }
        let own = next()?;
        if spec.is_on_demand() {
            proxy.demand.hold(spec.id, next()?);
        }
        proxy
            .channels
            .add(Channel::new(spec, Side::Remote, own, flow));
    }
    let terminal = proxy.channels.controlling();
    proxy.children.start(terminal, state.is_background);
    if state.is_severed {
        proxy.sever();
    }
    // Input that the process had not read on its last host.
    proxy
        .channels
        .for_each(|channel, stream, _| channel.flush(stream));
    proxy.mailbox.sign(mailbox::STARTED);
    proxy.run()
}

impl Proxy {
    fn run(mut self) -> io::Result<()> {
        let mut has_events = true;
        loop {
            if has_events && self.channels.stream.has_room() {
                has_events = self.watch_children();
            }
            // A short job may have ended before the order of its commit is read.
            while self.phase == Phase::Restoring && self.is_over() && self.has_order() {
                self.obey();
                self.finish();
            }
            if self.is_over() {
                self.channels.stream.notify(&Notice::Done);
                self.channels.stream.flush_all();
                return Ok(());
            }
            let probe = self.demand.serve(&mut self.channels);
            let signals = poll::entry(self.signals.as_fd(), libc::POLLIN);
            let mut entries = vec![self.mailbox.entry(), signals];
            entries.extend(self.detached.entries());
            let timeout = probe.into_iter().chain(self.spill_output()).min();
            let stepped = self.channels.step(&mut entries, timeout);
            // Returning would close the files.
            let arrived = stepped.unwrap_or_else(|error| failure::linger(&error, true));
            self.detached.serve(&entries[2..]);
            for incoming in arrived {
                self.receive(incoming);
            }
            while let Some(Ok(Some(info))) =
                (entries[1].revents != 0).then(|| self.signals.read_signal())
            {
                has_events |= info.ssi_signo == libc::SIGCHLD as u32;
                self.is_terminating |= info.ssi_signo == libc::SIGTERM as u32 && info.ssi_pid <= 1;
            }
            if entries[0].revents != 0 {
                self.obey();
            }
            self.finish();
        }
    }

    fn has_order(&self) -> bool {
        let polled = self.mailbox.has_order();
        polled.unwrap_or_else(|error| failure::linger(&error, true))
    }

    fn is_over(&self) -> bool {
        match self.phase {
            // Without a terminal to keep, the processes can as well be orphans.
            Phase::Severed => !self.children.exist() || self.detached.is_empty(),
            Phase::Restoring => !self.children.exist(),
            Phase::Relaying | Phase::Finished => !self.children.exist() && self.is_terminating,
        }
    }

    /// Reports what has happened to the process, after the output that it had written by then. Returns whether events
    /// are left.
    fn watch_children(&mut self) -> bool {
        while self.channels.stream.has_room() {
            let Some(change) = self.children.next_change() else {
                self.finish();
                return false;
            };
            if self.phase == Phase::Severed {
                // No shell would ever continue it.
                if matches!(change, Change::Stopped(signal) if signal != libc::SIGSTOP) {
                    self.children
                        .signal(libc::SIGCONT, None, Scope::Group, None);
                }
                continue;
            }
            self.channels.for_each(|channel, stream, buffer| {
                channel.drain(stream, buffer);
            });
            let continues = self.children.continues;
            let (kind, message) = match change {
                Change::Stopped(signal) => (Kind::Message, Message::Stopped { signal, continues }),
                Change::Continued => (Kind::Wake, Message::Continued),
                Change::Exited(status) => {
                    let is_last = self.close_if_alone();
                    (Kind::Wake, Message::Exited { status, is_last })
                }
            };
            self.channels.stream.send_as(kind, &message, &[]);
        }
        true
    }

    /// Tells the deputy when the last descendant has ended after the process.
    fn finish(&mut self) {
        if self.children.has_exited && self.close_if_alone() {
            self.channels
                .stream
                .send_as(Kind::Wake, &Message::Finished, &[]);
        }
    }

    /// Closes the channels if no process is left. Returns whether that has just ended the relay.
    fn close_if_alone(&mut self) -> bool {
        if self.phase != Phase::Relaying || self.children.exist() {
            return false;
        }
        self.demand = Demand::default();
        self.channels.for_each(|channel, stream, buffer| {
            // First, so that the deputy closes a shared socket without shutting it down.
            channel.close_sink(stream);
            // A closed TCP socket may still have data to send.
            let is_tcp = matches!(channel.spec.endpoint, Endpoint::Tcp(_));
            if channel.drain(stream, buffer) && !is_tcp {
                channel.close(stream);
            }
        });
        for listener in self.listeners.drain(..) {
            self.channels.tell(listener.id, Event::Closed);
        }
        let is_done = self.channels.iter().next().is_none();
        if is_done {
            self.phase = Phase::Finished;
        }
        is_done
    }

    fn receive(&mut self, incoming: Incoming) {
        if self.phase == Phase::Severed {
            return;
        }
        let terminal = self.channels.controlling();
        match incoming {
            Incoming::Message(Message::Channel(id, event), data) => {
                self.channels.deliver(id, event, data)
            }
            Incoming::Message(Message::Accepted(spec), _) => self.connect(spec),
            Incoming::Message(Message::Foreground(has), _) => {
                self.children.set_foreground(terminal, has)
            }
            Incoming::Message(
                Message::Signal {
                    number,
                    value,
                    scope,
                },
                _,
            ) => {
                self.children.continues += u64::from(number == libc::SIGCONT);
                self.children.signal(number, value, scope, terminal);
            }
            Incoming::Notice(Notice::Stopped) => {
                self.children
                    .signal(libc::SIGSTOP, None, Scope::Group, None)
            }
            Incoming::Notice(Notice::Killed { is_alone }) => {
                let scope = if is_alone {
                    Scope::Process
                } else {
                    Scope::Group
                };
                self.children.signal(libc::SIGKILL, None, scope, None);
                self.sever();
            }
            Incoming::Notice(Notice::Severed | Notice::Done) => self.sever(),
            _ => {}
        }
    }

    /// Connects to the process's listener in the name of a client at home.
    fn connect(&mut self, spec: ChannelSpec) {
        let Endpoint::Tcp([local, client]) = spec.endpoint else {
            return;
        };
        let mut all = self.listeners.iter().enumerate();
        let listener = all.find_map(|(index, one)| match one.endpoint {
            Endpoint::Listener { address, .. } if accepts(address, local) => Some((index, address)),
            _ => None,
        });
        let found = listener.zip(self.network.as_ref());
        let Some(((index, address), network)) = found.filter(|_| !spec.is_shared) else {
            return self.channels.tell(spec.id, Event::Reset);
        };
        let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        let connected = match network.connect(client, local) {
            Err(error) if is_refused(&error) => {
                self.moved_listeners
                    .connect(network, address, [local, client])
            }
            result => result,
        };
        match connected {
            Ok(socket) => {
                self.channels
                    .add(Channel::new(spec, Side::Remote, socket, Flow::default()))
            }
            Err(error) => {
                self.channels.tell(spec.id, Event::Reset);
                if is_refused(&error) {
                    let listener = self.listeners.remove(index);
                    self.channels.tell(listener.id, Event::Closed);
                }
            }
        }
    }

    /// Gives up the deputy. Pipes and sockets end, and terminals stay open for `pmigctl attach`.
    fn sever(&mut self) {
        self.phase = Phase::Severed;
        self.listeners.clear();
        self.children
            .set_foreground(self.channels.controlling(), true);
        for mut channel in self.channels.take() {
            channel.flush(&mut self.channels.stream);
            match self.demand.release(channel.spec.id) {
                Some(slave) if channel.spec.endpoint.is_terminal() => {
                    self.detached.keep(channel, slave)
                }
                _ => channel::reset(&channel.fd),
            }
        }
        self.channels.stream.abandon();
        self.channels.stream.notify(&Notice::Done);
    }

    /// Returns whether a drained home node has been unreachable for long.
    fn is_home_gone(&self) -> bool {
        self.unlinked_at
            .is_some_and(|since| since.elapsed() >= DRAINED_LIMIT)
    }

    /// Sets terminal output aside that would wait for a drained home node. Returns when to look again.
    fn spill_output(&mut self) -> Option<Duration> {
        if self.channels.stream.is_linked() || !self.is_drained || self.phase == Phase::Severed {
            self.unlinked_at = None;
            return None;
        }
        self.unlinked_at.get_or_insert_with(Instant::now);
        if self.is_home_gone() {
            let has_room = self.channels.stream.has_room();
            let terminals = self
                .channels
                .iter()
                .filter(|one| one.spec.endpoint.is_terminal());
            for channel in terminals.filter(|one| !one.has_credit() || !has_room) {
                self.detached.record_packets(channel.fd.as_fd());
            }
        }
        Some(Duration::from_millis(50))
    }

    fn obey(&mut self) {
        match self.mailbox.next() {
            Some((Order::Link, Some(socket))) => {
                self.channels.stream.attach(socket);
                if self.phase == Phase::Severed {
                    self.channels.stream.notify(&Notice::Done);
                }
            }
            Some((Order::Direct(_), Some(socket))) => self.channels.stream.attach_direct(socket),
            Some((Order::Keep(origin), _)) if self.phase == Phase::Restoring => {
                self.origin = origin;
                self.phase = Phase::Relaying;
            }
            Some((Order::Sever, _)) if self.phase != Phase::Severed => self.sever(),
            Some((Order::Describe { pause }, Some(socket))) => self.describe(socket, pause),
            Some((Order::Attach, Some(socket))) => {
                if self.is_home_gone() {
                    self.sever();
                }
                self.detached.attach(socket, self.phase == Phase::Severed);
                if self.phase == Phase::Severed {
                    self.children
                        .signal(libc::SIGCONT, None, Scope::Group, None);
                }
            }
            _ => {}
        }
    }
}

/// Returns whether a listener that is bound to `address` gets the connections to `local`.
fn accepts(address: SocketAddr, local: SocketAddr) -> bool {
    let is_near = address.ip().is_unspecified() || address.ip() == local.ip();
    is_near && (address.port(), address.is_ipv6()) == (local.port(), local.is_ipv6())
}
