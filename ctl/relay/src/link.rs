// SPDX-License-Identifier: GPL-2.0
//! One non-blocking connection of a [stream](crate::stream), and the frames that wait for it.

use crate::frame::Frame;
use crate::poll;
use std::collections::VecDeque;
use std::io;
use std::io::IoSlice;
use std::io::Read;
use std::io::Write;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// How much is read at once.
const READ_BYTES: usize = 96 << 10;
/// How many frames are written at once.
const WRITE_FRAMES: usize = 16;

#[derive(Debug)]
pub(crate) struct Link {
    /// It may also be a TCP socket.
    socket: UnixStream,
    /// The start of an incomplete frame.
    input: Vec<u8>,
    output: VecDeque<Arc<Frame>>,
    /// How much of the first frame of `output` is written.
    written: usize,
    /// The sequence number of the first message that it has not been given.
    next: u64,
    /// Whether a frame has arrived.
    pub(crate) is_heard: bool,
    /// Whether a read has failed.
    pub(crate) is_over: bool,
}

impl Link {
    pub(crate) fn new(socket: OwnedFd) -> io::Result<Self> {
        let socket = UnixStream::from(socket);
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            input: Vec::new(),
            output: VecDeque::new(),
            written: 0,
            next: 0,
            is_heard: false,
            is_over: false,
        })
    }

    /// Queues a frame without a sequence number of its own.
    pub(crate) fn push(&mut self, frame: Frame) {
        self.output.push_back(Arc::new(frame));
    }

    /// Queues those of the `unacked` messages that it has not carried, so that its reader sees no gap.
    pub(crate) fn catch_up(&mut self, unacked: &VecDeque<Arc<Frame>>) {
        let first = unacked.partition_point(|one| one.sequence() < self.next);
        self.output.extend(unacked.range(first..).cloned());
        self.next = unacked.back().map_or(self.next, |last| last.sequence() + 1);
    }

    /// Returns what to wait for. Without a link the entry is ignored.
    pub(crate) fn entry(link: Option<&Self>) -> libc::pollfd {
        match link {
            Some(link) if link.output.is_empty() => poll::entry(link.socket.as_fd(), libc::POLLIN),
            Some(link) => poll::entry(link.socket.as_fd(), libc::POLLIN | libc::POLLOUT),
            None => libc::pollfd {
                fd: -1,
                events: 0,
                revents: 0,
            },
        }
    }

    /// Writes as much as the socket takes.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            // One call wakes the reader once.
            let frames = self.output.iter().take(WRITE_FRAMES);
            let mut parts: Vec<_> = frames.map(|frame| IoSlice::new(frame.bytes())).collect();
            parts[0].advance(self.written);
            match self.socket.write_vectored(&parts) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            while let Some(size) = self
                .output
                .front()
                .map(|frame| frame.bytes().len())
                .filter(|size| *size <= self.written)
            {
                self.output.pop_front();
                self.written -= size;
            }
        }
        Ok(())
    }

    /// Gives up writing. What the peer wrote before it closed the link can still be read.
    pub(crate) fn close_output(&mut self) {
        self.output.clear();
        self.written = 0;
        // After `ENOBUFS` a later write could succeed, and would pass for the rest of a partly written frame.
        let _ = self.socket.shutdown(Shutdown::Write);
    }

    /// Ends the connection, also if an agent has a copy of the socket.
    pub(crate) fn close(self) {
        // It fails only if the connection is gone already.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    /// Passes the frames that have arrived to `take`. Returns whether more may be waiting, and fails at the end of the connection.
    pub(crate) fn read(
        &mut self,
        mut take: impl FnMut(Frame) -> io::Result<()>,
    ) -> io::Result<bool> {
        let before = self.input.len();
        self.input.reserve(READ_BYTES);
        // Unlike `read`, this does not zero the buffer first.
        let read = (&self.socket)
            .take(READ_BYTES as u64)
            .read_to_end(&mut self.input);
        let is_over = match &read {
            Ok(_) => self.input.len() == before,
            // kTLS reports a record that fails authentication only once.
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        };
        let mut rest = self.input.as_slice();
        while let Some((frame, more)) = Frame::split(rest)? {
            (rest, self.is_heard) = (more, true);
            take(frame)?;
        }
        self.input.drain(..self.input.len() - rest.len());
        match is_over {
            true => Err(io::ErrorKind::UnexpectedEof.into()),
            false => Ok(read.is_ok()),
        }
    }
}
