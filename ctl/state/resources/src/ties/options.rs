// SPDX-License-Identifier: GPL-2.0
//! The options of relayed sockets.

use pmig_sys::net;
use std::io;
use std::os::fd::BorrowedFd;

/// The level and name of an option, and its value.
pub(super) type SocketOption = ((i32, i32), Vec<u8>);

/// The socket options that a relayed socket keeps: those that change what its system calls do.
pub(super) const OPTIONS: [(i32, i32); 11] = [
    (libc::SOL_SOCKET, libc::SO_RCVTIMEO),
    (libc::SOL_SOCKET, libc::SO_SNDTIMEO),
    (libc::SOL_SOCKET, libc::SO_RCVLOWAT),
    (libc::SOL_SOCKET, libc::SO_KEEPALIVE),
    (libc::SOL_SOCKET, libc::SO_LINGER),
    (libc::SOL_SOCKET, libc::SO_PASSCRED),
    (libc::SOL_SOCKET, libc::SO_TIMESTAMP),
    (libc::SOL_SOCKET, libc::SO_TIMESTAMPNS),
    (libc::SOL_TCP, libc::TCP_NODELAY),
    (libc::SOL_IP, libc::IP_PKTINFO),
    (libc::SOL_IPV6, libc::IPV6_RECVPKTINFO),
];

/// The sizes of the [`BUFFERS`] follow the `int` of this option, which is never 0. Release 0.3.0 refuses an image with an
/// option that it does not know, but passes a long value to the kernel, which ignores the rest.
const WITH_BUFFERS: (i32, i32) = (libc::SOL_SOCKET, libc::SO_RCVLOWAT);
/// Each with the option that exceeds the host's limit. They decide how large a message can be, and when one is dropped.
const BUFFERS: [(i32, i32); 2] = [
    (libc::SO_SNDBUF, libc::SO_SNDBUFFORCE),
    (libc::SO_RCVBUF, libc::SO_RCVBUFFORCE),
];

/// Returns the options of a socket that are set.
pub(super) fn capture(socket: BorrowedFd<'_>) -> io::Result<Vec<SocketOption>> {
    // Each family has only some of them.
    let value = |name| Some((name, net::option(socket, name, 16).ok()?));
    let mut all: Vec<_> = OPTIONS.into_iter().filter_map(value).collect();
    all.retain(|(_, value)| value.iter().any(|byte| *byte != 0));
    // TCP tunes its buffers, unless they are set.
    let is_tuned =
        net::number_option(socket, (libc::SOL_SOCKET, libc::SO_PROTOCOL))? == libc::IPPROTO_TCP;
    let carrier = all.iter_mut().find(|(name, _)| *name == WITH_BUFFERS);
    if let Some((_, value)) = carrier.filter(|_| !is_tuned) {
        for (name, _) in BUFFERS {
            value.extend(net::number_option(socket, (libc::SOL_SOCKET, name))?.to_ne_bytes());
        }
    }
    Ok(all)
}

/// Sets a captured option. Only with `is_privileged` may the buffers exceed this host's limits.
pub(super) fn restore(
    socket: BorrowedFd<'_>,
    name: (i32, i32),
    value: &[u8],
    is_privileged: bool,
) -> io::Result<()> {
    net::set_option(socket, name, value)?;
    let sizes = value.chunks(size_of::<i32>()).skip(1);
    let sizes = sizes.filter_map(|bytes| Some(u32::from_ne_bytes(bytes.try_into().ok()?)));
    for ((plain, forced), size) in BUFFERS
        .into_iter()
        .zip(sizes)
        .filter(|_| name == WITH_BUFFERS)
    {
        if net::number_option(socket, (libc::SOL_SOCKET, plain))? as u32 != size {
            let name = (libc::SOL_SOCKET, if is_privileged { forced } else { plain });
            // The kernel doubles the value.
            net::set_option(socket, name, &size.div_ceil(2).to_ne_bytes())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixDatagram;

    #[test]
    fn buffer_sizes_move_in_a_form_that_release_0_3_0_accepts() -> io::Result<()> {
        let (old, new) = UnixDatagram::pair()?;
        let names = BUFFERS.map(|(name, _)| (libc::SOL_SOCKET, name));
        net::set_option(old.as_fd(), names[0], &150_000i32.to_ne_bytes())?;
        net::set_option(old.as_fd(), names[1], &20_000i32.to_ne_bytes())?;
        for (name, value) in capture(old.as_fd())? {
            assert!(OPTIONS.contains(&name) && value.len() <= 16);
            restore(new.as_fd(), name, &value, false)?;
        }
        let found = [names[0], names[1], WITH_BUFFERS]
            .map(|name| net::number_option(new.as_fd(), name).ok());
        assert_eq!(found, [300_000, 40_000, 1].map(Some));
        Ok(())
    }
}
