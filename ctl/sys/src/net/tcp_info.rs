// SPDX-License-Identifier: GPL-2.0
//! The counters of a TCP connection.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

/// Offsets in `struct tcp_info` (include/uapi/linux/tcp.h).
const SND_MSS: usize = 16;
const BYTES_ACKED: usize = 120;
const BYTES_RECEIVED: usize = 128;
const MIN_RTT: usize = 148;
const DATA_SEGS_IN: usize = 152;
const DATA_SEGS_OUT: usize = 156;
const SIZE: usize = 160;
const TCP_ESTABLISHED: u8 = 1;

/// A part of `TCP_INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpInfo {
    /// Whether neither side has begun to close it.
    pub is_established: bool,
    /// The segments with data, in both directions.
    pub data_segments: u64,
    /// The bytes that have arrived, in both directions.
    pub bytes: u64,
    /// The maximum segment size.
    pub mss: u32,
    /// The shortest round-trip time, once there is a sample.
    pub min_rtt: Option<Duration>,
}

impl TcpInfo {
    /// Reads that of a socket.
    pub fn of(socket: BorrowedFd<'_>) -> io::Result<Self> {
        let info = super::option(socket, (libc::SOL_TCP, libc::TCP_INFO), SIZE)?;
        let info: [u8; SIZE] = info.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
        let long =
            |offset: usize| u64::from_ne_bytes(std::array::from_fn(|index| info[offset + index]));
        let word =
            |offset: usize| u32::from_ne_bytes(std::array::from_fn(|index| info[offset + index]));
        Ok(Self {
            is_established: info[0] == TCP_ESTABLISHED,
            data_segments: u64::from(word(DATA_SEGS_IN)) + u64::from(word(DATA_SEGS_OUT)),
            bytes: long(BYTES_ACKED) + long(BYTES_RECEIVED),
            mss: word(SND_MSS),
            min_rtt: Some(word(MIN_RTT))
                .filter(|micros| *micros != u32::MAX)
                .map(|micros| Duration::from_micros(micros.into())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::io::Write;
    use std::net::TcpListener;
    use std::net::TcpStream;
    use std::os::fd::AsFd;

    #[test]
    fn it_counts_both_directions() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (mut client, mut server) = (
            TcpStream::connect(listener.local_addr()?)?,
            listener.accept()?.0,
        );
        server.write_all(&[0; 300])?;
        client.read_exact(&mut [0; 300])?;
        client.write_all(&[0; 20])?;
        server.read_exact(&mut [0; 20])?;
        let info = TcpInfo::of(server.as_fd())?;
        let mss = super::super::number_option(server.as_fd(), (libc::SOL_TCP, libc::TCP_MAXSEG))?;
        assert_eq!(
            (
                info.is_established,
                info.data_segments,
                info.bytes,
                info.mss
            ),
            (true, 2, 320, mss.unsigned_abs())
        );
        drop(client);
        assert_eq!(server.read(&mut [0])?, 0);
        assert!(!TcpInfo::of(server.as_fd())?.is_established);
        Ok(())
    }
}
