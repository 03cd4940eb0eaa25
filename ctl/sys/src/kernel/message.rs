// SPDX-License-Identifier: GPL-2.0
//! Decodes the replies of generic netlink with neli's types.
//!
//! A message is decoded header by header. neli's `Nlmsghdr` subtracts from length fields without checking them, and
//! does not know `NLM_F_CAPPED`. Payloads are `Buffer`s, which are copied at once: a `Vec<u8>` is decoded byte by byte,
//! too slowly for dumps during the freeze.

use neli::consts::alignto;
use neli::consts::nl::NlmF;
use neli::consts::nl::Nlmsg;
use neli::consts::nl::NlmsgerrAttr;
use neli::err::DeError;
use neli::err::NlmsghdrAck;
use neli::genl::Genlmsghdr;
use neli::types::Buffer;
use neli::types::GenlBuffer;
use neli::FromBytes;
use neli::FromBytesWithInput;
use pmig_wire::netlink::Attribute;
use std::io::Cursor;

/// `struct nlmsghdr`, without a payload.
type Header = NlmsghdrAck<u16>;

const HEADER: usize = size_of::<libc::nlmsghdr>();
const ERRNO: usize = size_of::<libc::c_int>();

/// A message or an attribute is shorter than its length field says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Truncated;

impl From<DeError> for Truncated {
    fn from(_: DeError) -> Self {
        Self
    }
}

/// One message of a datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// A reply, with its sequence number and attributes.
    Payload {
        sequence: u32,
        attributes: Attributes,
    },
    /// The request succeeded (`errno` 0) or failed.
    Ack {
        sequence: u32,
        errno: i32,
        text: String,
    },
    /// A dump is complete (`errno` 0) or failed.
    Done {
        sequence: u32,
        errno: i32,
        text: String,
    },
    /// Any other control message.
    Other,
}

/// The messages of one datagram.
#[derive(Clone, Debug)]
pub(crate) struct Messages<'a> {
    rest: &'a [u8],
}

impl<'a> Messages<'a> {
    pub(crate) fn new(datagram: &'a [u8]) -> Self {
        Self { rest: datagram }
    }

    fn step(&mut self) -> Result<Message, Truncated> {
        let header: Header = decode(self.rest)?;
        let (length, flags, sequence) = (
            *header.nl_len() as usize,
            *header.nl_flags(),
            *header.nl_seq(),
        );
        let body = self.rest.get(HEADER..length).ok_or(Truncated)?;
        self.rest = self.rest.get(alignto(length)..).unwrap_or(&[]);
        let errno = || decode(body).map(i32::saturating_neg);
        Ok(match Nlmsg::from(*header.nl_type()) {
            Nlmsg::Error => {
                let errno = errno()?;
                // The request is echoed after the errno: in full, or only its header for a success or with
                // `NLM_F_CAPPED`.
                let request: Header = decode(body.get(ERRNO..).ok_or(Truncated)?)?;
                let echoed = if errno == 0 || flags.contains(NlmF::CAPPED) {
                    HEADER
                } else {
                    alignto(*request.nl_len() as usize)
                };
                let text = extack(body, ERRNO + echoed, flags).unwrap_or_default();
                Message::Ack {
                    sequence,
                    errno,
                    text,
                }
            }
            Nlmsg::Done => Message::Done {
                sequence,
                errno: errno().unwrap_or(0),
                text: extack(body, ERRNO, flags).unwrap_or_default(),
            },
            _ if i32::from(*header.nl_type()) < libc::NLMSG_MIN_TYPE => Message::Other,
            _ => Message::Payload {
                sequence,
                attributes: Attributes(decode_all(body)?),
            },
        })
    }
}

impl<'a> Iterator for Messages<'a> {
    type Item = Result<Message, Truncated>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let result = self.step();
        if result.is_err() {
            self.rest = &[];
        }
        Some(result)
    }
}

/// The attributes of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attributes(Genlmsghdr<u8, u16>);

impl Attributes {
    /// Returns the type number and value of each attribute.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &[u8])> {
        values(self.0.attrs())
    }

    /// Returns the value of the first attribute with this name.
    pub(crate) fn get(&self, name: Attribute) -> Option<&[u8]> {
        self.raw(name as u16)
    }

    /// Returns the value of the first attribute with this type number.
    pub(crate) fn raw(&self, number: u16) -> Option<&[u8]> {
        self.iter()
            .find_map(|(found, value)| (found == number).then_some(value))
    }

    pub(crate) fn u8(&self, name: Attribute) -> Option<u8> {
        self.get(name)?.try_into().ok().map(u8::from_ne_bytes)
    }

    pub(crate) fn u32(&self, name: Attribute) -> Option<u32> {
        self.get(name)?.try_into().ok().map(u32::from_ne_bytes)
    }

    pub(crate) fn u64(&self, name: Attribute) -> Option<u64> {
        self.get(name)?.try_into().ok().map(u64::from_ne_bytes)
    }

    pub(crate) fn string(&self, name: Attribute) -> Option<String> {
        self.get(name).map(text)
    }
}

fn values(all: &GenlBuffer<u16, Buffer>) -> impl Iterator<Item = (u16, &[u8])> {
    all.iter()
        .map(|one| (*one.nla_type().nla_type(), one.nla_payload().as_ref()))
}

/// Returns the text of the extended acknowledgement that starts at `offset`.
fn extack(body: &[u8], offset: usize, flags: NlmF) -> Option<String> {
    let bytes = body
        .get(offset..)
        .filter(|_| flags.contains(NlmF::ACK_TLVS))?;
    let attributes = decode_all(bytes).ok()?;
    let found = values(&attributes).find(|(number, _)| *number == u16::from(NlmsgerrAttr::Msg));
    found.map(|(_, value)| text(value))
}

fn text(bytes: &[u8]) -> String {
    let end = bytes
        .iter()
        .position(|byte| *byte == 0)
        .unwrap_or(bytes.len());
    String::from_utf8_lossy(bytes.get(..end).unwrap_or(bytes)).into_owned()
}

/// Decodes a value of fixed size from the start of `bytes`.
fn decode<T: FromBytes>(bytes: &[u8]) -> Result<T, Truncated> {
    Ok(T::from_bytes(&mut Cursor::new(bytes))?)
}

/// Decodes a value that fills `bytes`.
fn decode_all<T: FromBytesWithInput<Input = usize>>(bytes: &[u8]) -> Result<T, Truncated> {
    Ok(T::from_bytes_with_input(
        &mut Cursor::new(bytes),
        bytes.len(),
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
        let mut bytes = u32::try_from(HEADER + body.len())
            .expect("short")
            .to_ne_bytes()
            .to_vec();
        bytes.extend(kind.to_ne_bytes());
        bytes.extend(flags.to_ne_bytes());
        bytes.extend(7u32.to_ne_bytes());
        bytes.extend(0u32.to_ne_bytes());
        bytes.extend(body);
        bytes
    }

    #[test]
    fn error_carries_the_extack_message() {
        let request = header(20, 0, &[1, 1, 0, 0]);
        let mut body = (-libc::EBUSY).to_ne_bytes().to_vec();
        body.extend(&request);
        body.extend(9u16.to_ne_bytes());
        body.extend(u16::from(NlmsgerrAttr::Msg).to_ne_bytes());
        body.extend(b"busy\0\0\0\0");
        let datagram = header(Nlmsg::Error.into(), NlmF::ACK_TLVS.bits(), &body);
        let message = Messages::new(&datagram).next();
        assert_eq!(
            message,
            Some(Ok(Message::Ack {
                sequence: 7,
                errno: libc::EBUSY,
                text: "busy".into()
            }))
        );
    }

    #[test]
    fn attributes_are_found_by_name() {
        let mut body = vec![1, 1, 0, 0];
        body.extend([8, 0, 1, 0, 5, 0, 0, 0]);
        body.extend([5, 0, 3, 0, 2, 0, 0, 0]);
        let datagram = header(20, 0, &body);
        let Some(Ok(Message::Payload { attributes, .. })) = Messages::new(&datagram).next() else {
            panic!("not a payload");
        };
        assert_eq!(attributes.u32(Attribute::Session), Some(5));
        assert_eq!(attributes.u8(Attribute::Role), Some(2));
        assert_eq!(attributes.u64(Attribute::Pages), None);
    }

    #[test]
    fn a_capped_error_and_a_failed_dump_carry_the_extack_message() {
        let errno = (-libc::EBUSY).to_ne_bytes();
        let extack = *b"\x07\0\x01\0no\0\0";
        let request = header(20, 0, &[0; 40]);
        let capped = [&errno[..], &request[..HEADER], &extack].concat();
        let datagram = [
            header(
                Nlmsg::Error.into(),
                (NlmF::ACK_TLVS | NlmF::CAPPED).bits(),
                &capped,
            ),
            header(
                Nlmsg::Done.into(),
                NlmF::ACK_TLVS.bits(),
                &[&errno[..], &extack].concat(),
            ),
        ]
        .concat();
        let (sequence, errno, text) = (7, libc::EBUSY, "no".to_owned());
        let expected = [
            Ok(Message::Ack {
                sequence,
                errno,
                text: text.clone(),
            }),
            Ok(Message::Done {
                sequence,
                errno,
                text,
            }),
        ];
        assert_eq!(Messages::new(&datagram).collect::<Vec<_>>(), expected);
    }

    proptest! {
        #[test]
        fn any_body_is_read_without_a_panic(
            kind in prop_oneof![2u16..4, Just(20)],
            flags: u16,
            body in proptest::collection::vec(prop_oneof![Just(0u8), 0u8..24, any::<u8>()], 0..64),
        ) {
            prop_assert_eq!(Messages::new(&header(kind, flags, &body)).count(), 1);
        }

        #[test]
        fn any_bytes_are_read_to_an_end(bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
            for message in Messages::new(&bytes).flatten() {
                if let Message::Payload { attributes, .. } = message {
                    prop_assert!(attributes.iter().count() <= 64);
                }
            }
        }
    }
}
