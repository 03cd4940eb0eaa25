// SPDX-License-Identifier: GPL-2.0
//! zstd compression for slow links. Writers, including the module with its pages, write to a local socket in place of
//! the connection. Repeated data, such as the same page in another process, compresses to almost nothing.

use crate::transport::Connection;
use std::io;
use std::io::BufReader;
use std::io::Read;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;
use std::time::Instant;
use zstd::stream::read::Decoder;
use zstd::stream::write::Encoder;

/// The fastest level that compresses well.
const LEVEL: i32 = 1;
/// The log2 of the window size in bytes. Both sides need that much memory.
const WINDOW: u32 = 26;
/// Bytes compressed at a time.
const PIECE: usize = 1 << 18;
/// Compression must cut the transfer time to this fraction to be worth the work of two CPUs.
const GAIN: f64 = 0.8;

/// An idle compressor flushes after this time: the peer may wait for the end of a batch before it reads other streams.
const FLUSH_DELAY: Duration = Duration::from_millis(10);

/// Compresses a stream on its way to a connection.
#[derive(Debug)]
pub struct Compressor {
    socket: UnixStream,
    pump: JoinHandle<io::Result<u64>>,
}

/// Counts the bytes written.
struct Meter(Box<dyn Connection>, u64);

impl Write for Meter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        self.1 = self.1.saturating_add(written as u64);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Compressor {
    /// Starts compressing to the connection, which nobody else may write to from here on.
    pub fn new(to: Box<dyn Connection>) -> io::Result<Self> {
        let (socket, mut from) = UnixStream::pair()?;
        from.set_read_timeout(Some(FLUSH_DELAY))?;
        let mut encoder = Encoder::new(Meter(to, 0), LEVEL)?;
        encoder.long_distance_matching(true)?;
        encoder.window_log(WINDOW)?;
        let pump = move || {
            let mut buffer = vec![0; PIECE];
            loop {
                match from.read(&mut buffer) {
                    Ok(0) => break,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => encoder.flush()?,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    count => encoder.write_all(buffer.get(..count?).unwrap_or_default())?,
                }
            }
            let Meter(mut to, bytes) = encoder.finish()?;
            to.flush()?;
            Ok(bytes)
        };
        let pump = thread::Builder::new().name("packer".into()).spawn(pump)?;
        Ok(Self { socket, pump })
    }

    /// Returns the socket to write the uncompressed stream to.
    pub fn socket(&self) -> &UnixStream {
        &self.socket
    }

    /// Flushes the stream. Returns the number of compressed bytes sent.
    pub fn finish(self) -> io::Result<u64> {
        drop(self.socket);
        let sent = self.pump.join();
        sent.unwrap_or_else(|_| Err(io::Error::other("a thread has panicked")))
    }
}

/// Decompresses the output of a [`Compressor`].
pub fn unpack(from: &mut dyn Read) -> io::Result<impl Read + '_> {
    let mut decoder = Decoder::with_buffer(BufReader::with_capacity(PIECE, from))?;
    decoder.window_log_max(WINDOW)?;
    Ok(decoder.single_frame())
}

/// Like [`unpack`], for readers that need a socket.
#[derive(Debug)]
pub struct Decompressor {
    socket: UnixStream,
    pump: JoinHandle<io::Result<u64>>,
}

impl Decompressor {
    /// Starts decompressing from the connection, which nobody else may read until [`Self::finish`].
    pub fn new(mut from: Box<dyn Connection>) -> io::Result<Self> {
        let (socket, mut to) = UnixStream::pair()?;
        let pump = move || {
            io::copy(
                &mut BufReader::with_capacity(PIECE, unpack(&mut from)?),
                &mut to,
            )
        };
        let pump = thread::Builder::new().name("unpacker".into()).spawn(pump)?;
        Ok(Self { socket, pump })
    }

    /// Returns the socket to read the uncompressed stream from.
    pub fn socket(&self) -> &UnixStream {
        &self.socket
    }

    /// Waits for the end of the compressed stream. Fails if more data comes.
    pub fn finish(self) -> io::Result<()> {
        drop(self.socket);
        let read = self.pump.join();
        read.unwrap_or_else(|_| Err(io::Error::other("a thread has panicked")))
            .map(drop)
    }
}

/// Returns whether compressing memory like `sample` saves time on a connection that took `time` for `bytes`.
pub fn compression_pays(sample: &[u8], (bytes, time): (u64, Duration)) -> io::Result<bool> {
    let begin = Instant::now();
    let packed = zstd::bulk::compress(sample, LEVEL)?.len() as f64;
    let (own, link) = (begin.elapsed().as_secs_f64(), time.as_secs_f64());
    let (length, bytes) = (sample.len() as f64, bytes as f64);
    // In seconds per byte. Compression and transmission overlap.
    let plain = link / bytes;
    let best = (own / length).max(plain * packed / length);
    Ok(best < plain * GAIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::address::PeerAddress;
    use crate::transport::tcp::TcpPort;
    use crate::transport::tcp::TcpTransport;
    use crate::transport::Listener;
    use crate::transport::Transport;

    const LIMIT: Duration = Duration::from_secs(10);

    fn random(length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        getrandom::fill(&mut bytes).expect("random numbers");
        bytes
    }

    #[test]
    fn what_comes_again_takes_next_to_nothing() {
        let port = TcpPort::listen(([127, 0, 0, 1], 0).into()).expect("a port");
        let peer = PeerAddress {
            host: "127.0.0.1".into(),
            port: port.port(),
        };
        let to = TcpTransport.connect(&peer, LIMIT).expect("a connection");
        let mut from = port.accept(LIMIT).expect("a call").expect("in time");
        let memory = random(3 << 20);
        let packer = Compressor::new(to).expect("a packer");
        let (sent, received) = thread::scope(|scope| {
            let reader = scope.spawn(|| {
                let mut all = Vec::new();
                unpack(&mut from)?.read_to_end(&mut all)?;
                io::Result::Ok(all)
            });
            for _ in 0..3 {
                packer.socket().write_all(&memory).expect("written");
            }
            (packer.finish(), reader.join().expect("no panic"))
        });
        assert_eq!(received.expect("the same"), memory.repeat(3));
        assert!(sent.expect("sent") < 4 << 20);
    }

    #[test]
    fn only_slow_links_are_worth_it() {
        let pays =
            |sample: &[u8], time| compression_pays(sample, (1 << 20, time)).expect("compressed");
        let text = b"all work and no play ".repeat(50_000);
        assert!(pays(&text, Duration::from_secs(10)));
        assert!(!pays(&text, Duration::from_nanos(1)));
        assert!(!pays(&random(1 << 20), Duration::from_secs(10)));
    }
}
