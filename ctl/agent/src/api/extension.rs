// SPDX-License-Identifier: GPL-2.0
//! The options that the released requests have no field for. A new option is a field here, and a flag in `cli/extension.rs`.
//!
//! Those that are set precede the request, as JSON in a message of their own, which the agent acknowledges. An agent that
//! does not know one refuses it, and release 0.5.0 hangs up, both before the request is sent.

use crate::api::cluster::Answer;
use pmig_proto::read_body;
use pmig_proto::write_body;
use pmig_proto::Body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Frame;
use pmig_proto::FrameError;
use pmig_proto::Target;
use pmig_wire::message::MessageKind;
use serde::Deserialize;
use serde::Serialize;
use std::io::Read;
use std::io::Write;
use std::num::NonZeroU64;
use std::path::PathBuf;

/// Starts the message. As a varint it overflows, so no request starts like this.
const MAGIC: &[u8] = &[0xff; 16];
const REMEDY: &str = "upgrade and restart pmig-agent.service";

/// More options of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Extension {
    /// Further targets that move under the same commit.
    #[serde(skip_serializing_if = "is_default")]
    pub companions: Vec<Target>,
    /// `--only`: nothing is added to the targets, but the rest of their pods.
    #[serde(skip_serializing_if = "is_default")]
    pub is_final: bool,
    /// `--leave-dir`
    #[serde(skip_serializing_if = "is_default")]
    pub left_dirs: Vec<PathBuf>,
    /// `--accept`
    #[serde(skip_serializing_if = "is_default")]
    pub accepted: Vec<String>,
    /// `--bandwidth`, in bytes per second.
    #[serde(skip_serializing_if = "is_default")]
    pub bandwidth: Option<NonZeroU64>,
    /// `--recallable`
    #[serde(skip_serializing_if = "is_default")]
    pub recallable: bool,
    /// `--with-data`
    #[serde(skip_serializing_if = "is_default")]
    pub with_data: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Extension {
    /// Has the agent accept these options for the request that follows.
    pub(crate) fn send(&self, stream: &mut (impl Read + Write + ?Sized)) -> Result<(), Failure> {
        if is_default(self) {
            return Ok(());
        }
        let json = serde_json::to_string(self)
            .map_err(|error| Failure::new(FailureCode::SystemError, error.to_string()))?;
        Frame {
            kind: MessageKind::Request,
            body: [MAGIC, json.as_bytes()].concat(),
        }
        .write(stream)?;
        match read_body::<Answer<()>>(stream) {
            Err(FrameError::Closed) => Err(Failure::new(
                FailureCode::PeerVersion,
                format!("the agent hung up on the options {json}, as release 0.5.0 does: {REMEDY}"),
            )),
            answer => answer?.0,
        }
    }

    /// Reads a request with its options.
    pub(crate) fn receive<T: Body>(
        stream: &mut (impl Read + Write + ?Sized),
    ) -> Result<(T, Self), Failure> {
        let frame = Frame::read(stream)?;
        let Some(json) = frame.body.strip_prefix(MAGIC) else {
            return Ok((frame.parse()?, Self::default()));
        };
        let parsed = serde_json::from_slice::<Self>(json).map_err(|error| {
            let text = format!("the agent does not know an option ({error}): {REMEDY}");
            Failure::new(FailureCode::PeerVersion, text).sanitized()
        });
        write_body(stream, &Answer(parsed.clone().map(drop)))?;
        let extension = parsed?;
        Ok((read_body(stream)?, extension))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Request;
    use std::os::unix::net::UnixStream;

    #[test]
    fn options_arrive_with_their_request() {
        let all = Extension {
            accepted: Vec::new(),
            companions: vec![Target::Process(7)],
            is_final: true,
            left_dirs: vec!["/a".into()],
            bandwidth: NonZeroU64::new(5),
            recallable: true,
            with_data: true,
        };
        for extension in [Extension::default(), all] {
            let (mut client, mut server) = UnixStream::pair().expect("sockets");
            let agent = std::thread::spawn(move || Extension::receive(&mut server));
            extension.send(&mut client).expect("accepted");
            write_body(&mut client, &Request::Status).expect("sent");
            assert_eq!(
                agent.join().expect("no panic"),
                Ok((Request::Status, extension))
            );
        }
    }

    #[test]
    fn an_unknown_option_is_refused_by_name() {
        let (mut client, mut server) = UnixStream::pair().expect("sockets");
        let frame = Frame {
            kind: MessageKind::Request,
            body: [MAGIC, br#"{"later":1}"#].concat(),
        };
        frame.write(&mut client).expect("sent");
        let failure = Extension::receive::<Request>(&mut server).expect_err("refused");
        assert!(failure.message.contains("`later`"), "{failure}");
        assert_eq!(
            read_body::<Answer<()>>(&mut client).expect("an answer").0,
            Err(failure)
        );
    }
}
