// SPDX-License-Identifier: GPL-2.0
//! Certificate enrolment: a node gets its first certificate with an invitation, and later ones as a member.

use crate::trust::authority::Authority;
use crate::trust::invalid;
use crate::trust::invitation::Invitation;
use crate::trust::invitation::Proof;
use crate::trust::Trust;
use crate::trust::TrustError;
use crate::trust::AUTHORITY;
use crate::trust::NODE;
use crate::trust::NODE_KEY;
use crate::trust::REVOKED;
use pmig_proto::Body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_wire::message::MessageKind;
use rcgen::CertificateParams;
use rcgen::KeyPair;
use serde::Deserialize;
use serde::Serialize;

/// The maximum length of a node name.
const MAX_NAME_LENGTH: usize = 64;

/// A request for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Name of the node.
    pub name: String,
    /// PKCS#10, in DER. Empty if a member only confirms that it has its new certificate.
    request: Vec<u8>,
    /// The invitation's ID, and the proof that the caller knows its secret; `None` for a member.
    invitation: Option<(u32, Proof)>,
}

/// The CA's answer to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinReply {
    /// The node's certificate and the CA's, in PEM.
    certificate: String,
    authority: String,
    /// The certificate revocation list.
    revoked: Vec<u8>,
    /// The proof that this comes from the issuer of the invitation.
    proof: Proof,
}

impl Body for JoinRequest {
    const KIND: MessageKind = MessageKind::JoinRequest;
}

impl Body for JoinReply {
    const KIND: MessageKind = MessageKind::JoinReply;
}

impl JoinReply {
    fn parts(&self) -> [&[u8]; 3] {
        let texts = [&self.certificate, &self.authority].map(|text| text.as_bytes());
        [texts[0], texts[1], &self.revoked]
    }
}

fn refused(text: &str) -> Failure {
    Failure::new(FailureCode::NotTrusted, text)
}

impl From<TrustError> for Failure {
    fn from(error: TrustError) -> Self {
        let code = match &error {
            TrustError::File { source, .. }
                if source.kind() == std::io::ErrorKind::PermissionDenied =>
            {
                FailureCode::PermissionDenied
            }
            TrustError::File { .. } => FailureCode::SystemError,
            _ => FailureCode::NotTrusted,
        };
        Failure::new(code, error.to_string())
    }
}

impl Trust {
    /// Answers a join request. `shown` is the caller's certificate if it is already a member.
    pub fn admit(&self, wanted: &JoinRequest, shown: Option<&[u8]>) -> Result<JoinReply, Failure> {
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || ".-_".contains(letter);
        let is_name = (1..=MAX_NAME_LENGTH).contains(&wanted.name.len());
        if !is_name || !wanted.name.chars().all(is_plain) {
            return Err(refused(
                "a node's name has up to 64 letters, digits, dots, hyphens and underscores",
            ));
        }
        let authority = Authority::open(self)?;
        let number = wanted.invitation.map(|(number, _)| number);
        let invitation = number.map(|number| Invitation::find(self, number));
        let invitation = invitation.transpose()?.flatten();
        let parts = [wanted.name.as_bytes(), wanted.request.as_slice()];
        let is_invited = invitation.as_ref().zip(wanted.invitation);
        let is_invited = is_invited.is_some_and(|(own, (_, proof))| own.is_proven(&parts, &proof));
        // It may have been revoked since the handshake.
        let member = shown.map(|shown| authority.holder(shown)).transpose()?;
        if let Some(member) = member.flatten().filter(|one| one.name == wanted.name) {
            authority.revoke_but(&member.name, Some(&member))?;
        } else if !is_invited {
            return Err(refused("the invitation is unknown here, or has expired"));
        }
        let mut members = authority.members()?.into_iter();
        if is_invited && members.any(|one| one.name == wanted.name && one.revoked.is_none()) {
            let text = format!(
                "the cluster has a node {} already: revoke that first, or choose another name",
                wanted.name
            );
            return Err(refused(&text));
        }
        let mut reply = JoinReply {
            certificate: match wanted.request.is_empty() {
                true => String::new(),
                false => authority.admit(&wanted.name, &wanted.request)?,
            },
            authority: String::from_utf8_lossy(&self.read(AUTHORITY)?).into_owned(),
            revoked: self.revoked()?,
            proof: Proof::default(),
        };
        if let Some(invitation) = &invitation {
            reply.proof = invitation.proof(&reply.parts());
        }
        Ok(reply)
    }

    /// Stores the new key and the CA's reply.
    fn accept(&self, key: &KeyPair, reply: &JoinReply) -> Result<(), TrustError> {
        if !reply.revoked.is_empty() {
            self.write(REVOKED, &reply.revoked)?;
        }
        self.write(AUTHORITY, reply.authority.as_bytes())?;
        self.write(NODE_KEY, key.serialize_pem().as_bytes())?;
        self.write(NODE, reply.certificate.as_bytes())
    }
}

fn request(name: &str) -> Result<(KeyPair, Vec<u8>), TrustError> {
    let key = KeyPair::generate().map_err(invalid("a key"))?;
    let made = CertificateParams::default().serialize_request(&key);
    let made = made.map_err(invalid(name))?;
    Ok((key, made.der().to_vec()))
}

/// Joins a cluster as `name`. `ask` sends the request to the node that issued the invitation, and returns its reply.
pub fn join(
    trust: &Trust,
    invitation: &Invitation,
    name: &str,
    ask: impl FnOnce(&JoinRequest) -> Result<JoinReply, Failure>,
) -> Result<(), Failure> {
    trust.ensure_absent(NODE)?;
    let (key, request) = request(name)?;
    let proof = invitation.proof(&[name.as_bytes(), &request]);
    let reply = ask(&JoinRequest {
        name: name.to_owned(),
        request,
        invitation: Some((invitation.number, proof)),
    })?;
    if !invitation.is_proven(&reply.parts(), &reply.proof) {
        return Err(refused(
            "the host that answered did not issue the invitation",
        ));
    }
    Ok(trust.accept(&key, &reply)?)
}

/// Renews this node's key and certificate. `ask` sends a request to the CA over an authenticated connection.
///
/// The old certificate is revoked only when the node connects with the new one, so that a lost reply locks nobody out.
pub fn renew(
    trust: &Trust,
    ask: impl Fn(&JoinRequest) -> Result<JoinReply, Failure>,
) -> Result<(), Failure> {
    let name = trust.name()?;
    let (key, request) = request(&name)?;
    let mut wanted = JoinRequest {
        name,
        request,
        invitation: None,
    };
    trust.accept(&key, &ask(&wanted)?)?;
    wanted.request.clear();
    Ok(trust.learn(&ask(&wanted)?.revoked)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::CertificateDer;
    use std::time::Duration;

    fn shown(trust: &Trust) -> CertificateDer<'static> {
        CertificateDer::from_pem_file(trust.path(NODE)).expect("a certificate")
    }

    #[test]
    fn a_lost_answer_locks_nobody_out_and_a_revoked_key_renews_nothing() {
        let directory = tempfile::tempdir().expect("a directory");
        let one = &Trust::new(directory.path());
        Authority::begin(one, "one").expect("begun");
        let old = shown(one);
        let ask = |wanted: &JoinRequest| one.admit(wanted, Some(&shown(one)));
        renew(one, |wanted| ask(wanted).and(Err(refused("lost")))).expect_err("no answer");
        one.identity().expect("an identity");
        renew(one, ask).expect("renewed");
        renew(one, |wanted| one.admit(wanted, Some(&old))).expect_err("revoked");
        let members = Authority::open(one)
            .and_then(|own| own.members())
            .expect("a list");
        assert!(members
            .iter()
            .map(|one| one.revoked.is_some())
            .eq([true, true, false]));
    }

    #[test]
    fn all_that_join_at_once_are_on_the_list() {
        let directories = [0; 9].map(|_| tempfile::tempdir().expect("a directory"));
        let [first, others @ ..] = &directories.each_ref().map(|one| Trust::new(one.path()));
        Authority::begin(first, "first").expect("begun");
        let invitation = &Invitation::new(first, Duration::from_secs(60)).expect("made");
        std::thread::scope(|scope| {
            for (number, one) in others.iter().enumerate() {
                scope.spawn(move || {
                    join(one, invitation, &number.to_string(), |wanted| {
                        first.admit(wanted, None)
                    })
                    .expect("joined")
                });
            }
        });
        let members = Authority::open(first).and_then(|own| own.members());
        assert_eq!(members.expect("a list").len(), 9);
    }

    #[track_caller]
    fn assert_refused(result: Result<(), Failure>, cause: &str) {
        let failure = result.expect_err("refused");
        assert!(failure.message.contains(cause), "{failure}");
    }

    #[test]
    fn who_is_invited_joins_and_nobody_else() {
        let [one, two] = [0; 2].map(|_| tempfile::tempdir().expect("a directory"));
        let [one, two] = [&one, &two].map(|directory| Trust::new(directory.path()));
        Authority::begin(&one, "one").expect("begun");
        let invitation = Invitation::new(&one, Duration::from_secs(60)).expect("made");
        let ask = |wanted: &JoinRequest| one.admit(wanted, None);
        let stranger = "0".repeat(40).parse().expect("an invitation");
        assert_refused(
            join(&two, &stranger, "two", ask),
            "the invitation is unknown",
        );
        assert_refused(
            join(&two, &invitation, "one", ask),
            "has a node one already",
        );
        assert_refused(
            join(&two, &invitation, "t o", ask),
            "a node's name has up to",
        );
        let changed = |wanted: &JoinRequest| {
            let mut reply = one.admit(wanted, None)?;
            reply.authority.push(' ');
            Ok(reply)
        };
        assert_refused(
            join(&two, &invitation, "other", changed),
            "did not issue the invitation",
        );
        assert!(!two.exists());
        join(&two, &invitation, "two", ask).expect("joined");
        assert_eq!(two.name().expect("a name"), "two");
        two.identity().expect("an identity");
        assert_refused(
            join(&two, &invitation, "two", ask),
            "belongs to a cluster already",
        );
        assert_refused(
            renew(&two, |wanted| one.admit(wanted, Some(&shown(&one)))),
            "the invitation is unknown",
        );
        renew(&two, |wanted| one.admit(wanted, Some(&shown(&two)))).expect("renewed");
        assert!(two
            .admit(
                &JoinRequest {
                    name: "three".into(),
                    request: Vec::new(),
                    invitation: None
                },
                None,
            )
            .is_err());
    }
}
