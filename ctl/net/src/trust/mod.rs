// SPDX-License-Identifier: GPL-2.0
//! Cluster membership. A certificate authority (CA) on one host signs a certificate for each node, and a peer that
//! presents one over TLS is a member. The files are reloaded when they change, so no agent restart is needed.

pub mod authority;
pub(crate) mod ciphers;
pub mod envelope;
pub mod invitation;
pub mod join;

use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::stored;
use pmig_sys::sync::lock;
use std::fs;
use std::io;
use std::io::ErrorKind;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::SystemTime;

use rustls::client::Resumption;
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::ClientConfig;
use rustls::RootCertStore;
use rustls::ServerConfig;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

/// The default directory of a node's certificates and keys.
pub const DEFAULT_DIRECTORY: &str = "/etc/pmig/trust";
/// The DNS name in every node's certificate, beside the node's own name, so that a client accepts any member.
pub(crate) const ANY_NODE: &str = "node.pmig.internal";

/// The files of the CA's certificate, this node's certificate and key, and the revocation list.
const AUTHORITY: &str = "authority.pem";
const NODE: &str = "node.pem";
const NODE_KEY: &str = "node.key";
const REVOKED: &str = "revoked.crl";

/// The file with the address of the CA host, where gossip starts.
const SEED: &str = "seed";

/// An error in handling certificates.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The host belongs to no cluster.
    #[error("this host belongs to no cluster: `pmigctl trust init` creates one, `pmigctl trust join` joins one")]
    Missing,
    /// The host belongs to a cluster already.
    #[error("this host belongs to a cluster already: to leave it, move {} aside, which may hold that cluster's CA key", .0.display())]
    Present(PathBuf),
    /// The operation needs the CA's key, which this host lacks.
    #[error("this host does not have the cluster's CA key: use the host where `pmigctl trust init` was run")]
    NoAuthority,
    /// There is no such node.
    #[error("the cluster has no node {0}")]
    NoSuchNode(String),
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A certificate, key or list is invalid.
    #[error("{what}: {reason}")]
    Odd {
        /// The invalid object.
        what: String,
        /// What is wrong with it.
        reason: String,
    },
}

fn invalid<E: ToString>(what: &str) -> impl Fn(E) -> TrustError + '_ {
    move |reason| TrustError::Odd {
        what: what.to_owned(),
        reason: reason.to_string(),
    }
}

/// This node's TLS configurations.
#[derive(Clone, Debug)]
pub struct Identity {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
    members: Arc<dyn ClientCertVerifier>,
}

/// The modification times of the files from which an identity was loaded.
type Stamps = [Option<SystemTime>; 4];

/// This node's trust directory.
#[derive(Debug)]
pub struct Trust {
    directory: PathBuf,
    known: Mutex<Option<(Stamps, Identity)>>,
}

impl Trust {
    /// Refers to `directory`, which need not exist yet.
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            known: Mutex::default(),
        }
    }

    /// Whether this host belongs to a cluster. If the directory cannot be read it does, so that nothing goes unencrypted.
    pub fn exists(&self) -> bool {
        self.ensure_absent(NODE).is_err()
    }

    /// Fails unless the file `name` is known not to exist, so that no key is overwritten.
    fn ensure_absent(&self, name: &str) -> Result<(), TrustError> {
        let path = self.path(name);
        match path.try_exists() {
            Ok(false) => Ok(()),
            Ok(true) => Err(TrustError::Present(self.directory.clone())),
            Err(source) => Err(TrustError::File { path, source }),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, TrustError> {
        let path = self.path(name);
        fs::read(&path).map_err(|source| match source.kind() {
            ErrorKind::NotFound => TrustError::Missing,
            _ => TrustError::File { path, source },
        })
    }

    /// Replaces a file atomically, readable only by its owner.
    fn write(&self, name: &str, content: &[u8]) -> Result<(), TrustError> {
        let path = self.path(name);
        let write = || -> io::Result<()> {
            stored::create_private_directory(&self.directory)?;
            atomic_file::replace(&path, content, 0o600, Durability::Full).map(drop)
        };
        write().map_err(|source| TrustError::File { path, source })
    }

    /// Returns the current TLS configurations, reloading them if a file has changed.
    pub fn identity(&self) -> Result<Identity, TrustError> {
        let stamp = |name| fs::metadata(self.path(name)).and_then(|file| file.modified());
        let stamps = [AUTHORITY, NODE, NODE_KEY, REVOKED].map(|name| stamp(name).ok());
        let mut known = lock(&self.known);
        if let Some((_, identity)) = known.as_ref().filter(|(of, _)| *of == stamps) {
            return Ok(identity.clone());
        }
        let identity = self.load(ciphers::has_fast_aes())?;
        *known = Some((stamps, identity.clone()));
        Ok(identity)
    }

    pub(crate) fn load(&self, fast_aes: bool) -> Result<Identity, TrustError> {
        let authority = CertificateDer::from_pem_slice(&self.read(AUTHORITY)?);
        let authority = authority.map_err(invalid("the CA certificate"))?;
        let node = CertificateDer::from_pem_slice(&self.read(NODE)?);
        let chain = vec![node.map_err(invalid("the certificate of this node"))?];
        let key = PrivateKeyDer::from_pem_slice(&self.read(NODE_KEY)?);
        let key = key.map_err(invalid("the key of this node"))?;
        let mut roots = RootCertStore::empty();
        let added = roots.add(authority);
        added.map_err(invalid("the CA certificate"))?;
        let (roots, provider) = (Arc::new(roots), Arc::new(ciphers::provider(fast_aes)));
        let list = self.revoked()?;
        let lists = || (!list.is_empty()).then(|| CertificateRevocationListDer::from(list.clone()));
        let callers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .with_crls(lists())
            .allow_unknown_revocation_status()
            .build()
            .map_err(invalid("the list of revoked certificates"))?;
        let called = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
            .with_crls(lists())
            .allow_unknown_revocation_status()
            .build()
            .map_err(invalid("the list of revoked certificates"))?;
        let wrong = invalid("the certificate of this node");
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(&wrong)?
            .with_client_cert_verifier(callers.clone())
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(&wrong)?;
        // kTLS takes over after the handshake and cannot handle session tickets.
        server.enable_secret_extraction = true;
        server.send_tls13_tickets = 0;
        server.ignore_client_order = !fast_aes;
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
            members: callers,
        })
    }

    /// Returns the address through which this node has joined.
    pub fn seed(&self) -> Option<String> {
        Some(
            String::from_utf8(self.read(SEED).ok()?)
                .ok()?
                .trim()
                .to_owned(),
        )
    }

    /// Stores [`Self::seed`].
    pub fn set_seed(&self, address: &str) -> Result<(), TrustError> {
        self.write(SEED, format!("{address}\n").as_bytes())
    }

    /// Returns the name of this node.
    pub fn name(&self) -> Result<String, TrustError> {
        let what = "the certificate of this node";
        let certificate =
            CertificateDer::from_pem_slice(&self.read(NODE)?).map_err(invalid(what))?;
        name_of(&certificate).ok_or_else(|| invalid(what)("it has no name"))
    }

    /// Returns the revocation list, signed by the CA; empty if there is none.
    pub fn revoked(&self) -> Result<Vec<u8>, TrustError> {
        match self.read(REVOKED) {
            Err(TrustError::Missing) => Ok(Vec::new()),
            list => list,
        }
    }

    /// Adopts a peer's revocation list if it is newer. Fails if the CA has not signed it.
    pub fn learn(&self, list: &[u8]) -> Result<(), TrustError> {
        // Serialised, or an older list could be written last.
        let _known = lock(&self.known);
        let own = self.revoked()?;
        if list.is_empty() || list == own {
            return Ok(());
        }
        let what = "a list of revoked certificates";
        let (_, new) = CertificateRevocationList::from_der(list).map_err(invalid(what))?;
        let number = |list: &CertificateRevocationList<'_>| list.crl_number().cloned();
        let known = CertificateRevocationList::from_der(&own).ok();
        if known.is_some_and(|(_, known)| number(&known) >= number(&new)) {
            return Ok(());
        }
        let authority = CertificateDer::from_pem_slice(&self.read(AUTHORITY)?);
        let authority = authority.map_err(invalid("the CA certificate"))?;
        let (_, authority) = X509Certificate::from_der(&authority).map_err(invalid(what))?;
        let signed = new.verify_signature(authority.public_key());
        signed.map_err(invalid(what))?;
        tracing::info!("adopting a newer certificate revocation list");
        self.write(REVOKED, list)
    }
}

/// Returns the node name in `certificate`.
pub(crate) fn name_of(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let mut names = certificate.subject().iter_common_name();
    Some(names.next()?.as_str().ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trust::authority::Authority;

    #[test]
    fn a_list_is_taken_over_if_it_is_newer_and_signed() {
        let [one, other] = [0; 2].map(|_| tempfile::tempdir().expect("a directory"));
        let [one, other] = [&one, &other].map(|directory| Trust::new(directory.path()));
        assert!(matches!(one.identity(), Err(TrustError::Missing)));
        let authority = Authority::begin(&one, "one").expect("begun");
        one.identity().expect("an identity");
        assert!(matches!(
            Authority::begin(&one, "one"),
            Err(TrustError::Present(_))
        ));
        for name in [AUTHORITY, NODE, NODE_KEY] {
            other
                .write(name, &one.read(name).expect("read"))
                .expect("written");
        }
        let invitation =
            invitation::Invitation::new(&one, std::time::Duration::from_secs(60)).expect("issued");
        let is_open = || {
            invitation::Invitation::find(&one, invitation.number)
                .expect("read")
                .is_some()
        };
        assert!(
            matches!(authority.revoke("two"), Err(TrustError::NoSuchNode(name)) if name == "two")
        );
        assert!(is_open());
        authority.revoke("one").expect("revoked");
        assert!(!is_open());
        let list = one.revoked().expect("a list");
        assert!(!list.is_empty());
        let mut broken = list.clone();
        *broken.last_mut().expect("bytes") ^= 1;
        let error = other.learn(&broken).expect_err("refused");
        assert!(error.to_string().contains("signature"), "{error}");
        other.learn(&list).expect("learned");
        assert_eq!(other.revoked().expect("a list"), list);
        other.identity().expect("an identity");
        // A node of another cluster rejects the list.
        let stranger = tempfile::tempdir().expect("a directory");
        let stranger = Trust::new(stranger.path());
        Authority::begin(&stranger, "three").expect("begun");
        let error = stranger.learn(&list).expect_err("refused");
        assert!(error.to_string().contains("signature"), "{error}");
    }
}
