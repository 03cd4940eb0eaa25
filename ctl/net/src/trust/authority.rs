// SPDX-License-Identifier: GPL-2.0
//! The cluster's certificate authority (CA). Whoever has its key controls membership.

use crate::trust::invalid;
use crate::trust::invitation::Invitation;
use crate::trust::Trust;
use crate::trust::TrustError;
use crate::trust::ANY_NODE;
use crate::trust::AUTHORITY;
use crate::trust::NODE;
use crate::trust::NODE_KEY;
use crate::trust::REVOKED;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;
use pmig_proto::Schema;
use rcgen::BasicConstraints;
use rcgen::CertificateParams;
use rcgen::CertificateRevocationListParams;
use rcgen::CertificateSigningRequestParams;
use rcgen::DnType;
use rcgen::ExtendedKeyUsagePurpose;
use rcgen::IsCa;
use rcgen::Issuer;
use rcgen::KeyIdMethod;
use rcgen::KeyPair;
use rcgen::KeyUsagePurpose;
use rcgen::PublicKeyData;
use rcgen::RevocationReason;
use rcgen::RevokedCertParams;
use rcgen::SerialNumber;
use serde::Deserialize;
use serde::Serialize;
use std::fs::File;
use time::Duration;
use time::OffsetDateTime;
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::FromDer;
use x509_parser::prelude::X509Certificate;

/// The files of the CA's key and of the list of issued certificates.
const AUTHORITY_KEY: &str = "authority.key";
const MEMBERS: &str = "members.json";
const MEMBERS_SCHEMA: Schema = Schema(1);
/// The validity of certificates and revocation lists. It is long because trust ends by revocation, not by expiry.
const VALIDITY: Duration = Duration::days(3650);
/// The allowance for clock skew.
const LEEWAY: Duration = Duration::days(1);

/// A certificate that was issued to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's name.
    pub name: String,
    /// The certificate's serial number.
    serial: Vec<u8>,
    /// When it was issued, in seconds since the Unix epoch.
    pub since: i64,
    /// When it was revoked, if it was.
    pub revoked: Option<i64>,
}

/// The CA, on the node that has its key.
#[derive(Debug)]
pub struct Authority<'a> {
    trust: &'a Trust,
    issuer: Issuer<'static, KeyPair>,
    /// Serialises updates of the lists: a node lost from them could never be revoked.
    _lock: Flock<File>,
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = (now - LEEWAY, now + VALIDITY);
    params
}

impl<'a> Authority<'a> {
    /// Creates a cluster whose first node is `name`.
    pub fn begin(trust: &'a Trust, name: &str) -> Result<Self, TrustError> {
        trust.ensure_absent(AUTHORITY)?;
        let what = "the CA";
        let key = KeyPair::generate().map_err(invalid(what))?;
        let mut own = params("pmig cluster");
        own.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        own.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = own.self_signed(&key).map_err(invalid(what))?;
        trust.write(AUTHORITY_KEY, key.serialize_pem().as_bytes())?;
        trust.write(AUTHORITY, certificate.pem().as_bytes())?;
        let authority = Self::open(trust)?;
        let key = KeyPair::generate().map_err(invalid("a key"))?;
        let certificate = authority.sign(name, &key)?;
        trust.write(NODE_KEY, key.serialize_pem().as_bytes())?;
        trust.write(NODE, certificate.as_bytes())?;
        Ok(authority)
    }

    /// Opens the CA in the directory of `trust`. Blocks while another user holds its lock.
    pub fn open(trust: &'a Trust) -> Result<Self, TrustError> {
        let text = |name| Ok(String::from_utf8_lossy(&trust.read(name)?).into_owned());
        let certificate: String = text(AUTHORITY)?;
        let key = text(AUTHORITY_KEY).map_err(|error| match error {
            TrustError::Missing => TrustError::NoAuthority,
            other => other,
        })?;
        let what = "the CA";
        let key = KeyPair::from_pem(&key).map_err(invalid(what))?;
        let issuer = Issuer::from_ca_cert_pem(&certificate, key).map_err(invalid(what))?;
        let path = trust.path(AUTHORITY_KEY);
        let lock =
            |file| Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error.into());
        let _lock = File::open(&path)
            .and_then(lock)
            .map_err(|source| TrustError::File { path, source })?;
        Ok(Self {
            trust,
            issuer,
            _lock,
        })
    }

    /// Returns all issued certificates.
    pub fn members(&self) -> Result<Vec<Member>, TrustError> {
        match self.trust.read(MEMBERS) {
            Err(TrustError::Missing) => Ok(Vec::new()),
            list => MEMBERS_SCHEMA
                .parse_all(&list?)
                .map_err(invalid(&self.trust.path(MEMBERS).to_string_lossy())),
        }
    }

    fn keep(&self, members: &[Member]) -> Result<(), TrustError> {
        let list = serde_json::to_vec_pretty(&MEMBERS_SCHEMA.tag_all(members));
        let list = list.map_err(invalid("the list of nodes"))?;
        self.trust.write(MEMBERS, &list)
    }

    /// Issues a certificate for the node `name`, in PEM.
    fn sign(&self, name: &str, key: &impl PublicKeyData) -> Result<String, TrustError> {
        let what = "a certificate";
        let mut wanted = params(name);
        let names = CertificateParams::new([ANY_NODE.to_owned()]).map_err(invalid(what))?;
        wanted.subject_alt_names = names.subject_alt_names;
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        // Serial numbers must be positive.
        let serial = (getrandom::u64().map_err(invalid("a random number"))? >> 1).to_be_bytes();
        wanted.serial_number = Some(SerialNumber::from_slice(&serial));
        let signed = wanted.signed_by(key, &self.issuer).map_err(invalid(what))?;
        let mut members = self.members()?;
        members.push(Member {
            name: name.to_owned(),
            serial: serial.to_vec(),
            since: OffsetDateTime::now_utc().unix_timestamp(),
            revoked: None,
        });
        self.keep(&members)?;
        Ok(signed.pem())
    }

    /// Issues a certificate for the signing `request`, in PEM.
    pub(crate) fn admit(&self, name: &str, request: &[u8]) -> Result<String, TrustError> {
        let request = CertificateSigningRequestParams::from_der(&request.into());
        let request = request.map_err(invalid("a certificate signing request"))?;
        self.sign(name, &request.public_key)
    }

    /// Revokes all certificates of the node `name`. Other nodes reject it once they have the new revocation list.
    /// All invitations end too: the node could join again with one.
    pub fn revoke(&self, name: &str) -> Result<(), TrustError> {
        self.revoke_but(name, None)?;
        Invitation::withdraw_all(self.trust)
    }

    /// Returns the member with this DER `certificate`, unless it is revoked.
    pub(crate) fn holder(&self, certificate: &[u8]) -> Result<Option<Member>, TrustError> {
        let (_, shown) =
            X509Certificate::from_der(certificate).map_err(invalid("a certificate"))?;
        let mut members = self.members()?.into_iter();
        Ok(members.find(|one| {
            one.revoked.is_none() && BigUint::from_bytes_be(&one.serial) == shown.serial
        }))
    }

    /// Revokes all certificates of a node except `kept`.
    pub(crate) fn revoke_but(&self, name: &str, kept: Option<&Member>) -> Result<(), TrustError> {
        let mut members = self.members()?;
        let now = OffsetDateTime::now_utc();
        let mut found = false;
        for one in members.iter_mut().filter(|one| one.name == name) {
            found = true;
            if kept != Some(one) {
                one.revoked.get_or_insert(now.unix_timestamp());
            }
        }
        if !found {
            return Err(TrustError::NoSuchNode(name.to_owned()));
        }
        let revoked = members.iter().filter_map(|one| {
            let time = OffsetDateTime::from_unix_timestamp(one.revoked?).ok()?;
            Some(RevokedCertParams {
                serial_number: SerialNumber::from_slice(&one.serial),
                revocation_time: time,
                reason_code: Some(RevocationReason::CessationOfOperation),
                invalidity_date: None,
            })
        });
        let list = CertificateRevocationListParams {
            this_update: now - LEEWAY,
            next_update: now + VALIDITY,
            // CRL numbers must increase.
            crl_number: SerialNumber::from_slice(&now.unix_timestamp_nanos().to_be_bytes()[6..]),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer);
        let list = list.map_err(invalid("the list of revoked certificates"))?;
        self.trust.write(REVOKED, list.der())?;
        self.keep(&members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_cannot_be_looked_up_keeps_its_key() {
        let directory = tempfile::tempdir().expect("a directory");
        let trust = Trust::new(directory.path());
        std::fs::write(trust.path(AUTHORITY_KEY), "key").expect("written");
        std::os::unix::fs::symlink(AUTHORITY, trust.path(AUTHORITY)).expect("a loop");
        assert!(
            matches!(Authority::begin(&trust, "node1"), Err(TrustError::File { source, .. }) if source.raw_os_error() == Some(libc::ELOOP))
        );
        assert_eq!(
            std::fs::read(trust.path(AUTHORITY_KEY)).expect("read"),
            b"key"
        );
    }
}
