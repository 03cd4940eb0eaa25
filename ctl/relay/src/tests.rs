// SPDX-License-Identifier: GPL-2.0
//! Both ends of a relay in one thread, with a link that the tests cut.

use crate::channel::Channel;
use crate::channel::Side;
use crate::channels::Channels;
use crate::flow::Flow;
use crate::frame::Frame;
use crate::frame::Notice;
use crate::homecoming::in_transit;
use crate::message::Message;
use crate::setup::DeputyState;
use crate::setup::RelayState;
use crate::spec::ChannelSpec;
use crate::spec::Endpoint;
use crate::stream::Incoming;
use crate::stream::Stream;
use nix::sys::socket;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

pub(crate) struct Relay([Channels; 2]);

impl Relay {
    /// Returns a relay of one stream socket, its peer at home and the process's end.
    fn new() -> (Self, UnixStream, UnixStream) {
        let (relay, peer, process) = Self::of(libc::SOCK_STREAM);
        (relay, peer.into(), process.into())
    }

    /// Like [`Relay::new`], for a unix socket of any type.
    pub(crate) fn of(kind: i32) -> (Self, OwnedFd, OwnedFd) {
        let [(home, peer), (remote, process)] = [Side::Home, Side::Remote].map(|side| {
            let (own, other) = socket_pair(kind);
            let mut channels = Channels::new(Stream::default());
            channels.add(Channel::new(unix_socket(kind), side, own, Flow::default()));
            (channels, other)
        });
        let mut relay = Self([home, remote]);
        relay.relink();
        (relay, peer, process)
    }

    /// Replaces the link, with all that is in it.
    fn relink(&mut self) {
        let (one, other) = UnixStream::pair().expect("sockets");
        self.0[0].stream.attach(one.into());
        self.0[1].stream.attach(other.into());
    }

    fn step(&mut self, end: usize) {
        let channels = &mut self.0[end];
        for incoming in channels.step(&mut [], Some(Duration::ZERO)).expect("poll") {
            if let Incoming::Message(Message::Channel(id, event), data) = incoming {
                channels.deliver(id, event, data);
            }
        }
        channels.stream.flush();
    }

    pub(crate) fn settle(&mut self) {
        (0..200).for_each(|turn| self.step(turn % 2));
    }
}

/// Returns a pair of non-blocking unix sockets.
pub(crate) fn socket_pair(kind: i32) -> (OwnedFd, OwnedFd) {
    let kind = socket::SockType::try_from(kind).expect("a type");
    let flags = socket::SockFlag::SOCK_NONBLOCK;
    socket::socketpair(socket::AddressFamily::Unix, kind, None, flags).expect("sockets")
}

pub(crate) fn stream_socket() -> ChannelSpec {
    unix_socket(libc::SOCK_STREAM)
}

fn unix_socket(kind: i32) -> ChannelSpec {
    ChannelSpec {
        id: 1,
        endpoint: Endpoint::Unix {
            kind,
            names: Default::default(),
            peer_ids: [0, 0],
        },
        is_shared: false,
    }
}

pub(crate) fn data(length: u32) -> Vec<u8> {
    (0..length / 4).flat_map(u32::to_le_bytes).collect()
}

#[test]
fn no_byte_is_lost_or_doubled_when_links_are_cut() {
    let (mut relay, mut peer, mut process) = Relay::new();
    let (sent, mut offset, mut received) = (data(4 << 20), 0, Vec::new());
    for turn in 0..10_000 {
        offset += peer.write(&sent[offset..]).unwrap_or(0);
        relay.step(0);
        if turn % 7 == 0 {
            relay.relink();
        }
        relay.step(1);
        // It ends with `EAGAIN`.
        let _ = process.read_to_end(&mut received);
    }
    assert!(received == sent, "{} bytes", received.len());
}

#[test]
fn no_byte_is_lost_or_doubled_when_direct_links_are_cut() {
    let (mut relay, mut peer, mut process) = Relay::new();
    let (sent, mut offset, mut received) = (data(8 << 20), 0, Vec::new());
    let (mut copy, mut bypassed) = (None::<UnixStream>, 0);
    for turn in 0..10_000 {
        let piece = &sent[offset..sent.len().min(offset + 20_000)];
        offset += peer.write(piece).unwrap_or(0);
        if turn % 53 == 0 {
            relay.0[0].stream.send(&Message::Continued);
        }
        relay.step(0);
        let unread = copy
            .as_ref()
            .map(|own| pmig_sys::net::unread_by_peer(own.as_fd()));
        bypassed += usize::from(matches!(unread, Some(Ok(20_000..))));
        match (turn % 11, turn % 37) {
            (_, 0) => relay.relink(),
            (0, _) => copy
                .take()
                .iter()
                .for_each(|own| drop(own.shutdown(Shutdown::Both))),
            (2, _) => {
                let (one, other) = UnixStream::pair().expect("sockets");
                copy = one.try_clone().ok();
                relay.0[0].stream.attach_direct(one.into());
                relay.0[1].stream.attach_direct(other.into());
            }
            _ => {}
        }
        relay.step(1);
        // It ends with `EAGAIN`.
        let _ = process.read_to_end(&mut received);
    }
    assert!(received == sent, "{} bytes", received.len());
    assert!(bypassed > 50, "{bypassed}");
}

#[test]
fn a_stream_outlives_an_agent_that_dies_in_the_middle_of_a_frame() {
    let (mut stream, sent) = (Stream::default(), data(4 << 20));
    let (own, mut agent) = UnixStream::pair().expect("sockets");
    stream.attach(own.into());
    stream.send_with(&Message::File, &sent);
    stream.flush();
    assert!(stream.has_output(), "a partial write");
    let last = Frame::of(&Notice::Stopped);
    agent.write_all(last.bytes()).expect("written");
    drop(agent);

    // The unread notice keeps the link, so a short frame follows the failed write.
    stream.flush();
    assert_eq!(stream.receive(), [Incoming::Notice(Notice::Stopped)]);
    stream.send(&Message::Finished);
    stream.flush();

    let (mut peer, mut received) = (Stream::default(), Vec::new());
    let (one, other) = UnixStream::pair().expect("sockets");
    stream.attach(one.into());
    peer.attach(other.into());
    for _ in 0..1000 {
        stream.flush();
        received.extend(peer.receive());
    }
    let expected = [
        Incoming::Message(Message::File, sent),
        Incoming::Message(Message::Finished, Vec::new()),
    ];
    assert!(received == expected, "{} messages", received.len());
}

#[test]
fn a_reader_that_does_not_read_stops_the_writer() {
    let (mut relay, mut peer, _process) = Relay::new();
    let (piece, mut total) = (data(64 << 10), 0);
    for _ in 0..200 {
        total += peer.write(&piece).unwrap_or(0);
        (0..4).for_each(|turn| relay.step(turn % 2));
    }
    assert!((256 << 10..2 << 20).contains(&total), "{total}");
}

#[test]
fn more_is_in_flight_on_a_link_with_a_long_round_trip() {
    const DELAY: Duration = Duration::from_millis(50);
    let (mut relay, mut peer, mut process) = Relay::new();
    let [(home, mut near), (remote, mut far)] =
        [(); 2].map(|()| UnixStream::pair().expect("sockets"));
    relay.0[0].stream.attach(home.into());
    relay.0[1].stream.attach(remote.into());
    for end in [&near, &far] {
        end.set_nonblocking(true).expect("non-blocking");
    }
    let (piece, deadline) = (
        data(64 << 10),
        std::time::Instant::now() + Duration::from_secs(60),
    );
    // Each turn is a round trip. The link carries nothing until the sender has stopped.
    let (mut sent, mut received, mut in_flight) = (Vec::new(), Vec::new(), Vec::new());
    while in_flight.len() < 1 << 20 {
        assert!(
            std::time::Instant::now() < deadline,
            "{} bytes",
            in_flight.len()
        );
        in_flight.clear();
        for _ in 0..100 {
            sent.extend(&piece[..peer.write(&piece).unwrap_or(0)]);
            relay.step(0);
            let _ = near.read_to_end(&mut in_flight);
        }
        std::thread::sleep(DELAY);
        let (mut rest, mut answers) = (in_flight.as_slice(), Vec::new());
        for _ in 0..200 {
            rest = &rest[far.write(rest).unwrap_or(0)..];
            relay.step(1);
            let _ = (
                process.read_to_end(&mut received),
                far.read_to_end(&mut answers),
            );
        }
        assert!(rest.is_empty());
        near.write_all(&answers).expect("written");
    }
    assert!(received.len() > 1 << 20 && sent.starts_with(&received));
}

#[test]
fn a_half_close_leaves_the_other_direction_open() {
    let (mut relay, mut peer, mut process) = Relay::new();
    peer.write_all(b"question").expect("written");
    peer.shutdown(Shutdown::Write).expect("shut down");
    relay.settle();
    assert_eq!(io::read_to_string(&process).expect("the end"), "question");
    process.write_all(b"answer").expect("written");
    drop(process);
    relay.settle();
    assert_eq!(io::read_to_string(&peer).expect("the end"), "answer");
    assert!(relay.0.iter().all(|end| end.iter().next().is_none()));
}

#[test]
fn a_homecoming_finds_each_byte_in_transit_once() {
    let (mut relay, mut peer, mut process) = Relay::new();
    let (sent, mut offset) = (data(4 << 20), 0);
    for turn in 0..41 {
        // The process has read the beginning, and the proxy has not got the end.
        offset += peer.write(&sent[offset..offset + 20_000]).unwrap_or(0);
        relay.step(if turn < 30 { turn % 2 } else { 0 });
    }
    let mut found = Vec::new();
    // It ends with `EAGAIN`.
    let _ = process.read_to_end(&mut found);
    let [home, remote] = &relay.0;
    let flows = |end: &Channels| {
        let all = end.iter().map(|one| (one.spec.clone(), one.flow.clone()));
        all.collect::<Vec<_>>()
    };
    let proxy = RelayState {
        channels: flows(remote),
        backlog: remote.stream.backlog(),
        ..RelayState::default()
    };
    let mut deputy = DeputyState {
        backlog: home.stream.backlog(),
        ..DeputyState::default()
    };
    let input = in_transit(&deputy, &proxy).expect("in step")[&1]
        .input
        .concat();
    assert!(!found.is_empty() && !input.is_empty());
    found.extend(input);
    let mut rest = UnixStream::from(home.get(1).expect("open").fd.try_clone().expect("a copy"));
    rest.set_nonblocking(true).expect("non-blocking");
    let _ = rest.read_to_end(&mut found);
    assert!(found == sent[..offset], "{} of {offset} bytes", found.len());

    deputy.backlog = Stream::default().backlog();
    assert_eq!(
        in_transit(&deputy, &proxy).map(drop),
        Err("the deputy and the proxy are not in step")
    );
}

#[test]
fn frames_have_the_bytes_of_version_1() {
    let killed = Frame::of(&Notice::Killed { is_alone: true });
    assert_eq!(
        killed.bytes(),
        b"\x06\0\0\0\x02\0\0\0\0\0\0\0\0\0\0\0\x04\x01"
    );
    let mut stream = Stream::default();
    let (own, mut other) = UnixStream::pair().expect("sockets");
    stream.attach(own.into());
    stream.send(&Message::Finished);
    stream.send(&Message::Exited {
        status: 42 << 8,
        is_last: true,
    });
    stream.flush();
    let mut next = || Frame::read(&mut other).expect("a frame").bytes().to_vec();
    assert_eq!(next(), b"\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0");
    assert_eq!(next(), b"\x03\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\x07");
    assert_eq!(
        next(),
        b"\x03\0\0\0\x05\0\0\0\x01\0\0\0\0\0\0\0\x06\x80\xa8\x01\x01"
    );
}

#[test]
fn a_frame_of_an_unknown_kind_or_a_huge_length_is_refused() {
    for start in [
        [0, 0, 0, 0, 0, 0, 0, 0],
        [7, 0, 0, 0, 0, 0, 0, 0],
        [3, 0, 0, 0, 0, 0, 0, 1],
    ] {
        let error = Frame::read(&mut [start, [0; 8]].concat().as_slice()).expect_err("invalid");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
