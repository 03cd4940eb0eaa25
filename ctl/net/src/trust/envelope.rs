// SPDX-License-Identifier: GPL-2.0
//! Signs and verifies gossip datagrams with the nodes' TLS certificates. A shared key would outlive a revocation, and let
//! one member speak for another.
//!
//! ECDSA on P-384 is too slow for each datagram, so the node's key signs only an ephemeral Ed25519 key, after [`MAGIC`]. That
//! prefix keeps the signature from being valid in a TLS handshake. A datagram is the magic, [`Contents`] in postcard, and the
//! Ed25519 signature of both.

use std::collections::HashMap;

use aws_lc_rs::signature::Ed25519KeyPair;
use aws_lc_rs::signature::KeyPair;
use aws_lc_rs::signature::UnparsedPublicKey;
use aws_lc_rs::signature::ED25519;
use rustls::crypto::aws_lc_rs::sign::any_ecdsa_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::UnixTime;
use rustls::SignatureScheme;
use webpki::aws_lc_rs::ECDSA_P256_SHA256;
use webpki::aws_lc_rs::ECDSA_P384_SHA384;
use webpki::EndEntityCert;
use x509_parser::prelude::CertificateRevocationList;
use x509_parser::prelude::FromDer;

use super::invalid;
use super::name_of;
use super::Identity;
use super::Trust;
use super::TrustError;
use super::NODE;
use super::NODE_KEY;

const MAGIC: &[u8] = b"pmig gossip 1\0";

/// The curve of a node's key is the default of the rcgen that made it.
const SCHEMES: [SignatureScheme; 2] = [
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP256_SHA256,
];

/// How many verified credentials are cached.
const MAX_CACHED: usize = 4096;

/// A certificate, an Ed25519 public key, and the signature that binds them.
type Credential<'a> = (&'a [u8], [u8; 32], &'a [u8]);

/// The sender's encoded [`Credential`], the number of its revocation list, and the payload.
type Contents<'a> = (&'a [u8], u128, &'a [u8]);

/// A datagram from a member.
#[derive(Debug)]
pub struct Opened<'a> {
    /// Its node name.
    pub signer: String,
    /// What it has signed.
    pub payload: &'a [u8],
    /// Whether its revocation list is newer than this node's.
    pub has_newer_list: bool,
}

/// This node's key and revocation list, as they were at one time.
#[derive(Debug)]
pub struct Envelopes {
    identity: Identity,
    credential: Vec<u8>,
    key: Ed25519KeyPair,
    list_number: u128,
    /// The names and keys in the credentials that have been verified.
    members: HashMap<Vec<u8>, (String, [u8; 32])>,
}

impl Envelopes {
    /// Loads them.
    pub fn new(trust: &Trust) -> Result<Self, TrustError> {
        let what = "the key and certificate of this node";
        let identity = trust.identity()?;
        let key = PrivateKeyDer::from_pem_slice(&trust.read(NODE_KEY)?).map_err(invalid(what))?;
        let signer = any_ecdsa_type(&key)
            .map_err(invalid(what))?
            .choose_scheme(&SCHEMES);
        let list = trust.revoked()?;
        let list = CertificateRevocationList::from_der(&list).ok();
        let signer = signer.ok_or_else(|| invalid(what)("the curve is neither P-384 nor P-256"))?;
        let certificate =
            CertificateDer::from_pem_slice(&trust.read(NODE)?).map_err(invalid(what))?;
        let key = Ed25519KeyPair::generate().map_err(invalid("a key"))?;
        let public: [u8; 32] = key
            .public_key()
            .as_ref()
            .try_into()
            .map_err(invalid("a key"))?;
        let credential: Credential<'_> = (
            &certificate,
            public,
            &signer
                .sign(&[MAGIC, &public].concat())
                .map_err(invalid(what))?,
        );
        Ok(Self {
            identity,
            credential: postcard::to_vec(&credential).map_err(invalid(what))?,
            key,
            list_number: list
                .and_then(|(_, list)| list.crl_number()?.try_into().ok())
                .unwrap_or(0),
            members: HashMap::new(),
        })
    }

    /// Returns whether the files of `trust` are unchanged.
    pub fn is_current(&self, trust: &Trust) -> bool {
        trust
            .identity()
            .is_ok_and(|now| std::sync::Arc::ptr_eq(&now.server, &self.identity.server))
    }

    /// Returns the datagram for `payload`.
    pub fn seal(&self, payload: &[u8]) -> Result<Vec<u8>, TrustError> {
        let contents: Contents<'_> = (&self.credential, self.list_number, payload);
        let mut datagram = MAGIC.to_vec();
        postcard::to_extend(&contents, &mut datagram).map_err(invalid("a datagram"))?;
        datagram.extend(self.key.sign(&datagram).as_ref());
        Ok(datagram)
    }

    fn verify(&self, credential: &[u8]) -> Option<(String, [u8; 32])> {
        let (der, key, signature): Credential<'_> = postcard::from_bytes(credential).ok()?;
        let (certificate, signed) = (CertificateDer::from(der), [MAGIC, &key].concat());
        self.identity
            .members
            .verify_client_cert(&certificate, &[], UnixTime::now())
            .ok()?;
        let certificate = EndEntityCert::try_from(&certificate).ok()?;
        [ECDSA_P384_SHA384, ECDSA_P256_SHA256]
            .into_iter()
            .find_map(|algorithm| {
                certificate
                    .verify_signature(algorithm, &signed, signature)
                    .ok()
            })?;
        Some((name_of(der)?, key))
    }

    /// Returns the contents of a datagram, unless it is modified, or from a stranger or a revoked node.
    pub fn open<'a>(&mut self, datagram: &'a [u8]) -> Option<Opened<'a>> {
        let ((credential, list_number, payload), signature): (Contents<'a>, _) =
            postcard::take_from_bytes(datagram.strip_prefix(MAGIC)?).ok()?;
        let (signer, key) = self
            .members
            .get(credential)
            .cloned()
            .or_else(|| self.verify(credential))?;
        UnparsedPublicKey::new(&ED25519, key)
            .verify(datagram.strip_suffix(signature)?, signature)
            .ok()?;
        if self.members.len() >= MAX_CACHED {
            self.members.clear();
        }
        self.members
            .insert(credential.to_vec(), (signer.clone(), key));
        Some(Opened {
            signer,
            payload,
            has_newer_list: list_number > self.list_number,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::trust::authority::Authority;
    use crate::trust::invitation::Invitation;
    use crate::trust::join::join;

    #[test]
    fn only_unmodified_datagrams_of_members_open() -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        let [first, second, stranger] =
            ["a", "b", "c"].map(|name| Trust::new(&directory.path().join(name)));
        Authority::begin(&first, "node1")?;
        Authority::begin(&stranger, "node2")?;
        join(
            &second,
            &Invitation::new(&first, Duration::from_secs(60))?,
            "node2",
            |wanted| first.admit(wanted, None),
        )?;
        let (mut own, mut other) = (Envelopes::new(&first)?, Envelopes::new(&second)?);
        let datagram = other.seal(b"offer")?;
        assert!(
            datagram.len() <= 672,
            "the simulation assumes that: {}",
            datagram.len()
        );
        let opened = own.open(&datagram).ok_or("refused")?;
        assert_eq!(
            (opened.signer.as_str(), opened.payload),
            ("node2", &b"offer"[..])
        );
        for index in 0..datagram.len() {
            let mut modified = datagram.clone();
            modified[index] ^= 1;
            assert!(
                own.open(&modified).is_none() && own.open(&datagram[..index]).is_none(),
                "{index}"
            );
        }
        let mut foreign = Envelopes::new(&stranger)?;
        assert!(own.open(&foreign.seal(b"offer")?).is_none());
        let ((certificate, _, signature), (_, key, _)): (Credential<'_>, Credential<'_>) = (
            postcard::from_bytes(&other.credential)?,
            postcard::from_bytes(&foreign.credential)?,
        );
        foreign.credential = postcard::to_vec(&(certificate, key, signature))?;
        assert!(
            own.open(&foreign.seal(b"offer")?).is_none(),
            "it lacks the member's key"
        );

        Authority::open(&first)?.revoke("node2")?;
        assert!(!own.is_current(&first));
        let mut own = Envelopes::new(&first)?;
        assert!(own.open(&datagram).is_none());
        assert!(other.open(&own.seal(b"")?).ok_or("refused")?.has_newer_list);
        Ok(())
    }
}
