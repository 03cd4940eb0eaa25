// SPDX-License-Identifier: GPL-2.0
//! The authority of a cluster: who has its key says who belongs to it.

use super::odd;
use super::Trust;
use super::TrustError;
use super::ANY_NODE;
use super::AUTHORITY;
use super::NODE;
use super::NODE_KEY;
use super::REVOKED;
use nix::fcntl::Flock;
use nix::fcntl::FlockArg;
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

/// Its key, and whom it has signed certificates for.
const AUTHORITY_KEY: &str = "authority.key";
const MEMBERS: &str = "members.json";
/// For how long certificates and lists are good: who is to be trusted no more is revoked.
const VALIDITY: Duration = Duration::days(3650);
/// Clocks of hosts differ.
const LEEWAY: Duration = Duration::days(1);

/// A node that was let in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Number of its certificate.
    serial: Vec<u8>,
    /// When it was let in, seconds since 1970.
    pub since: i64,
    /// Since when it is trusted no more.
    pub revoked: Option<i64>,
}

/// The authority, on the node that has it.
#[derive(Debug)]
pub struct Authority<'a> {
    trust: &'a Trust,
    issuer: Issuer<'static, KeyPair>,
    /// One at a time changes the lists: a node that got lost from them could never be revoked.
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
    /// Makes a cluster, whose first node is `name`.
    pub fn begin(trust: &'a Trust, name: &str) -> Result<Self, TrustError> {
        if trust.path(AUTHORITY).exists() {
            return Err(TrustError::Present(trust.directory.clone()));
        }
        let what = "the authority";
        let key = KeyPair::generate().map_err(odd(what))?;
        let mut own = params("pmig cluster");
        own.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        own.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = own.self_signed(&key).map_err(odd(what))?;
        trust.write(AUTHORITY_KEY, key.serialize_pem().as_bytes())?;
        trust.write(AUTHORITY, certificate.pem().as_bytes())?;
        let authority = Self::open(trust)?;
        let key = KeyPair::generate().map_err(odd("a key"))?;
        let certificate = authority.sign(name, &key)?;
        trust.write(NODE_KEY, key.serialize_pem().as_bytes())?;
        trust.write(NODE, certificate.as_bytes())?;
        Ok(authority)
    }

    /// The authority that is kept with `trust`. Waits while somebody else has it.
    pub fn open(trust: &'a Trust) -> Result<Self, TrustError> {
        let text = |name| Ok(String::from_utf8_lossy(&trust.read(name)?).into_owned());
        let certificate: String = text(AUTHORITY)?;
        let key = text(AUTHORITY_KEY).map_err(|error| match error {
            TrustError::Missing => TrustError::NoAuthority,
            other => other,
        })?;
        let what = "the authority";
        let key = KeyPair::from_pem(&key).map_err(odd(what))?;
        let issuer = Issuer::from_ca_cert_pem(&certificate, key).map_err(odd(what))?;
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

    /// All that were let in.
    pub fn members(&self) -> Result<Vec<Member>, TrustError> {
        match self.trust.read(MEMBERS) {
            Err(TrustError::Missing) => Ok(Vec::new()),
            list => serde_json::from_slice(&list?).map_err(odd("the list of nodes")),
        }
    }

    fn keep(&self, members: &[Member]) -> Result<(), TrustError> {
        let list = serde_json::to_vec_pretty(members).map_err(odd("the list of nodes"))?;
        self.trust.write(MEMBERS, &list)
    }

    /// A certificate for the node `name`, in PEM.
    fn sign(&self, name: &str, key: &impl PublicKeyData) -> Result<String, TrustError> {
        let what = "a certificate";
        let mut wanted = params(name);
        let names = CertificateParams::new([ANY_NODE.to_owned()]).map_err(odd(what))?;
        wanted.subject_alt_names = names.subject_alt_names;
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ClientAuth,
            ExtendedKeyUsagePurpose::ServerAuth,
        ];
        // Positive, as the standard has it.
        let serial = (getrandom::u64().map_err(odd("a random number"))? >> 1).to_be_bytes();
        wanted.serial_number = Some(SerialNumber::from_slice(&serial));
        let signed = wanted.signed_by(key, &self.issuer).map_err(odd(what))?;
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

    /// A certificate for whoever has made `request`, in PEM.
    pub(super) fn admit(&self, name: &str, request: &[u8]) -> Result<String, TrustError> {
        let request = CertificateSigningRequestParams::from_der(&request.into());
        let request = request.map_err(odd("a request for a certificate"))?;
        self.sign(name, &request.public_key)
    }

    /// From here on nobody trusts the node `name` who has heard of that.
    pub fn revoke(&self, name: &str) -> Result<(), TrustError> {
        self.revoke_but(name, None)
    }

    /// Who has this certificate of the cluster, in DER, if it is still trusted.
    pub(super) fn holder(&self, certificate: &[u8]) -> Result<Option<Member>, TrustError> {
        let (_, shown) = X509Certificate::from_der(certificate).map_err(odd("a certificate"))?;
        let mut members = self.members()?.into_iter();
        Ok(members.find(|one| {
            one.revoked.is_none() && BigUint::from_bytes_be(&one.serial) == shown.serial
        }))
    }

    /// Revokes all certificates of a node but the one that is `kept`.
    pub(super) fn revoke_but(&self, name: &str, kept: Option<&Member>) -> Result<(), TrustError> {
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
            // Later ones have higher numbers.
            crl_number: SerialNumber::from_slice(&now.unix_timestamp_nanos().to_be_bytes()[6..]),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer);
        let list = list.map_err(odd("the list of revoked certificates"))?;
        self.trust.write(REVOKED, list.der())?;
        self.keep(&members)
    }
}
