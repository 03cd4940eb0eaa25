// SPDX-License-Identifier: GPL-2.0
//! Reads and writes one message. Nothing is allocated before its length is checked.

use crate::failure::Failure;
use crate::failure::FailureCode;
use pmig_wire::message::MessageHeader;
use pmig_wire::message::MessageKind;
use pmig_wire::message::MAX_BODY;
use pmig_wire::message::MESSAGE_MAGIC;
use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::io::Read;
use std::io::Write;
use zerocopy::FromBytes;
use zerocopy::IntoBytes;

/// The protocol version, as the header carries it. Agents refuse any other, so a message changes without a gate if this is raised.
pub const VERSION: u16 = 2;

/// A structure that is the body of one kind of message.
pub trait Body: Serialize + DeserializeOwned {
    /// The message kind.
    const KIND: MessageKind;
}

/// Aborts the exchange, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abort(pub Failure);

impl Body for Abort {
    const KIND: MessageKind = MessageKind::Abort;
}

/// A value or a failure, for an exchange that has no message kinds of its own.
#[derive(Debug, Serialize, Deserialize)]
pub struct Answer<T>(pub Result<T, Failure>);

impl<T: Serialize + DeserializeOwned> Body for Answer<T> {
    const KIND: MessageKind = MessageKind::Reply;
}

/// One message, with its body not yet decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The message kind.
    pub kind: MessageKind,
    /// The body.
    pub body: Vec<u8>,
}

/// Why a message could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The connection was closed between two messages.
    #[error("the peer closed the connection")]
    Closed,
    /// A read or write timed out.
    #[error("the peer timed out")]
    Silent,
    /// The connection failed, or was closed inside a message.
    #[error("the connection failed: {0}")]
    Io(io::Error),
    /// The bytes are not a valid message.
    #[error("the peer sent something that is not pmig's protocol: {0}")]
    Garbage(&'static str),
    /// The peer speaks another version.
    #[error(
        "the peer speaks version {0} of the protocol, this host version {VERSION}: \
         install the same release of pmig on both hosts, soon: moved jobs and forwarded clients wait for that"
    )]
    Version(u16),
    /// The message kind is not valid at this point.
    #[error("the peer sent {found:?} where {expected:?} was expected")]
    Unexpected {
        /// The kind received.
        found: MessageKind,
        /// The kind expected.
        expected: MessageKind,
    },
    /// The body does not decode as its kind.
    #[error("the peer sent a {0:?} that cannot be read")]
    Body(MessageKind),
    /// The peer aborted, for this reason.
    #[error("{0}")]
    Aborted(Box<Failure>),
}

impl From<io::Error> for FrameError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // These are the errors for an expired socket timeout.
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => FrameError::Silent,
            _ => FrameError::Io(error),
        }
    }
}

impl From<FrameError> for Failure {
    fn from(error: FrameError) -> Self {
        Self::from(&error)
    }
}

impl From<&FrameError> for Failure {
    fn from(error: &FrameError) -> Self {
        let code = match error {
            FrameError::Aborted(failure) => return (**failure).clone(),
            FrameError::Io(error) => FailureCode::LinkLost.or_tampered(error.raw_os_error()),
            FrameError::Closed | FrameError::Silent => FailureCode::LinkLost,
            FrameError::Version(_) => FailureCode::PeerVersion,
            FrameError::Garbage(_) | FrameError::Unexpected { .. } | FrameError::Body(_) => {
                FailureCode::ProtocolError
            }
        };
        Failure::new(code, error.to_string())
    }
}

impl Frame {
    /// Encodes `body` as a message.
    pub fn of<T: Body>(body: &T) -> Result<Self, FrameError> {
        let body = postcard::to_vec(body).map_err(|_| FrameError::Body(T::KIND))?;
        Ok(Self {
            kind: T::KIND,
            body,
        })
    }

    /// Decodes the body as a `T`. An `Abort` from the peer becomes an error.
    pub fn parse<T: Body>(&self) -> Result<T, FrameError> {
        if self.kind == MessageKind::Abort && T::KIND != MessageKind::Abort {
            let abort: Abort = decode(self.kind, &self.body)?;
            return Err(FrameError::Aborted(Box::new(abort.0.sanitized())));
        }
        if self.kind != T::KIND {
            return Err(FrameError::Unexpected {
                found: self.kind,
                expected: T::KIND,
            });
        }
        decode(self.kind, &self.body)
    }

    /// Reads one message.
    pub fn read(reader: &mut (impl Read + ?Sized)) -> Result<Self, FrameError> {
        let mut bytes = [0; size_of::<MessageHeader>()];
        // End of file before the first byte is an orderly close.
        let count = loop {
            match reader.read(&mut bytes) {
                Ok(0) => return Err(FrameError::Closed),
                Ok(count) => break count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        };
        reader.read_exact(&mut bytes[count..])?;
        let header =
            MessageHeader::read_from_bytes(&bytes).map_err(|_| FrameError::Garbage("no header"))?;
        if header.magic.get() != MESSAGE_MAGIC {
            return Err(FrameError::Garbage("no magic number"));
        }
        if header.version.get() != VERSION {
            return Err(FrameError::Version(header.version.get()));
        }
        let kind = MessageKind::from_wire(header.kind.get())
            .ok_or(FrameError::Garbage("an unknown message"))?;
        if header.length.get() > MAX_BODY {
            return Err(FrameError::Garbage("a message that is too long"));
        }
        let mut body = vec![0; header.length.get() as usize];
        reader.read_exact(&mut body)?;
        if crc32c::crc32c(&body) != header.checksum.get() {
            return Err(FrameError::Garbage("a wrong checksum"));
        }
        Ok(Self { kind, body })
    }

    /// Writes the message.
    pub fn write(&self, writer: &mut (impl Write + ?Sized)) -> Result<(), FrameError> {
        let length = u32::try_from(self.body.len())
            .ok()
            .filter(|length| *length <= MAX_BODY);
        let header = MessageHeader {
            magic: MESSAGE_MAGIC.into(),
            version: VERSION.into(),
            kind: (self.kind as u16).into(),
            length: length.ok_or(FrameError::Body(self.kind))?.into(),
            checksum: crc32c::crc32c(&self.body).into(),
        };
        // One write, so that a small message is one packet.
        let mut bytes = header.as_bytes().to_vec();
        bytes.extend_from_slice(&self.body);
        writer.write_all(&bytes)?;
        writer.flush()?;
        Ok(())
    }
}

fn decode<T: DeserializeOwned>(kind: MessageKind, body: &[u8]) -> Result<T, FrameError> {
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        _ => Err(FrameError::Body(kind)),
    }
}

/// Reads a message and decodes it as a `T`.
pub fn read_body<T: Body>(reader: &mut (impl Read + ?Sized)) -> Result<T, FrameError> {
    Frame::read(reader)?.parse()
}

/// Writes a `T`.
pub fn write_body<T: Body>(writer: &mut (impl Write + ?Sized), body: &T) -> Result<(), FrameError> {
    Frame::of(body)?.write(writer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::Ping;
    use proptest::prelude::*;

    fn bytes_of(kind: MessageKind, body: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        Frame {
            kind,
            body: body.to_vec(),
        }
        .write(&mut bytes)
        .expect("a vector takes everything");
        bytes
    }

    #[test]
    fn another_version_is_named() {
        let mut bytes = bytes_of(MessageKind::Ping, &[]);
        bytes[4] = 99;
        assert!(matches!(
            Frame::read(&mut bytes.as_slice()),
            Err(FrameError::Version(99))
        ));
    }

    #[test]
    fn a_wrong_checksum_is_noticed() {
        let mut bytes = bytes_of(MessageKind::Records, b"abc");
        *bytes.last_mut().expect("not empty") ^= 1;
        assert!(matches!(
            Frame::read(&mut bytes.as_slice()),
            Err(FrameError::Garbage(_))
        ));
    }

    #[test]
    fn a_long_body_is_refused_before_it_is_read() {
        let mut bytes = bytes_of(MessageKind::Records, b"abc");
        bytes[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(
            Frame::read(&mut bytes.as_slice()),
            Err(FrameError::Garbage(_))
        ));
    }

    #[test]
    fn the_end_between_messages_is_orderly() {
        let bytes = bytes_of(MessageKind::Records, b"abc");
        assert!(matches!(
            Frame::read(&mut &bytes[..0]),
            Err(FrameError::Closed)
        ));
        for cut in 1..bytes.len() {
            assert!(
                matches!(Frame::read(&mut &bytes[..cut]), Err(FrameError::Io(_))),
                "{cut}"
            );
        }
    }

    #[test]
    fn bytes_behind_a_body_are_an_error() {
        let frame = Frame {
            kind: MessageKind::Ping,
            body: vec![0],
        };
        assert!(matches!(
            frame.parse::<Ping>(),
            Err(FrameError::Body(MessageKind::Ping))
        ));
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(body in proptest::collection::vec(any::<u8>(), 0..4096)) {
            let bytes = bytes_of(MessageKind::Records, &body);
            let frame = Frame::read(&mut bytes.as_slice()).expect("a message");
            prop_assert_eq!(frame, Frame { kind: MessageKind::Records, body });
        }

        #[test]
        fn any_bytes_end_in_an_error_or_a_message(bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
            let _ = Frame::read(&mut bytes.as_slice());
        }
    }
}
