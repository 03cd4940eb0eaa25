// SPDX-License-Identifier: GPL-2.0

//! Listens to connections of TCP on the bridge between guests: whatever becomes of them, each segment must be one that its
//! receiver can want.

use std::collections::HashMap;
use std::os::fd::AsRawFd;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;

use anyhow::ensure;
use anyhow::Context;
use anyhow::Result;
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::recvfrom;
use nix::sys::socket::setsockopt;
use nix::sys::socket::socket;
use nix::sys::socket::sockopt;
use nix::sys::socket::AddressFamily;
use nix::sys::socket::LinkAddr;
use nix::sys::socket::SockFlag;
use nix::sys::socket::SockProtocol;
use nix::sys::socket::SockType;
use nix::sys::time::TimeVal;

/// No segment may be missed: one that is not seen makes the next ones look wrong.
const ROOM: usize = 256 << 20;
const IPV4: &[u8] = &[8, 0];
const TCP: u8 = 6;
const SYN: u8 = 2;
const RST: u8 = 4;
const ACK: u8 = 16;

/// An address and a port.
type Place = ([u8; 4], u16);

/// A segment of TCP over IPv4.
#[derive(Clone, Copy, Debug)]
struct Segment {
    from: Place,
    to: Place,
    sequence: u32,
    /// Of its data, with what begins and ends a stream.
    length: u32,
    acknowledged: u32,
    flags: u8,
    window: u32,
    /// What the receiver's later windows are multiplied by, of the first segment.
    scale: Option<u8>,
}

fn half(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

impl Segment {
    /// The one in a frame of Ethernet.
    fn of(frame: &[u8]) -> Option<Self> {
        let packet = frame
            .get(14..)
            .filter(|_| frame.get(12..14) == Some(IPV4))?;
        let header = usize::from(packet.first()? & 15) * 4;
        let segment = packet
            .get(header..)
            .filter(|_| packet.get(9) == Some(&TCP))?;
        let options = usize::from(segment.get(12)? >> 4) * 4;
        let flags = *segment.get(13)?;
        // FIN and SYN count as a byte each.
        let ends = u32::from(flags & 1) + u32::from(flags >> 1 & 1);
        let data = usize::from(half(packet, 2)?).checked_sub(header + options)?;
        let address = |at: usize| packet.get(at..at + 4)?.try_into().ok();
        Some(Self {
            from: (address(12)?, half(segment, 0)?),
            to: (address(16)?, half(segment, 2)?),
            sequence: word(segment, 4)?,
            length: u32::try_from(data).ok()? + ends,
            acknowledged: word(segment, 8)?,
            flags,
            window: half(segment, 14)?.into(),
            scale: scale(segment.get(20..options)?),
        })
    }
}

/// The window scale among options.
fn scale(mut options: &[u8]) -> Option<u8> {
    loop {
        options = match *options {
            [3, 3, scale, ..] => return Some(scale),
            [1, ref rest @ ..] => rest,
            [0, ..] | [] | [_] => return None,
            [_, length, ..] => options.get(usize::from(length).max(2)..)?,
        }
    }
}

/// What one end of a connection has said.
#[derive(Clone, Copy, Debug, Default)]
struct End {
    scale: u8,
    /// The end of what it has sent.
    sent: Option<u32>,
    /// The end of what it has allowed the other one to send.
    allowed: Option<u32>,
}

fn latest(before: Option<u32>, now: u32) -> Option<u32> {
    Some(
        before
            .filter(|before| is_behind(*before, now))
            .unwrap_or(now),
    )
}

/// Whether a place in a stream comes after another one.
fn is_behind(place: u32, other: u32) -> bool {
    place.wrapping_sub(other).cast_signed() > 0
}

/// All connections whose beginning was seen.
#[derive(Debug, Default)]
struct Connections(HashMap<(Place, Place), End>);

impl Connections {
    fn take(&mut self, one: &Segment) -> Result<()> {
        ensure!(one.flags & RST == 0, "a connection is reset: {one:?}");
        let end = one.sequence.wrapping_add(one.length);
        let other = self.0.get(&(one.to, one.from)).copied();
        if one.flags & SYN != 0 {
            let fresh = End {
                scale: one.scale.unwrap_or(0),
                sent: Some(end),
                allowed: None,
            };
            self.0.insert((one.from, one.to), fresh);
        }
        let (Some(own), Some(other)) = (self.0.get_mut(&(one.from, one.to)), other) else {
            return Ok(());
        };
        ensure!(
            one.flags & ACK == 0
                || !other
                    .sent
                    .is_some_and(|sent| is_behind(one.acknowledged, sent)),
            "what was never sent is acknowledged: {one:?}, {other:?}"
        );
        ensure!(
            one.length == 0 || !other.allowed.is_some_and(|allowed| is_behind(end, allowed)),
            "more is sent than there is room for: {one:?}, {other:?}"
        );
        own.sent = latest(own.sent, end);
        let scale = if one.flags & SYN == 0 { own.scale } else { 0 };
        let room = one.acknowledged.wrapping_add(one.window << scale);
        own.allowed = latest(own.allowed, room);
        Ok(())
    }
}

/// Looks at all that passes on the bridge from or to a port, until it is told to stop. Runs inside the network. Returns the
/// number of segments.
pub fn watch(port: u16, stop: &AtomicBool) -> Result<u64> {
    let flags = SockFlag::SOCK_CLOEXEC;
    let socket = socket(
        AddressFamily::Packet,
        SockType::Raw,
        flags,
        SockProtocol::EthAll,
    )?;
    setsockopt(&socket, sockopt::RcvBufForce, &ROOM)?;
    setsockopt(&socket, sockopt::ReceiveTimeout, &TimeVal::new(0, 50_000))?;
    let bridge = if_nametoindex("br0").context("the bridge")? as usize;
    let mut connections = Connections::default();
    let mut count = 0;
    // No more than headers is looked at.
    let mut buffer = [0; 256];
    while !stop.load(Ordering::Relaxed) {
        let (length, from) = match recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut buffer) {
            Err(Errno::EAGAIN | Errno::EINTR) => continue,
            received => received?,
        };
        let frame = buffer.get(..length).unwrap_or(&[]);
        // Who sends over the bridge is heard there, and once more at the guest's own device.
        let is_here = from.is_some_and(|from| from.ifindex() == bridge);
        if let Some(one) =
            Segment::of(frame).filter(|one| is_here && (one.from.1 == port || one.to.1 == port))
        {
            connections.take(&one)?;
            count += 1;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: Place = ([10, 0, 0, 1], 5);
    const SERVER: Place = ([10, 0, 0, 2], 7);

    fn segment(from: Place, flags: u8, sequence: u32, length: u32, acknowledged: u32) -> Segment {
        Segment {
            from,
            to: if from == CLIENT { SERVER } else { CLIENT },
            sequence,
            length,
            acknowledged,
            flags,
            window: 10,
            scale: Some(1),
        }
    }

    /// A connection whose ends both allow 20 bytes, as seen so far.
    fn open() -> Connections {
        let mut open = Connections::default();
        for one in [
            segment(CLIENT, SYN, u32::MAX, 1, 0),
            segment(SERVER, SYN | ACK, 99, 1, 0),
            segment(CLIENT, ACK, 0, 0, 100),
            segment(SERVER, ACK, 100, 0, 0),
        ] {
            open.take(&one).expect("as it should be");
        }
        open
    }

    #[test]
    fn what_fits_passes() {
        let mut open = open();
        for one in [
            segment(CLIENT, ACK, 0, 20, 100),
            segment(CLIENT, ACK, 0, 20, 100),
            segment(SERVER, ACK, 100, 5, 20),
            segment(CLIENT, ACK, 20, 20, 105),
        ] {
            open.take(&one).expect("as it should be");
        }
    }

    #[test]
    fn what_nobody_can_want_is_noticed() {
        for (bad, cause) in [
            (segment(SERVER, RST, 100, 0, 0), "is reset"),
            (segment(SERVER, ACK, 100, 0, 1), "was never sent"),
            (segment(CLIENT, ACK, 0, 21, 100), "than there is room for"),
        ] {
            let error = open().take(&bad).expect_err("refused");
            assert!(error.to_string().contains(cause), "{error}");
        }
    }

    #[test]
    fn segments_are_found_in_frames() {
        let mut frame = vec![0; 12];
        frame.extend([
            8, 0, 0x45, 0, 0, 52, 0, 0, 0, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2,
        ]);
        frame.extend([
            0, 5, 0, 7, 0, 0, 0, 9, 0, 0, 0, 8, 0x80, 2, 0, 10, 0, 0, 0, 0,
        ]);
        frame.extend([1, 1, 1, 1, 4, 2, 1, 3, 3, 7, 0, 0]);
        let one = Segment::of(&frame).expect("a segment");
        assert_eq!((one.from, one.to), (CLIENT, SERVER));
        assert_eq!((one.sequence, one.acknowledged, one.length), (9, 8, 1));
        assert_eq!((one.window, one.scale), (10, Some(7)));
        frame[12] = 0;
        assert!(Segment::of(&frame).is_none());
    }
}
