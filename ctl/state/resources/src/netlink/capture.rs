// SPDX-License-Identifier: GPL-2.0
//! Captures netlink sockets.

use crate::netns::nftables;
use crate::sockopt;
use crate::sockopt::capture::DefaultOptions;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::netlink::NetlinkSocketImage;
use pmig_image::process::Image;
use pmig_image::sockopt::OptionValue;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::net;
use pmig_sys::procfs;
use pmig_wire::netlink_socket::NetlinkSocket;
use pmig_wire::netlink_socket::AUDIT;
use pmig_wire::netlink_socket::FILTERS;
use pmig_wire::netlink_socket::GENERIC;
use pmig_wire::netlink_socket::MOVABLE;
use pmig_wire::netlink_socket::NETLINK;
use pmig_wire::netlink_socket::UNREAD;
use std::cell::LazyCell;
use std::fs::File;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::thread;
use std::time::Duration;

/// How many times a survey checks whether the program has drained its socket.
const ATTEMPTS: u32 = 10;
/// Delay between two checks.
const PAUSE: Duration = Duration::from_millis(10);

/// Captures the netlink sockets.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    tree.netlink_sockets.clear();
    let mut found = Vec::new();
    let uses = LazyCell::new(|| tree.uses());
    let mut defaults = DefaultOptions::default();
    for (of, copy) in sockopt::capture::unknown(tree, capture_mode)? {
        let holder = uses.descriptors(of.id()).first();
        let pid = holder
            .and_then(|one| tree.processes.get(one.place))
            .map_or(0, Image::host_pid);
        let mut socket = match read(copy.as_fd(), of.id(), pid) {
            Ok(None) => continue,
            // The fd has been reused.
            Err(_) if capture_mode == CaptureMode::Running => continue,
            Err(error) => return Err(io("read a socket")(error)),
            Ok(Some(socket)) => socket,
        };
        if is_unread(of.file.inode.get(), capture_mode).map_err(io("list the netlink sockets"))? {
            socket.flags.set(UNREAD);
        }
        let kind = [NETLINK, socket.kind.get(), socket.protocol.get()];
        // A socket whose filter cannot be read back cannot migrate.
        let Ok(filter) = sockopt::capture::filter(&copy) else {
            continue;
        };
        let mut options: Vec<OptionValue> = filter.into_iter().collect();
        options.extend(defaults.changed(&copy, kind)?);
        let one = NetlinkSocketImage { socket, options };
        if one.socket.protocol.get() != GENERIC
            || tree.container.is_some() && one.groups().is_empty()
        {
            found.push(one);
        }
    }
    drop(uses);
    tree.netlink_sockets = found;
    Ok(())
}

/// Reads the state of a socket. Returns `None` unless it is a netlink socket that can migrate.
fn read(socket: BorrowedFd<'_>, id: u32, pid: u32) -> std::io::Result<Option<NetlinkSocket>> {
    let number = |name| sockopt::capture::number(socket, name);
    let protocol = number(libc::SO_PROTOCOL)?;
    if number(libc::SO_DOMAIN)? != NETLINK
        || !(MOVABLE.contains(&protocol) || [AUDIT, GENERIC].contains(&protocol))
    {
        return Ok(None);
    }
    // `struct sockaddr_nl`: family, padding, port, groups.
    let word = |name: &[u8], place: usize| {
        let bytes = name.get(place..).and_then(<[u8]>::first_chunk);
        bytes.map_or(0, |bytes| u32::from_ne_bytes(*bytes))
    };
    let (own, peer) = (net::name(socket, false)?, net::name(socket, true)?);
    if protocol == FILTERS && is_used_by_netfilter(word(&own, 4))? {
        return Ok(None);
    }
    if protocol == AUDIT && word(&own, 4) != 0 && audit_daemon()? == Some(pid) {
        return Ok(None);
    }
    Ok(Some(NetlinkSocket {
        socket: id.into(),
        protocol: protocol.into(),
        flags: 0.into(),
        kind: number(libc::SO_TYPE)?.into(),
        port: word(&own, 4).into(),
        peer_port: word(&peer, 4).into(),
        peer_groups: word(&peer, 8).into(),
    }))
}

/// Returns whether a `NETLINK_NETFILTER` port receives packets (net/netfilter/nfnetlink_queue.c, nfnetlink_log.c) or
/// owns nftables tables.
fn is_used_by_netfilter(port: u32) -> std::io::Result<bool> {
    let listed = |name: &str| {
        let text = procfs::read_to_string(procfs::path::net(&format!("netfilter/{name}")));
        std::io::Result::Ok(
            text.unless_gone()?
                .is_some_and(|text| is_listed(&text, port)),
        )
    };
    let is_listed = listed("nfnetlink_queue")? || listed("nfnetlink_log")?;
    Ok(port != 0 && (is_listed || nftables::owners()?.contains(&port)))
}

/// Returns the PID that the kernel sends audit records to, by `AUDIT_GET`.
fn audit_daemon() -> std::io::Result<Option<u32>> {
    const HEADER: usize = size_of::<libc::nlmsghdr>();
    const AUDIT_GET: u16 = 1000;
    /// The offset of `pid` in `struct audit_status`.
    const PID: usize = HEADER + 12;
    let mut socket = File::from(net::socket(NETLINK as i32, libc::SOCK_RAW, AUDIT as i32)?);
    let kind = [AUDIT_GET, libc::NLM_F_REQUEST as u16]
        .map(u16::to_ne_bytes)
        .concat();
    socket.write_all(&[&(HEADER as u32).to_ne_bytes()[..], &kind, &[0; 8]].concat())?;
    let mut reply = [0; 256];
    let length = socket.read(&mut reply)?;
    match reply[..length].get(PID..).and_then(<[u8]>::first_chunk) {
        Some(pid) if reply[4..6] == AUDIT_GET.to_ne_bytes() => {
            Ok(Some(u32::from_ne_bytes(*pid)).filter(|pid| *pid != 0))
        }
        _ => Err(std::io::Error::other(
            "the kernel does not tell its audit daemon",
        )),
    }
}

/// Returns whether `port` is the second field of a line.
fn is_listed(text: &str, port: u32) -> bool {
    let of = |line: &str| line.split_ascii_whitespace().nth(1)?.parse().ok();
    text.lines().any(|line| of(line) == Some(port))
}

/// Returns whether a socket has queued data that its program does not read promptly, or a dump in progress.
fn is_unread(inode: u64, capture_mode: CaptureMode) -> std::io::Result<bool> {
    let attempts = match capture_mode {
        CaptureMode::Running => ATTEMPTS,
        CaptureMode::Frozen => 1,
    };
    for attempt in 0..attempts {
        if attempt != 0 {
            thread::sleep(PAUSE);
        }
        let text = procfs::read_to_string(procfs::path::net("netlink"))?;
        if !text.lines().any(|line| is_busy(line, inode)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether a line of `/proc/thread-self/net/netlink` shows this socket with queued data or a dump in progress.
fn is_busy(line: &str, inode: u64) -> bool {
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let number = |place: usize| words.get(place).and_then(|word| word.parse::<u64>().ok());
    let (waiting, answers) = (number(4), number(6));
    number(9) == Some(inode) && (waiting != Some(0) || answers != Some(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queued_data_and_dumps_are_parsed() {
        let busy = |waiting: u32, answers: u32| {
            let line = format!(
                "0000000012345678 0   4711       00000011 {waiting}        0        {answers}     2        0        815     "
            );
            [is_busy(&line, 815), is_busy(&line, 816)]
        };
        assert_eq!(busy(0, 0), [false, false]);
        assert_eq!(busy(768, 0), [true, false]);
        assert_eq!(busy(0, 1), [true, false]);
    }

    #[test]
    fn ports_that_get_packets_are_listed() {
        let text = "    5   4711     0 2 65535     0     0        0  1\n";
        assert!(is_listed(text, 4711) && !is_listed(text, 5));
    }

    #[test]
    fn a_bound_socket_is_captured() {
        let socket = net::socket(NETLINK as i32, libc::SOCK_RAW, 0).expect("a socket");
        // `struct sockaddr_nl` with port 0 and group 1.
        let mut address = (NETLINK as u16).to_ne_bytes().to_vec();
        address.extend([0; 6]);
        address.extend(1u32.to_ne_bytes());
        net::bind(socket.as_fd(), &address).expect("bound");
        let found = read(socket.as_fd(), 7, 0)
            .expect("read")
            .expect("one that moves");
        assert!(found.port.get() != 0 && found.peer_port.get() == 0);
        let kind = [NETLINK, found.kind.get(), 0];
        let options = DefaultOptions::default()
            .changed(&socket, kind)
            .expect("options");
        let end = NetlinkSocketImage {
            socket: found,
            options,
        };
        assert_eq!(end.groups(), [1]);
        let other = net::socket(libc::AF_UNIX, libc::SOCK_STREAM, 0).expect("a socket");
        assert_eq!(read(other.as_fd(), 7, 0).expect("read"), None);
    }
}
