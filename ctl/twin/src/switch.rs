// SPDX-License-Identifier: GPL-2.0
//! Connects a twin to the spare's interfaces, as a station of its own that shares the server's addresses.
//!
//! The frames of the server's [ports](crate::host_ports) are passed on to the server, which does the same with the twin's
//! ([`crate::bounce`]). So it does not matter which of the two a neighbour knows, and no packet leaves the segment that it was on.
//!
//! The server must never hear the twin claim an address, or its network manager would give that up as a duplicate. So the twin
//! neither hears nor answers the server's ARP and neighbour discovery, and announces itself to each neighbour alone.

use crate::frames;
use crate::frames::Content;
use crate::frames::Frame;
use crate::frames::Mac;
use crate::frames::MAX_FRAME;
use crate::host_ports::HostPorts;
use crate::inside;
use crate::inside::Gate;
use crate::links::Link;
use crate::packet_socket::PacketSocket;
use crate::segment;
use crate::store::mac_beside;
use crate::store::Stage;
use crate::store::Twin;
use nix::poll::poll;
use nix::poll::PollFd;
use nix::poll::PollFlags;
use nix::poll::PollTimeout;
use pmig_sys::deadline::Deadline;
use pmig_sys::stored;
use socket2::Domain;
use socket2::Socket;
use socket2::Type;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::time::Duration;

/// How long a neighbour may go on sending to a server that has gone down.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);
const MAX_NEIGHBOURS: usize = 1024;
/// Limits the frames that wait at a closed gate. Beyond it, the oldest are lost.
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// How many frames of one source are handled before the others have their turn.
const BATCH: usize = 64;
/// Exists in the runtime directory while the gate is open, for the next switch if this one dies.
const OPEN: &str = "open";

/// One link of the twin.
struct Port<'a> {
    link: &'a Link,
    uplink: &'a Link,
    /// The twin's.
    mac: Mac,
    wire: PacketSocket,
    tap: File,
    neighbours: BTreeSet<Mac>,
    queue: VecDeque<Vec<u8>>,
    queued_bytes: usize,
}

impl Port<'_> {
    fn learn(&mut self, station: Mac) {
        let is_group = station[0] & 1 != 0;
        if !is_group && self.neighbours.len() < MAX_NEIGHBOURS {
            self.neighbours.insert(station);
        }
    }

    fn announce(&self) {
        let hosts = [self.link.mac, self.uplink.mac, self.mac];
        for &station in self
            .neighbours
            .iter()
            .filter(|station| !hosts.contains(station))
        {
            for address in self.link.locals() {
                self.wire
                    .send(&frames::announcement(station, self.mac, address));
            }
        }
    }

    fn deliver(&self, frame: &[u8]) {
        // As on any wire, it may be lost.
        let _ = (&self.tap).write(frame);
    }

    fn receive(&mut self, mut frame: Frame<'_>, kept: &HostPorts, gate: Gate) {
        let (is_from_server, is_unicast) = (
            frame.source() == self.link.mac,
            frame.destination() == self.mac,
        );
        match frame.content() {
            // The probe of `segment::has_twin`.
            Content::Resolution(address) if is_from_server && address.is_unspecified() => {
                frame.pass_on(self.link.mac);
                self.wire.send(frame.bytes());
            }
            Content::Resolution(_) if is_from_server => {}
            Content::Resolution(address) => {
                if self.link.locals().any(|own| own == address) {
                    self.learn(frame.source());
                }
                self.deliver(frame.bytes());
            }
            Content::Ip {
                port: Some(port), ..
            } if kept.contains(port) => {
                if is_unicast && !is_from_server {
                    frame.pass_on(self.link.mac);
                    self.wire.send(frame.bytes());
                }
            }
            _ if gate == Gate::Open => self.deliver(frame.bytes()),
            _ if !is_unicast => {}
            _ => {
                self.queued_bytes += frame.bytes().len();
                self.queue.push_back(frame.bytes().to_vec());
                while let Some(oldest) = self
                    .queue
                    .pop_front_if(|_| self.queued_bytes > MAX_QUEUED_BYTES)
                {
                    self.queued_bytes -= oldest.len();
                }
            }
        }
    }

    /// `local` has a raw socket for IPv4, and one for IPv6 if the kernel has that.
    fn send(&mut self, mut frame: Frame<'_>, local: &[Socket], gate: Gate) {
        match frame.content() {
            Content::Resolution(_) => frame.hide_sender(),
            _ if gate == Gate::Closed => return,
            // No switch sends a frame back to where it came from.
            Content::Ip { to, .. } if frame.destination() == self.uplink.mac => {
                if let Some(socket) = local.get(usize::from(to.is_ipv6())) {
                    let _ = socket.send_to(frame.packet(), &SocketAddr::new(to, 0).into());
                }
                return;
            }
            _ => {}
        }
        self.learn(frame.destination());
        self.wire.send(frame.bytes());
    }
}

/// Answers a [`inside::set_gate`], and returns the new state.
fn obey(twin: &Twin, control: &UnixListener) -> io::Result<Gate> {
    let (mut caller, mut request) = (control.accept()?.0, [0]);
    caller.set_read_timeout(Some(Duration::from_secs(5)))?;
    caller.read_exact(&mut request)?;
    let gate = if request == [Gate::Open as u8] {
        Gate::Open
    } else {
        Gate::Closed
    };
    if gate == Gate::Open {
        if !twin.has_run()? {
            twin.note_run()?;
        }
        stored::remove(&twin.shared(inside::TRIAL))?;
        fs::write(twin.runtime.join(OPEN), "")?;
    } else {
        stored::remove(&twin.runtime.join(OPEN))?;
    }
    // The gate holds even if the caller has gone.
    let _ = caller.write_all(&request);
    Ok(gate)
}

/// Serves the links of `twin`, once that owns the work. It returns only with an error.
pub fn run(twin: &Twin, ready: impl FnOnce()) -> io::Result<()> {
    let (record, (own, _)) = (twin.bootable()?, Link::of_host()?);
    let server = &record.server;
    let uplink = |link: &Link| {
        let missing = || {
            io::Error::other(format!(
                "this host has no interface in the subnet of {}",
                link.name
            ))
        };
        segment::uplink_of(link, &own).ok_or_else(missing)
    };
    let uplinks = server
        .links
        .iter()
        .map(uplink)
        .collect::<io::Result<Vec<_>>>()?;
    let (taps, mut ports) = (segment::connect(twin, server, &uplinks)?, Vec::new());
    stored::create_private_directory(&twin.shared(""))?;
    stored::remove(&twin.shared(inside::SWITCH))?;
    let control = UnixListener::bind(twin.shared(inside::SWITCH))?;
    ready();
    if record.stage == Stage::Copy {
        inside::await_file(&twin.shared(inside::OWNS))?;
    }
    // They are known only once the work is saved.
    let kept = twin.bootable()?.server.ports;
    segment::take_over(twin, server, &uplinks, &kept)?;
    for ((link, uplink), tap) in server.links.iter().zip(uplinks).zip(taps) {
        let mac = mac_beside(link.mac);
        ports.push(Port {
            link,
            uplink,
            mac,
            wire: PacketSocket::station(uplink.index, mac)?,
            tap,
            neighbours: link.neighbours.clone(),
            queue: VecDeque::new(),
            queued_bytes: 0,
        });
    }
    let raw = |domain| {
        Socket::new(
            domain,
            Type::RAW.nonblocking(),
            Some(libc::IPPROTO_RAW.into()),
        )
    };
    let local = Vec::from_iter([raw(Domain::IPV4)?].into_iter().chain(raw(Domain::IPV6)));
    let mut gate = if twin.runtime.join(OPEN).try_exists()? {
        Gate::Open
    } else {
        Gate::Closed
    };
    let (mut buffer, mut due) = (vec![0; MAX_FRAME], Deadline::after(Duration::ZERO));
    loop {
        if due.has_passed() {
            ports.iter().for_each(Port::announce);
            due = Deadline::after(ANNOUNCE_INTERVAL);
        }
        let files = ports
            .iter()
            .flat_map(|port| [port.wire.as_fd(), port.tap.as_fd()]);
        let files = [control.as_fd()].into_iter().chain(files);
        let mut files = Vec::from_iter(files.map(|file| PollFd::new(file, PollFlags::POLLIN)));
        match poll(
            &mut files,
            PollTimeout::from(due.left().as_millis() as u16 + 1),
        ) {
            Err(nix::errno::Errno::EINTR) => continue,
            polled => polled?,
        };
        if files[0].any() == Some(true) {
            match obey(twin, &control) {
                Ok(next) => gate = next,
                Err(error) => tracing::error!(%error, "the gate stays as it is"),
            }
        }
        for port in &mut ports {
            while let Some(frame) = port.queue.pop_front_if(|_| gate == Gate::Open) {
                port.queued_bytes -= frame.len();
                port.deliver(&frame);
            }
            for _ in 0..BATCH {
                let Some((length, _)) = port.wire.receive(&mut buffer)? else {
                    break;
                };
                if let Some(frame) = Frame::new(&mut buffer[..length]) {
                    port.receive(frame, &kept, gate);
                }
            }
            for _ in 0..BATCH {
                let length = match (&port.tap).read(&mut buffer) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    length => length?,
                };
                if let Some(frame) = Frame::new(&mut buffer[..length]) {
                    port.send(frame, &local, gate);
                }
            }
        }
    }
}
