// SPDX-License-Identifier: GPL-2.0
//! One relayed file, at either end: what is read from it is sent, and what is received is written to it.
//!
//! Flow control is by credit. A piece of data costs its length and a constant, and a sender stays within a window of
//! what the receiver has written. So a full pipe stops its writer on the other host, and no other channel.
//!
//! Reading ahead from a file that other processes share would take their input. The deputy only announces it
//! ([`Event::Readable`]), and reads when the proxy has seen a task wait for it ([`Event::Want`]).

use crate::datagram;
use crate::flow::Flow;
use crate::flow::Item;
use crate::frame::Kind;
use crate::message::Event;
use crate::message::Message;
use crate::passing;
use crate::passing::Passing;
use crate::spec::ChannelSpec;
use crate::spec::Endpoint;
use crate::stream::Stream;
use crate::window::Window;
use crate::window::MAX_WINDOW;
use nix::errno::Errno;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use nix::sys::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::MsgFlags;
use nix::sys::socket::Shutdown;
use pmig_sys::net::rights;
use pmig_sys::terminal::Termios;
use pmig_wire::netlink::ANY_BYTES;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::time::Instant;

/// How much is read at once.
pub(crate) const CHUNK: usize = 64 << 10;
/// The least size of the [`Window`], and the fixed one of a terminal, whose output should end soon after Ctrl-C.
const MIN_WINDOW: u64 = 256 << 10;
const TERMINAL_WINDOW: u64 = 16 << 10;
/// By how much a [drain](Channel::drain) may exceed the window: more than the kernel buffers for a file.
const SLACK: u64 = 16 << 20;
/// What each piece of data costs besides its bytes.
const OVERHEAD: u64 = 64;
/// The pause before a system call that has lacked memory is repeated.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(20);

/// Which end of the relay a channel is at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// The deputy has the process's own file.
    Home,
    /// The proxy has the other end of the process's new file.
    Remote,
}

/// One end of a channel.
#[derive(Debug)]
pub(crate) struct Channel {
    pub(crate) spec: ChannelSpec,
    pub(crate) side: Side,
    pub(crate) fd: OwnedFd,
    /// Whether it lacks `O_NONBLOCK`, as sockets and the standard streams of `pmigctl restore` may.
    pub(crate) is_blocking: bool,
    pub(crate) flow: Flow,
    window: Window,
    /// At home: whether the deputy is in the background of this terminal.
    pub(crate) is_background: bool,
    pub(crate) passing: Passing,
    /// For a passed file: see [`crate::setup::ProxySetup::identities`].
    pub(crate) identity: Option<u64>,
    /// For a UDP socket: how many datagrams it had dropped at the start, until more are reported.
    pub(crate) drops: Option<u32>,
}

impl Channel {
    pub(crate) fn new(spec: ChannelSpec, side: Side, fd: OwnedFd, mut flow: Flow) -> Self {
        match spec.endpoint {
            Endpoint::Pipe { is_input, .. } if is_input == (side == Side::Home) => {
                flow.is_written_out = true;
            }
            Endpoint::Pipe { .. } => flow.is_read_out = true,
            _ => {}
        }
        let is_udp = matches!(spec.endpoint, Endpoint::Udp(_));
        Self {
            drops: is_udp.then(|| datagram::drops(&fd)).flatten(),
            spec,
            side,
            is_blocking: fcntl(&fd, FcntlArg::F_GETFL)
                .is_ok_and(|flags| flags & libc::O_NONBLOCK == 0),
            fd,
            flow,
            window: Window::default(),
            is_background: false,
            passing: Passing::default(),
            identity: None,
        }
    }

    /// Returns whether both directions have ended.
    pub(crate) fn is_over(&self) -> bool {
        self.flow.is_read_out && self.flow.is_written_out
    }

    /// Returns whether everything received is written.
    pub(crate) fn is_flushed(&self) -> bool {
        self.flow.inbox.is_empty()
    }

    fn min_window(&self) -> u64 {
        match self.spec.endpoint.is_terminal() {
            true => TERMINAL_WINDOW,
            false => MIN_WINDOW,
        }
    }

    fn in_flight(&self) -> u64 {
        self.flow.sent.saturating_sub(self.flow.credit)
    }

    pub(crate) fn has_credit(&self) -> bool {
        self.in_flight() < self.window.size(self.min_window())
    }

    pub(crate) fn waits_for_demand(&self) -> bool {
        self.side == Side::Home && self.spec.is_on_demand()
    }

    pub(crate) fn tell(&self, stream: &mut Stream, event: Event) {
        // A terminal that hangs up takes its job along.
        let is_fatal =
            self.spec.endpoint.is_terminal() && matches!(event, Event::End | Event::Closed);
        let kind = if is_fatal { Kind::Fatal } else { Kind::Message };
        stream.send_as(kind, &Message::Channel(self.spec.id, event), &[]);
    }

    /// Returns the events to wait for, or `None` if not even a hang-up matters now.
    pub(crate) fn interest(&self, stream: &Stream) -> Option<i16> {
        let is_announced = self.waits_for_demand() && self.flow.is_offered;
        let may_read = self.has_credit() && stream.has_room() && !self.is_background;
        let reads = !self.flow.is_read_out && !is_announced && may_read;
        let events = if reads { libc::POLLIN } else { 0 };
        let events = events | if self.is_flushed() { 0 } else { libc::POLLOUT };
        // Otherwise a hang-up is reported again and again while input is left unread.
        let sees_hangup = self.flow.is_read_out || self.is_home_terminal();
        (events != 0 || sees_hangup).then_some(events)
    }

    fn is_home_terminal(&self) -> bool {
        self.side == Side::Home && self.spec.endpoint.is_terminal()
    }

    /// Acts on the result of `poll`.
    pub(crate) fn on_ready(
        &mut self,
        entry: &libc::pollfd,
        stream: &mut Stream,
        buffer: &mut [u8],
    ) {
        let has_failed = entry.revents & (libc::POLLHUP | libc::POLLERR) != 0;
        if has_failed && self.is_home_terminal() {
            return self.close(stream);
        }
        self.flush(stream);
        if entry.events & libc::POLLIN != 0 && entry.revents != libc::POLLOUT {
            match self.waits_for_demand() {
                true => self.offer(stream),
                false => drop(self.read(stream, buffer)),
            }
        } else if has_failed && self.flow.is_read_out {
            self.close_sink(stream);
        }
    }

    /// Announces input.
    pub(crate) fn offer(&mut self, stream: &mut Stream) {
        self.check_foreground(stream);
        if !self.is_background && !self.flow.is_read_out && !self.flow.is_offered {
            self.flow.is_offered = true;
            self.tell(stream, Event::Readable);
        }
    }

    /// Acts on an event from the other end.
    pub(crate) fn receive(
        &mut self,
        event: Event,
        data: Vec<u8>,
        stream: &mut Stream,
        buffer: &mut [u8],
    ) {
        match event {
            Event::Data => {
                let cost = data.len() as u64 + OVERHEAD;
                self.passing.attach(self.flow.received);
                self.enqueue(Item::Data(data, cost), cost, stream);
            }
            Event::Termios(termios) => self.enqueue(Item::Termios(termios), OVERHEAD, stream),
            Event::End => self.enqueue(Item::End, OVERHEAD, stream),
            Event::Reset => self.enqueue(Item::Reset, OVERHEAD, stream),
            Event::Credit(credit) => {
                self.flow.credit = self.flow.credit.max(credit);
                let may_grow = !self.spec.endpoint.is_terminal();
                if let Some(round_trip) = stream.round_trip().filter(|_| may_grow) {
                    self.window
                        .advance(self.flow.credit, round_trip, Instant::now());
                }
            }
            Event::Closed => {
                self.flow.is_read_out = true;
                if matches!(self.spec.endpoint, Endpoint::Unix { .. }) && !self.waits_for_demand() {
                    // Its peer gets `EPIPE`.
                    self.shut_down(Shutdown::Read);
                }
            }
            Event::Readable if self.side == Side::Remote => self.flow.is_offered = true,
            Event::Want(bytes) if self.waits_for_demand() => {
                self.flow.is_offered = false;
                let most = match self.spec.endpoint {
                    // Each byte is a token that another process may need.
                    Endpoint::Pipe { has_both_ends, .. } if has_both_ends && bytes == ANY_BYTES => {
                        1
                    }
                    _ => bytes.clamp(1, CHUNK as u64) as usize,
                };
                self.check_foreground(stream);
                if !self.flow.is_read_out && !self.is_background && self.has_credit() {
                    self.read(stream, &mut buffer[..most]);
                }
            }
            Event::Window(size) if self.side == Side::Remote => self.resize(size),
            Event::Passed(spec) if matches!(self.spec.endpoint, Endpoint::Unix { .. }) => {
                self.accept_passed(spec, stream)
            }
            Event::PassedSendBuffer(size) => self.passing.grow_last(size, stream),
            Event::Readable | Event::Want(_) | Event::Window(_) | Event::Passed(_) => {}
        }
    }

    fn enqueue(&mut self, item: Item, cost: u64, stream: &mut Stream) {
        if self.flow.is_written_out {
            return;
        }
        self.flow.received += cost;
        // Only a peer that ignores its window gets here.
        if self.flow.received - self.flow.delivered > 2 * (MIN_WINDOW + SLACK) {
            return self.close(stream);
        }
        self.flow.inbox.push_back(item);
        self.flush(stream);
    }

    /// Writes as much of the inbox as the file takes.
    pub(crate) fn flush(&mut self, stream: &mut Stream) {
        while let Some(item) = self.flow.inbox.pop_front() {
            let cost = match item {
                Item::Data(data, cost) => match self.deliver(&data, cost, stream) {
                    Ok(()) => cost,
                    Err(Errno::EAGAIN) => {
                        self.flow.inbox.push_front(Item::Data(data, cost));
                        break;
                    }
                    Err(Errno::EMSGSIZE) => return self.close(stream),
                    Err(errno) => {
                        self.flow.is_reset |= errno == Errno::ECONNRESET;
                        return self.close_sink(stream);
                    }
                },
                Item::Termios(termios) => {
                    self.apply(termios, stream);
                    OVERHEAD
                }
                Item::End | Item::Reset => return self.end(item == Item::Reset),
            };
            self.flow.written = 0;
            self.flow.delivered += cost;
        }
        if self.flow.delivered - self.flow.credited >= self.min_window() / 4 {
            self.flow.credited = self.flow.delivered;
            self.tell(stream, Event::Credit(self.flow.credited));
        }
    }

    /// Passes on the end of the data.
    fn end(&mut self, is_reset: bool) {
        self.flow.is_written_out = true;
        self.flow.inbox.clear();
        // A shared socket that is only closed stays usable for the others.
        let is_only_closed = self.waits_for_demand() && self.flow.is_read_out;
        if is_reset && !is_only_closed {
            self.flow.is_read_out = true;
            reset(&self.fd);
        } else if self.spec.endpoint.is_socket() && !is_only_closed {
            self.shut_down(Shutdown::Write);
        }
    }

    fn shut_down(&self, how: Shutdown) {
        // It fails only if the connection is gone already.
        let _ = socket::shutdown(self.fd.as_raw_fd(), how);
    }

    /// Writes the rest of `data`, or reports it as lost. `EAGAIN` says to try again; any other error ends the direction.
    fn deliver(&mut self, data: &[u8], cost: u64, stream: &mut Stream) -> nix::Result<()> {
        let mut result = self.write(data, cost, stream);
        if result.is_err_and(|errno| self.may_resend(data.len(), errno)) {
            result = self.write(data, cost, stream);
        }
        let is_udp = matches!(self.spec.endpoint, Endpoint::Udp(_));
        match result {
            Err(Errno::EAGAIN | Errno::EINTR) => Err(Errno::EAGAIN),
            Err(errno @ (Errno::ENOMEM | Errno::ENOBUFS)) => {
                wait_out(errno, stream);
                Err(Errno::EAGAIN)
            }
            Err(errno) if is_udp || errno == Errno::EMSGSIZE => {
                self.passing.discard_at(self.flow.delivered);
                self.lose_message(errno, stream)
            }
            result => result,
        }
    }

    /// Writes the rest of `data`, and counts in [`Flow::written`] how far it got.
    fn write(&mut self, data: &[u8], cost: u64, stream: &mut Stream) -> nix::Result<()> {
        if self.is_home_terminal() {
            return self.write_output(data);
        }
        // Data without a cost was unread on the last host, and has no position.
        let passed = (cost != 0).then(|| self.passing.send(&self.fd, self.flow.delivered, data));
        match passed.flatten().map(|sent| sent.map_err(errno)) {
            Some(Ok(count)) if count >= data.len() => return Ok(()),
            Some(Ok(count)) => self.flow.written = count,
            None => {}
            // The receiver takes no file descriptors, or too many are in flight.
            Some(Err(errno @ (Errno::EPERM | Errno::ETOOMANYREFS))) => {
                self.passing.discard_at(self.flow.delivered);
                let text = "a relayed message has lost its file descriptors";
                stream.report(&format!("{text}: {}", errno.desc()));
            }
            Some(Err(errno)) => return Err(errno),
        }
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        loop {
            let rest = data.get(self.flow.written..).unwrap_or_default();
            self.flow.written += match self.spec.endpoint {
                Endpoint::Pipe { .. } if self.spec.is_shared || self.was_passed() => {
                    self.ensure_ready(libc::POLLOUT)?;
                    nix::unistd::write(&self.fd, atomic_part(rest))?
                }
                Endpoint::Pipe { .. } | Endpoint::Terminal { .. } => {
                    nix::unistd::write(&self.fd, rest)?
                }
                Endpoint::Unix { .. } if self.passing.sender.is_some() => {
                    passing::send_for(self.passing.sender, &self.fd, rest, &[]).map_err(errno)?
                }
                _ => socket::send(self.fd.as_raw_fd(), rest, flags)?,
            };
            if self.flow.written >= data.len() {
                return Ok(());
            }
        }
    }

    /// Gives up writing, and tells the other end to stop reading.
    pub(crate) fn close_sink(&mut self, stream: &mut Stream) {
        self.flow.inbox.clear();
        self.flow.written = 0;
        self.passing.discard();
        if !std::mem::replace(&mut self.flow.is_written_out, true) {
            self.tell(stream, Event::Closed);
        }
        // A datagram socket has no end of file.
        if matches!(self.spec.endpoint, Endpoint::Unix { kind, .. } if kind == libc::SOCK_DGRAM) {
            self.close_source(stream);
        }
    }

    /// Gives up reading, and tells the other end.
    fn close_source(&mut self, stream: &mut Stream) {
        if !std::mem::replace(&mut self.flow.is_read_out, true) {
            let is_reset = self.flow.is_reset && matches!(self.spec.endpoint, Endpoint::Tcp(_));
            self.tell(stream, if is_reset { Event::Reset } else { Event::End });
        }
    }

    /// Ends both directions.
    pub(crate) fn close(&mut self, stream: &mut Stream) {
        self.close_sink(stream);
        self.close_source(stream);
    }

    pub(crate) fn send_data(&mut self, data: &[u8], stream: &mut Stream) {
        self.flow.sent += data.len() as u64 + OVERHEAD;
        stream.send_as(
            Kind::Message,
            &Message::Channel(self.spec.id, Event::Data),
            data,
        );
    }

    pub(crate) fn send_termios(&mut self, termios: Termios, stream: &mut Stream) {
        self.flow.sent += OVERHEAD;
        self.tell(stream, Event::Termios(termios));
    }

    /// Reads once, and sends what it got. Returns whether there may be more.
    pub(crate) fn read(&mut self, stream: &mut Stream, buffer: &mut [u8]) -> bool {
        let result = match self.spec.endpoint {
            Endpoint::Terminal { .. } => self.read_terminal(stream, buffer),
            _ if self.spec.endpoint.has_messages() => self.read_message(stream),
            _ => self.read_bytes(stream, buffer),
        };
        match result {
            Ok(()) => return true,
            Err(Errno::EAGAIN | Errno::EINTR) => {}
            Err(errno @ (Errno::ENOMEM | Errno::ENOBUFS)) => wait_out(errno, stream),
            // An ICMP error.
            Err(_) if matches!(self.spec.endpoint, Endpoint::Udp(_)) => return true,
            Err(errno) => {
                self.flow.is_reset |= errno != Errno::ENODATA;
                self.close_source(stream);
                if self.flow.is_reset {
                    self.close_sink(stream);
                }
            }
        }
        false
    }

    /// Reads from a byte stream. End of file is `ENODATA`.
    fn read_bytes(&mut self, stream: &mut Stream, buffer: &mut [u8]) -> nix::Result<()> {
        let count = match self.spec.endpoint.is_socket() {
            true => self.receive_from_socket(stream, buffer)?,
            false => self
                .ensure_ready(libc::POLLIN)
                .and_then(|()| nix::unistd::read(&self.fd, buffer))?,
        };
        if count == 0 {
            return Err(Errno::ENODATA);
        }
        self.send_data(&buffer[..count], stream);
        Ok(())
    }

    pub(crate) fn receive_from_socket(
        &mut self,
        stream: &mut Stream,
        buffer: &mut [u8],
    ) -> nix::Result<usize> {
        let (count, files, is_truncated) =
            rights::receive_now(self.fd.as_fd(), buffer).map_err(errno)?;
        if matches!(self.spec.endpoint, Endpoint::Unix { .. }) {
            self.announce(files, is_truncated, stream);
        }
        Ok(count)
    }

    /// Reads all that the file has, beyond the window if need be. Returns whether that was all.
    pub(crate) fn drain(&mut self, stream: &mut Stream, buffer: &mut [u8]) -> bool {
        while self.in_flight() < MAX_WINDOW + SLACK {
            if self.flow.is_read_out || !self.read(stream, buffer) {
                return true;
            }
        }
        false
    }
}

/// Pauses after a system call has lacked memory. That says nothing about its file, so it is repeated.
pub(crate) fn wait_out(errno: Errno, stream: &mut Stream) {
    stream.report(&format!("the relay has had to wait: {}", errno.desc()));
    std::thread::sleep(SHORTAGE_PAUSE);
}

pub(crate) fn errno(error: std::io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}

/// Makes closing a TCP socket reset its connection.
pub fn reset(socket: &OwnedFd) {
    let at_once = libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    // Other files are simply closed.
    let _ = socket::setsockopt(socket, sockopt::Linger, &at_once);
}

/// Returns the start of `data` that one write puts into a pipe whole, with whole lines if possible. Another writer's
/// output then comes between lines, as it did between the program's own writes.
fn atomic_part(data: &[u8]) -> &[u8] {
    let Some(most) = data
        .get(..libc::PIPE_BUF)
        .filter(|_| data.len() > libc::PIPE_BUF)
    else {
        return data;
    };
    let last = most.iter().rposition(|byte| *byte == b'\n');
    last.map_or(most, |last| &most[..=last])
}
