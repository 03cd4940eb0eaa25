// SPDX-License-Identifier: GPL-2.0
//! Messages and their framing. Paths are relative to the root of their tree, which is the empty path.

use crate::digest::Digest;
use crate::error::Error;
use crate::error::Result;
use pmig_sys::metadata::Attributes;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::io::BufReader;
use std::io::Read;
use std::io::Write;
use std::path::Path;

pub(crate) const MAGIC: [u8; 8] = *b"pmigtree";
pub(crate) const VERSION: u32 = 1;
const MAX_FRAME: usize = 4 << 20;
const BUFFER: usize = 32 << 10;

/// What cannot change in an inode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Directory,
    File,
    Symlink(Vec<u8>),
    Fifo,
    Socket,
    CharacterDevice(u32, u32),
    BlockDevice(u32, u32),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TreeHeader {
    /// The path on the source, for error messages.
    pub(crate) label: Vec<u8>,
    pub(crate) excluded: Vec<Vec<u8>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Offers a range of versions.
    Hello {
        magic: [u8; 8],
        oldest: u32,
        newest: u32,
    },
    Abort,
    /// Asks for the inventories. Digests are the first 16 bytes of BLAKE3 with this key.
    Start {
        key: [u8; 32],
        trees: Vec<TreeHeader>,
    },
    /// Chooses the directory to which the following names refer.
    Enter {
        tree: u32,
        path: Vec<u8>,
    },
    Create {
        name: Vec<u8>,
        kind: Kind,
    },
    /// Makes a hard link to the path `from`.
    Link {
        from: Vec<u8>,
        name: Vec<u8>,
    },
    /// Renames the path `from`, and replaces nothing.
    Move {
        from: Vec<u8>,
        name: Vec<u8>,
    },
    /// Removes a directory with its contents.
    Remove {
        name: Vec<u8>,
    },
    /// Chooses the inode for the requests that change one, and sets its `FS_*_FL` flags. The empty name is the directory.
    Select {
        name: Vec<u8>,
        flags: u32,
    },
    Resize {
        size: u64,
    },
    /// The payload is the data.
    Write {
        offset: u64,
    },
    Punch {
        offset: u64,
        length: u64,
    },
    SetAttributes(Attributes),
    /// Has the bytes by which each tree is about to grow.
    CheckSpace(Vec<u64>),
    /// Lets the sender see a failure before the round ends.
    Poll,
    End {
        is_last: bool,
    },
    /// Fails unless a file has these contents.
    Check {
        name: Vec<u8>,
        digest: Digest,
    },
    /// Like `Write`, for so many bytes that are zero.
    WriteZeros {
        offset: u64,
        length: u32,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Welcome {
        version: u32,
    },
    Failed(Failure),
    Done,
    /// A directory entry. Inodes are numbered in the order of their first entries, after the root, which is 0.
    Entry {
        parent: u32,
        name: Vec<u8>,
        target: Target,
    },
    /// The payload has the digests of consecutive blocks of the latest inode. Holes have none.
    Digests {
        first_block: u64,
    },
    /// Another process has touched an inode. Each `Create` continues the numbers of the inventory.
    Changed {
        tree: u32,
        node: u32,
        change: Change,
    },
}

/// What may have changed in an inode of a replica.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Change {
    Attributes,
    Contents,
    /// The name is empty if there are too many.
    Entry(Vec<u8>),
    /// Changes cannot be tracked, for this reason.
    Unknown(String),
    /// Who has made the changes that follow.
    Writers(String),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Target {
    Inode {
        kind: Kind,
        size: u64,
        attributes: Digest,
    },
    HardLink(u32),
    /// An inode that has not been looked at.
    Excluded,
}

/// An [`Error`] of the receiver.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Failure {
    Version,
    Protocol(String),
    Write {
        path: String,
        errno: i32,
    },
    DiskFull {
        path: String,
    },
    NoSpace {
        path: String,
        needed: u64,
        available: u64,
    },
    ReplicaChanged {
        path: String,
        writers: String,
    },
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        // A failure must fit into the stream's buffer, since the sender may be writing.
        let text = |path: &Path| path.to_string_lossy().chars().take(512).collect();
        match error {
            Error::ReplicaChanged(path, writers) => Self::ReplicaChanged {
                path: text(path),
                writers: writers.clone(),
            },
            Error::Version => Self::Version,
            Error::Write(path, error) => Self::Write {
                path: text(path),
                errno: error.raw_os_error().unwrap_or(libc::EIO),
            },
            Error::DiskFull(path) => Self::DiskFull { path: text(path) },
            Error::NoSpace {
                path,
                needed,
                available,
            } => Self::NoSpace {
                path: text(path),
                needed: *needed,
                available: *available,
            },
            Error::Protocol(what) => Self::Protocol(what.clone()),
            other => Self::Protocol(other.to_string()),
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::ReplicaChanged { path, writers } => Self::ReplicaChanged(path.into(), writers),
            Failure::Version => Self::Version,
            Failure::Protocol(what) => Self::Protocol(what),
            Failure::Write { path, errno } => {
                Self::Write(path.into(), io::Error::from_raw_os_error(errno))
            }
            Failure::DiskFull { path } => Self::DiskFull(path.into()),
            Failure::NoSpace {
                path,
                needed,
                available,
            } => Self::NoSpace {
                path: path.into(),
                needed,
                available,
            },
        }
    }
}

trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

/// A buffered stream of frames.
pub(crate) struct Channel<'a> {
    stream: BufReader<Box<dyn Stream + 'a>>,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Bytes in both directions.
    pub(crate) traffic: u64,
}

impl<'a> Channel<'a> {
    pub(crate) fn new(stream: impl Read + Write + Send + 'a) -> Self {
        Self {
            stream: BufReader::with_capacity(BUFFER, Box::new(stream)),
            input: Vec::new(),
            output: Vec::new(),
            traffic: 0,
        }
    }

    pub(crate) fn send(&mut self, message: &impl Serialize, payload: &[u8]) -> Result<()> {
        let message = postcard::to_vec(message).map_err(Error::protocol)?;
        self.count(message.len() + payload.len())?;
        for length in [message.len(), payload.len()] {
            self.output
                .extend_from_slice(&(length as u32).to_le_bytes());
        }
        self.output.extend_from_slice(&message);
        if self.output.len() + payload.len() >= BUFFER {
            return self.write(payload).map_err(Error::Stream);
        }
        self.output.extend_from_slice(payload);
        Ok(())
    }

    fn write(&mut self, payload: &[u8]) -> io::Result<()> {
        let result = self.stream.get_mut().write_all(&self.output);
        self.output.clear();
        result.and_then(|()| self.stream.get_mut().write_all(payload))
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        self.write(&[])
            .and_then(|()| self.stream.get_mut().flush())
            .map_err(Error::Stream)
    }

    /// Returns the next message and its payload.
    pub(crate) fn receive<M: DeserializeOwned>(&mut self) -> Result<(M, &[u8])> {
        let mut lengths = [[0; 4]; 2];
        self.stream
            .read_exact(lengths.as_flattened_mut())
            .map_err(Error::Stream)?;
        let [message, payload] = lengths.map(|length| u32::from_le_bytes(length) as usize);
        self.count(message + payload)?;
        self.input
            .resize(self.input.len().max(message + payload), 0);
        let frame = &mut self.input[..message + payload];
        self.stream.read_exact(frame).map_err(Error::Stream)?;
        match postcard::take_from_bytes(&frame[..message]).map_err(Error::protocol)? {
            (decoded, []) => Ok((decoded, &frame[message..])),
            _ => Err(Error::protocol("trailing bytes in a message")),
        }
    }

    fn count(&mut self, length: usize) -> Result<()> {
        if length > MAX_FRAME {
            return Err(Error::protocol("a frame exceeds 4 MiB"));
        }
        self.traffic += 8 + length as u64;
        Ok(())
    }
}
