// SPDX-License-Identifier: GPL-2.0
//! Hands a relay over to the proxy on the process's next host, so that no chain of hosts forms.
//!
//! While the processes are frozen, the proxy pauses, takes all that they have written, and copies all that they have not
//! read. That changes nothing for them, so it simply goes on if the migration is aborted.

use crate::channel::Channel;
use crate::channel::CHUNK;
use crate::flow::Flow;
use crate::flow::Item;
use crate::mailbox;
use crate::mailbox::Order;
use crate::passing::FROM_PROCESS;
use crate::poll;
use crate::proxy::Phase;
use crate::proxy::Proxy;
use crate::setup::Job;
use crate::setup::RelayState;
use crate::spec::ChannelId;
use crate::spec::ChannelSpec;
use crate::spec::Endpoint;
use nix::errno::Errno;
use nix::sys::socket;
use nix::sys::socket::MsgFlags;
use nix::unistd;
use pmig_sys::deadline::Deadline;
use pmig_sys::file;
use pmig_sys::job;
use pmig_sys::net;
use pmig_sys::terminal;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// How long data may take between the two ends of a connection on `lo`.
const SETTLE_LIMIT: Duration = Duration::from_secs(2);
/// `TCP_SEND_QUEUE` and `TCP_REPAIR_OFF_NO_WP` (include/uapi/linux/tcp.h).
const SEND_QUEUE: i32 = 2;
const REPAIR_OFF: i32 = -1;

/// What a proxy relays.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outline {
    /// Its processes.
    pub job: Job,
    /// Its state, without anything in transit.
    pub state: RelayState,
    /// See [`crate::setup::ProxySetup::identities`]. A TCP connection is known by its addresses.
    pub identities: BTreeMap<ChannelId, u64>,
}

/// A request to a paused proxy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Answer with a `Result<RelayState, String>`. It comes with the process's end of each of these channels.
    Snapshot(Vec<ChannelId>),
    /// Stay paused until [`Order::Resume`]: the migration is about to be committed.
    Stay,
}

impl Proxy {
    /// Answers [`Order::Describe`].
    pub(super) fn describe(&mut self, agent: OwnedFd, pause: bool) {
        let passed = self
            .channels
            .iter()
            .filter_map(|one| Some((one.spec.id, one.identity?)));
        let outline = Outline {
            job: self.job(),
            state: self.state(|_| Flow::default()),
            identities: self.identities.clone().into_iter().chain(passed).collect(),
        };
        if mailbox::send(agent.as_fd(), &outline, &[]).is_err() || !pause {
            return;
        }
        while let Ok((step, files)) = mailbox::receive(agent.as_fd()) {
            let Step::Snapshot(ids) = step else {
                return self.stay_paused();
            };
            let snapshot = self.snapshot(&ids.into_iter().zip(files).collect());
            let snapshot = snapshot.map_err(|error| error.to_string());
            // The next receive fails too.
            let _ = mailbox::send(agent.as_fd(), &snapshot, &[]);
        }
    }

    fn stay_paused(&mut self) {
        loop {
            match self.mailbox.next() {
                Some((Order::Resume, _)) => return,
                Some((Order::Link, Some(socket))) => self.channels.stream.attach(socket),
                _ => {}
            }
        }
    }

    fn job(&self) -> Job {
        let master = self
            .channels
            .controlling()
            .filter(|_| !self.children.is_background);
        let now = master.and_then(|master| terminal::foreground(master.fd.as_fd()).ok());
        Job {
            foreground: now.unwrap_or(self.children.job.foreground),
            ..self.children.job
        }
    }

    fn state(&self, mut flow: impl FnMut(&Channel) -> Flow) -> RelayState {
        let open = self
            .channels
            .iter()
            .map(|one| (one.spec.clone(), flow(one)));
        let others = self.listeners.iter().cloned().chain(self.detached.specs());
        let others = others.map(|spec: ChannelSpec| (spec, Flow::default()));
        RelayState {
            origin: self.origin.clone(),
            channels: open.chain(others).collect(),
            continues: self.children.continues,
            has_exited: self.children.has_exited,
            is_background: self.children.is_background,
            is_drained: self.is_drained,
            is_severed: self.phase == Phase::Severed,
            ..RelayState::default()
        }
    }

    /// Returns the whole state. `ends` are the process's ends of the channels that it has open.
    fn snapshot(&mut self, ends: &BTreeMap<ChannelId, OwnedFd>) -> io::Result<RelayState> {
        // The channels that end here must stay in the snapshot, because the processes have their files.
        let mut all: Vec<Channel> = self.channels.take().collect();
        let flows = self.flows(&mut all, ends);
        all.into_iter()
            .for_each(|channel| self.channels.add(channel));
        let mut flows = flows?;
        Ok(RelayState {
            backlog: self.channels.stream.backlog(),
            scrollback: self.detached.scrollback(),
            ..self.state(|channel| flows.remove(&channel.spec.id).unwrap_or_default())
        })
    }

    fn flows(
        &mut self,
        channels: &mut [Channel],
        ends: &BTreeMap<ChannelId, OwnedFd>,
    ) -> io::Result<BTreeMap<ChannelId, Flow>> {
        let mut flows = BTreeMap::new();
        let mut buffer = vec![0; CHUNK];
        let deadline = Deadline::after(SETTLE_LIMIT);
        for channel in channels {
            let id = channel.spec.id;
            let end = self.demand.get(id).or(ends.get(&id).map(AsFd::as_fd));
            let is_tcp = matches!(channel.spec.endpoint, Endpoint::Tcp(_));
            loop {
                let is_drained = channel.drain(&mut self.channels.stream, &mut buffer);
                if is_drained && (!is_tcp || is_settled(channel, end)?) {
                    break;
                }
                if !deadline.pause(Duration::from_millis(1)) {
                    return Err(io::Error::other(match end {
                        Some(_) => "a relayed file has too much data in transit",
                        None => "a relayed connection has not been accepted yet",
                    }));
                }
            }
            // The other end of a file that the process has passed may be anywhere on this host.
            let is_foreign = id >= FROM_PROCESS && end.is_none() && !channel.is_over();
            if is_foreign || !channel.passing.is_idle() {
                return Err(io::Error::other(
                    "a file descriptor is being passed over a relayed socket",
                ));
            }
            let unread = end.map(|end| unread(channel, end)).transpose()?;
            flows.insert(id, with_unread(channel, unread.unwrap_or_default()));
        }
        Ok(flows)
    }
}

/// Returns whether all that was sent on a TCP connection is acknowledged, and the process has nothing left to send.
fn is_settled(channel: &Channel, end: Option<BorrowedFd<'_>>) -> io::Result<bool> {
    let Some(end) = end else {
        // The process has closed it, or has yet to accept it.
        return Ok(channel.flow.is_read_out);
    };
    for socket in [end, channel.fd.as_fd()] {
        set(socket, (libc::SOL_TCP, libc::TCP_QUICKACK), 1)?;
    }
    let is_sent = channel.flow.is_read_out || net::send_queue(end)?.0 == 0;
    let (queued, unsent) = net::send_queue(channel.fd.as_fd())?;
    let has_more = !channel.flow.is_read_out && poll::wait(&[channel.fd.as_fd()], Duration::ZERO)?;
    Ok(is_sent && queued == unsent && !has_more)
}

fn set(socket: BorrowedFd<'_>, option: (i32, i32), value: i32) -> io::Result<()> {
    net::set_option(socket, option, &value.to_ne_bytes())
}

/// Returns the flow of a channel as if `unread` had not been written yet.
fn with_unread(channel: &Channel, unread: Vec<Vec<u8>>) -> Flow {
    let mut flow = channel.flow.clone();
    if let Some(Item::Data(data, _)) = flow.inbox.front_mut() {
        data.drain(..std::mem::take(&mut flow.written));
    }
    // A socket that was shut down has to be so again.
    if flow.is_written_out && channel.spec.endpoint.is_socket() {
        flow.is_written_out = false;
        flow.inbox.push_back(Item::End);
    }
    for data in unread.into_iter().rev() {
        flow.inbox.push_front(Item::Data(data, 0));
    }
    flow
}

/// Copies what was written to a channel and the process has not read from its `end`.
fn unread(channel: &Channel, end: BorrowedFd<'_>) -> io::Result<Vec<Vec<u8>>> {
    match channel.spec.endpoint {
        Endpoint::Pipe { is_input, .. } if is_input => peek_pipe(end),
        Endpoint::Pipe { .. } => Ok(Vec::new()),
        Endpoint::Terminal { .. } => peek_terminal(channel, end),
        Endpoint::Tcp(_) => {
            let mut all = peek_socket(end, false)?;
            all.extend(peek_unsent(channel.fd.as_fd())?);
            Ok(all)
        }
        _ => peek_socket(end, channel.spec.endpoint.has_messages()),
    }
}

/// Reads the input of a pty and writes it again. `slave` is non-blocking.
fn peek_terminal(master: &Channel, slave: BorrowedFd<'_>) -> io::Result<Vec<Vec<u8>>> {
    let mut data = vec![0; CHUNK];
    if !poll::wait(&[slave], Duration::ZERO)? {
        return Ok(Vec::new());
    }
    // Only the foreground may read. Both calls fail if this is not the proxy's controlling terminal.
    let group = terminal::foreground(slave);
    let _ = terminal::set_foreground(slave, unistd::getpgrp().as_raw() as u32);
    let count = unistd::read(slave, &mut data);
    let _ = group.and_then(|group| terminal::set_foreground(slave, group));
    data.truncate(count?);
    if let (true, Endpoint::Terminal { termios, .. }) = (data.is_empty(), &master.spec.endpoint) {
        data.push(termios.characters[libc::VEOF]);
    }
    unistd::write(&master.fd, &data)?;
    Ok(vec![data])
}

fn peek_pipe(end: BorrowedFd<'_>) -> io::Result<Vec<Vec<u8>>> {
    let mut data = vec![0; file::pipe_queued_bytes(end)? as usize];
    if data.is_empty() {
        return Ok(Vec::new());
    }
    let (reader, writer) = file::pipe()?;
    file::set_pipe_size(writer.as_fd(), file::pipe_size(end)?)?;
    file::tee(end, writer.as_fd(), data.len())?;
    match unistd::read(reader, &mut data)? == data.len() {
        true => Ok(vec![data]),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

fn peek_socket(end: BorrowedFd<'_>, has_messages: bool) -> io::Result<Vec<Vec<u8>>> {
    const OFFSET: (i32, i32) = (libc::SOL_SOCKET, libc::SO_PEEK_OFF);
    let before = net::number_option(end, OFFSET)?;
    set(end, OFFSET, 0)?;
    let mut all = Vec::new();
    let mut buffer = vec![0; crate::frame::MAX_BODY];
    let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
    let mut entry = [poll::entry(end, libc::POLLRDHUP)];
    job::poll(&mut entry, Some(Duration::ZERO))?;
    let has_end = !has_messages || entry[0].revents != 0;
    let result = loop {
        match socket::recv(end.as_raw_fd(), &mut buffer, flags) {
            Ok(0) if has_end => break Ok(all),
            Ok(count) => all.push(buffer[..count].to_vec()),
            Err(Errno::EAGAIN) => break Ok(all),
            Err(errno) => break Err(errno.into()),
        }
    };
    set(end, OFFSET, before).and(result)
}

/// Copies the send queue of a TCP socket that has nothing in flight.
fn peek_unsent(own: BorrowedFd<'_>) -> io::Result<Option<Vec<u8>>> {
    let mut data = vec![0; net::send_queue(own)?.1];
    if data.is_empty() {
        return Ok(None);
    }
    set(own, (libc::SOL_TCP, libc::TCP_REPAIR), 1)?;
    let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
    let count = set(own, (libc::SOL_TCP, libc::TCP_REPAIR_QUEUE), SEND_QUEUE)
        .and_then(|()| Ok(socket::recv(own.as_raw_fd(), &mut data, flags)?));
    set(own, (libc::SOL_TCP, libc::TCP_REPAIR), REPAIR_OFF)?;
    // A FIN counts as a byte.
    data.truncate(count?);
    Ok(Some(data).filter(|data| !data.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::channel::Side;
    use crate::message::Event;
    use crate::stream::Stream;
    use crate::tests::data;
    use crate::tests::stream_socket;
    use std::io::Read;
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;

    #[test]
    fn unread_input_moves_whole_after_a_failed_partial_write() -> io::Result<()> {
        let (mut stream, (own, mut process)) = (Stream::default(), UnixStream::pair()?);
        let mut channel = Channel::new(stream_socket(), Side::Remote, own.into(), Flow::default());
        channel.receive(Event::Data, data(4 << 20), &mut stream, &mut []);
        assert_ne!(channel.flow.written, 0, "a partial write");
        process.shutdown(Shutdown::Read)?;
        channel.flush(&mut stream);
        let flow = with_unread(&channel, unread(&channel, process.as_fd())?);

        let (own, mut moved) = UnixStream::pair()?;
        Channel::new(stream_socket(), Side::Remote, own.into(), flow).flush(&mut stream);
        let (mut before, mut after) = (Vec::new(), Vec::new());
        process.read_to_end(&mut before)?;
        moved.read_to_end(&mut after)?;
        assert!(before == after, "{} of {} bytes", after.len(), before.len());
        Ok(())
    }
}
