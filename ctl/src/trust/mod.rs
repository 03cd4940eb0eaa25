// SPDX-License-Identifier: GPL-2.0
//! Which hosts belong together. An authority, which one of them has, signs a certificate for each node; whoever shows such a one over TLS
//! is a member of the cluster. Files are read again when they have changed, so no agent has to be started anew for that.
#![forbid(unsafe_code)]

mod authority;
mod invitation;
mod join;

pub use authority::Authority;
pub use authority::Member;
pub use invitation::Invitation;
pub use join::join;
pub use join::renew;
pub use join::JoinReply;
pub use join::JoinRequest;

use rustls::client::Resumption;
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::ClientConfig;
use rustls::RootCertStore;
use rustls::ServerConfig;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::fs::OpenOptions;
use std::io;
use std::io::ErrorKind;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::SystemTime;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

/// Where a node keeps what it is trusted by.
pub const DEFAULT_DIRECTORY: &str = "/etc/pmig/trust";
/// The name that each certificate of a node is for, besides that of the node itself: any member may be called.
pub(crate) const ANY_NODE: &str = "node.pmig.internal";

/// Certificates of the authority and of this node, its key, and the list of those that are trusted no more.
const AUTHORITY: &str = "authority.pem";
const NODE: &str = "node.pem";
const NODE_KEY: &str = "node.key";
const REVOKED: &str = "revoked.crl";

/// Why there is no trust.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The host belongs to no cluster.
    #[error("this host belongs to no cluster: `pmigctl trust init` makes one, `pmigctl trust join` joins one")]
    Missing,
    /// The host belongs to a cluster already.
    #[error("this host belongs to a cluster already: remove {} first", .0.display())]
    Present(PathBuf),
    /// Only the host with the authority can do that.
    #[error("this host does not have the cluster's authority: ask on the one where `pmigctl trust init` was run")]
    NoAuthority,
    /// There is no such node.
    #[error("the cluster has no node {0}")]
    NoSuchNode(String),
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// A certificate, key or list makes no sense.
    #[error("{what}: {reason}")]
    Odd {
        /// What it is.
        what: String,
        /// Why not.
        reason: String,
    },
}

fn odd<E: ToString>(what: &str) -> impl Fn(E) -> TrustError + '_ {
    move |reason| TrustError::Odd {
        what: what.to_owned(),
        reason: reason.to_string(),
    }
}

/// What connections are made with.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

/// When the files had changed that an identity was made from.
type Stamps = [Option<SystemTime>; 4];

/// The trust of this node.
#[derive(Debug)]
pub struct Trust {
    directory: PathBuf,
    known: Mutex<Option<(Stamps, Identity)>>,
}

impl Trust {
    /// That in `directory`, which need not be there yet.
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            known: Mutex::default(),
        }
    }

    /// Whether this host belongs to a cluster.
    pub fn exists(&self) -> bool {
        self.path(NODE).exists()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, TrustError> {
        let path = self.path(name);
        fs::read(&path).map_err(|source| match source.kind() {
            ErrorKind::NotFound => TrustError::Missing,
            _ => TrustError::File { path, source },
        })
    }

    /// Writes a file as a whole; nobody but root can read it.
    fn write(&self, name: &str, content: &[u8]) -> Result<(), TrustError> {
        let path = self.path(name);
        let write = || -> io::Result<()> {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.directory)?;
            let new = path.with_extension("new");
            let mut options = OpenOptions::new();
            let options = options.write(true).create(true).truncate(true).mode(0o600);
            let mut file = options.open(&new)?;
            file.write_all(content)?;
            file.sync_all()?;
            fs::rename(&new, &path)?;
            File::open(&self.directory)?.sync_all()
        };
        write().map_err(|source| TrustError::File { path, source })
    }

    /// What connections are made with now.
    pub(crate) fn identity(&self) -> Result<Identity, TrustError> {
        let stamp = |name| fs::metadata(self.path(name)).and_then(|file| file.modified());
        let stamps = [AUTHORITY, NODE, NODE_KEY, REVOKED].map(|name| stamp(name).ok());
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, identity)) = known.as_ref().filter(|(of, _)| *of == stamps) {
            return Ok(identity.clone());
        }
        let identity = self.load()?;
        *known = Some((stamps, identity.clone()));
        Ok(identity)
    }

    fn load(&self) -> Result<Identity, TrustError> {
        let authority = CertificateDer::from_pem_slice(&self.read(AUTHORITY)?);
        let authority = authority.map_err(odd("the certificate of the authority"))?;
        let node = CertificateDer::from_pem_slice(&self.read(NODE)?);
        let chain = vec![node.map_err(odd("the certificate of this node"))?];
        let key = PrivateKeyDer::from_pem_slice(&self.read(NODE_KEY)?);
        let key = key.map_err(odd("the key of this node"))?;
        let mut roots = RootCertStore::empty();
        let added = roots.add(authority);
        added.map_err(odd("the certificate of the authority"))?;
        let (roots, provider) = (Arc::new(roots), Arc::new(default_provider()));
        let list = self.revoked()?;
        let lists = || (!list.is_empty()).then(|| CertificateRevocationListDer::from(list.clone()));
        let callers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .with_crls(lists())
            .allow_unknown_revocation_status()
            .build()
            .map_err(odd("the list of revoked certificates"))?;
        let called = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
            .with_crls(lists())
            .allow_unknown_revocation_status()
            .build()
            .map_err(odd("the list of revoked certificates"))?;
        let wrong = odd("the certificate of this node");
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(&wrong)?
            .with_client_cert_verifier(callers)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(&wrong)?;
        // The kernel goes on where the handshake ends, and knows nothing of what is said about later ones.
        server.enable_secret_extraction = true;
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(&wrong)?
            .with_webpki_verifier(called)
            .with_client_auth_cert(chain, key)
            .map_err(&wrong)?;
        client.enable_secret_extraction = true;
        client.resumption = Resumption::disabled();
        Ok(Identity {
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }

    /// The name of this node.
    pub fn name(&self) -> Result<String, TrustError> {
        let what = "the certificate of this node";
        let certificate = CertificateDer::from_pem_slice(&self.read(NODE)?).map_err(odd(what))?;
        name_of(&certificate).ok_or_else(|| odd(what)("it has no name"))
    }

    /// The list of those that are trusted no more, as the authority has signed it; empty without one.
    pub fn revoked(&self) -> Result<Vec<u8>, TrustError> {
        match self.read(REVOKED) {
            Err(TrustError::Missing) => Ok(Vec::new()),
            list => list,
        }
    }

    /// Takes over a newer list that another node has. One that the authority has not signed is none.
    pub fn learn(&self, list: &[u8]) -> Result<(), TrustError> {
        // One at a time, or an older list could be written last.
        let _known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let own = self.revoked()?;
        if list.is_empty() || list == own {
            return Ok(());
        }
        let what = "a list of revoked certificates";
        let (_, new) = CertificateRevocationList::from_der(list).map_err(odd(what))?;
        let number = |list: &CertificateRevocationList<'_>| list.crl_number().cloned();
        let known = CertificateRevocationList::from_der(&own).ok();
        if known.is_some_and(|(_, known)| number(&known) >= number(&new)) {
            return Ok(());
        }
        let authority = CertificateDer::from_pem_slice(&self.read(AUTHORITY)?);
        let authority = authority.map_err(odd("the certificate of the authority"))?;
        let (_, authority) = X509Certificate::from_der(&authority).map_err(odd(what))?;
        let signed = new.verify_signature(authority.public_key());
        signed.map_err(odd(what))?;
        tracing::info!("a certificate of the cluster is trusted no more");
        self.write(REVOKED, list)
    }
}

/// The name of the node that a certificate is for.
pub(crate) fn name_of(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let mut names = certificate.subject().iter_common_name();
    Some(names.next()?.as_str().ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_taken_over_if_it_is_newer_and_signed() {
        let [one, other] = [0; 2].map(|_| tempfile::tempdir().expect("a directory"));
        let [one, other] = [&one, &other].map(|directory| Trust::new(directory.path()));
        assert!(matches!(one.identity(), Err(TrustError::Missing)));
        let authority = Authority::begin(&one, "one").expect("begun");
        one.identity().expect("an identity");
        assert!(Authority::begin(&one, "one").is_err());
        for name in [AUTHORITY, NODE, NODE_KEY] {
            other
                .write(name, &one.read(name).expect("read"))
                .expect("written");
        }
        assert!(authority.revoke("two").is_err());
        authority.revoke("one").expect("revoked");
        let list = one.revoked().expect("a list");
        assert!(!list.is_empty());
        let mut broken = list.clone();
        *broken.last_mut().expect("bytes") ^= 1;
        assert!(other.learn(&broken).is_err());
        other.learn(&list).expect("learned");
        assert_eq!(other.revoked().expect("a list"), list);
        other.identity().expect("an identity");
        // That of another cluster says nothing here.
        let stranger = tempfile::tempdir().expect("a directory");
        let stranger = Trust::new(stranger.path());
        Authority::begin(&stranger, "three").expect("begun");
        assert!(stranger.learn(&list).is_err());
    }
}
