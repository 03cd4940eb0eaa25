// SPDX-License-Identifier: GPL-2.0
//! kTLS keys, and their renewal by `KeyUpdate` messages (RFC 8446, 4.6.3 and 7.2). The kernel only reports that one has
//! arrived: deriving and installing keys is left to user space (Documentation/networking/tls.rst).

use crate::transport::Connection;
use crate::trust::ciphers;
use nix::errno::Errno;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use nix::sys::socket::sockopt::TlsCryptoInfo;
use pmig_sys::net;
use pmig_sys::net::tls;
use pmig_sys::sync::lock;
use rustls::crypto::tls13::OkmBlock;
use rustls::CipherSuite;
use rustls::ConnectionTrafficSecrets;
use rustls::KeyLog;
use rustls::Tls13CipherSuite;
use std::fmt;
use std::io;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::net::TcpListener;
use std::net::TcpStream;
use std::os::fd::BorrowedFd;
use std::sync::Mutex;
use std::sync::OnceLock;
use std::time::Duration;

/// The ALPN protocol that both sides offer if they support key updates.
pub(crate) const ALPN: &[u8] = b"pmig/key-update";

/// A key is renewed at the first write after this many records, 32 MiB if they are full. AES-GCM is safe for 2^24 (RFC
/// 8446, 5.5), but the module sends a whole batch between two writes, and a renewal takes microseconds.
const RECORDS_PER_KEY: u64 = 1 << 11;
/// The record type `handshake`, and in it the message `key_update` with `update_not_requested`.
const HANDSHAKE: u8 = 22;
const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];
/// `TLS_1_3_VERSION` of include/uapi/linux/tls.h.
const VERSION: u16 = 0x0304;
/// Only a firewall delays a connection on loopback.
const LOOPBACK_TIMEOUT: Duration = Duration::from_secs(5);

static TAKES_NEW_KEYS: OnceLock<bool> = OnceLock::new();

/// The ciphers that both rustls and the kernel support.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cipher {
    Aes128Gcm,
    Aes256Gcm,
    Chacha20Poly1305,
}

fn unknown_cipher() -> io::Error {
    io::Error::other("kTLS does not support this cipher")
}

/// Returns the `N` bytes at `offset`, or zeros if there are fewer.
fn part<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let part = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    part.copied().unwrap_or([0; N])
}

impl Cipher {
    fn of_suite(suite: &Tls13CipherSuite) -> io::Result<Self> {
        match suite.common.suite {
            CipherSuite::TLS13_AES_128_GCM_SHA256 => Ok(Self::Aes128Gcm),
            CipherSuite::TLS13_AES_256_GCM_SHA384 => Ok(Self::Aes256Gcm),
            CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 => Ok(Self::Chacha20Poly1305),
            _ => Err(unknown_cipher()),
        }
    }

    /// Returns the kTLS parameters that continue a finished handshake.
    pub(crate) fn of_handshake(
        (sequence, secrets): (u64, ConnectionTrafficSecrets),
    ) -> io::Result<TlsCryptoInfo> {
        use ConnectionTrafficSecrets as Secrets;
        let (cipher, key, iv) = match secrets {
            Secrets::Aes128Gcm { key, iv } => (Self::Aes128Gcm, key, iv),
            Secrets::Aes256Gcm { key, iv } => (Self::Aes256Gcm, key, iv),
            Secrets::Chacha20Poly1305 { key, iv } => (Self::Chacha20Poly1305, key, iv),
            _ => return Err(unknown_cipher()),
        };
        Ok(cipher.parameters(key.as_ref(), iv.as_ref(), sequence))
    }

    fn parameters(self, key: &[u8], iv: &[u8], sequence: u64) -> TlsCryptoInfo {
        let info = |cipher_type| libc::tls_crypto_info {
            version: VERSION,
            cipher_type,
        };
        let rec_seq = sequence.to_be_bytes();
        match self {
            Self::Aes128Gcm => TlsCryptoInfo::Aes128Gcm(libc::tls12_crypto_info_aes_gcm_128 {
                info: info(libc::TLS_CIPHER_AES_GCM_128),
                iv: part(iv, 4),
                key: part(key, 0),
                salt: part(iv, 0),
                rec_seq,
            }),
            Self::Aes256Gcm => TlsCryptoInfo::Aes256Gcm(libc::tls12_crypto_info_aes_gcm_256 {
                info: info(libc::TLS_CIPHER_AES_GCM_256),
                iv: part(iv, 4),
                key: part(key, 0),
                salt: part(iv, 0),
                rec_seq,
            }),
            Self::Chacha20Poly1305 => {
                TlsCryptoInfo::Chacha20Poly1305(libc::tls12_crypto_info_chacha20_poly1305 {
                    info: info(libc::TLS_CIPHER_CHACHA20_POLY1305),
                    iv: part(iv, 0),
                    key: part(key, 0),
                    salt: [],
                    rec_seq,
                })
            }
        }
    }

    /// Returns how many records the kernel has sent with the current key: `rec_seq`, the last field of the parameters.
    fn records_sent(self, socket: BorrowedFd<'_>) -> io::Result<u64> {
        let size = match self {
            Self::Aes128Gcm => size_of::<libc::tls12_crypto_info_aes_gcm_128>(),
            Self::Aes256Gcm => size_of::<libc::tls12_crypto_info_aes_gcm_256>(),
            Self::Chacha20Poly1305 => size_of::<libc::tls12_crypto_info_chacha20_poly1305>(),
        };
        let parameters = net::option(socket, (libc::SOL_TLS, libc::TLS_TX), size)?;
        let sequence = parameters.last_chunk().ok_or(ErrorKind::InvalidData)?;
        Ok(u64::from_be_bytes(*sequence))
    }
}

/// Has the kernel load the modules of kTLS and of this host's cipher, on a loopback connection that carries nothing. Otherwise the
/// first connection waits for several runs of modprobe, and on a busy host its peer takes that for silence.
pub fn load_modules() -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let socket = TcpStream::connect_timeout(&listener.local_addr()?, LOOPBACK_TIMEOUT)?;
    let cipher = match ciphers::has_fast_aes() {
        true => Cipher::Aes256Gcm,
        false => Cipher::Chacha20Poly1305,
    };
    setsockopt(&socket, sockopt::TcpUlp::default(), b"tls")?;
    let set_key = || setsockopt(&socket, sockopt::TcpTlsTx, &cipher.parameters(&[], &[], 0));
    set_key()?;
    TAKES_NEW_KEYS.get_or_init(|| set_key() != Err(Errno::EBUSY));
    Ok(())
}

/// Returns the ALPN protocols to offer. Linux 6.12 cannot change the key of a connection.
pub(crate) fn protocols() -> &'static [&'static [u8]] {
    // If kTLS fails here, it does so for the connection too.
    if TAKES_NEW_KEYS.get().is_none() {
        let _ = load_modules();
    }
    match TAKES_NEW_KEYS.get() {
        Some(false) => &[],
        _ => &[ALPN],
    }
}

/// Collects the traffic secrets of one handshake. rustls hands out only the keys that it derives from them.
#[derive(Default)]
pub(crate) struct SecretLog {
    client: Mutex<Option<OkmBlock>>,
    server: Mutex<Option<OkmBlock>>,
}

impl fmt::Debug for SecretLog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("SecretLog").finish_non_exhaustive()
    }
}

impl KeyLog for SecretLog {
    fn log(&self, label: &str, _client_random: &[u8], secret: &[u8]) {
        match label {
            "CLIENT_TRAFFIC_SECRET_0" => *lock(&self.client) = Some(OkmBlock::new(secret)),
            "SERVER_TRAFFIC_SECRET_0" => *lock(&self.server) = Some(OkmBlock::new(secret)),
            _ => {}
        }
    }
}

impl SecretLog {
    /// Returns the keys of a finished handshake, or `None` if the peer does not support key updates.
    pub(crate) fn keys(&self, tls: &rustls::Connection) -> io::Result<Option<TrafficKeys>> {
        if tls.alpn_protocol() != Some(ALPN) {
            return Ok(None);
        }
        let suite = tls.negotiated_cipher_suite().and_then(|one| one.tls13());
        let suite = suite.ok_or_else(unknown_cipher)?;
        let (sending, receiving) = match tls {
            rustls::Connection::Client(_) => (&self.client, &self.server),
            rustls::Connection::Server(_) => (&self.server, &self.client),
        };
        let take = |secret: &Mutex<Option<OkmBlock>>| {
            let secret = lock(secret).take().map(Mutex::new);
            secret.ok_or_else(|| io::Error::other("the handshake has left no traffic secret"))
        };
        Ok(Some(TrafficKeys {
            suite,
            cipher: Cipher::of_suite(suite)?,
            sending: take(sending)?,
            receiving: take(receiving)?,
        }))
    }
}

/// The current traffic secrets of a connection, shared by all its handles.
pub(crate) struct TrafficKeys {
    suite: &'static Tls13CipherSuite,
    cipher: Cipher,
    sending: Mutex<OkmBlock>,
    receiving: Mutex<OkmBlock>,
}

impl fmt::Debug for TrafficKeys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("TrafficKeys")
            .finish_non_exhaustive()
    }
}

impl TrafficKeys {
    /// Writes, after a key update if one is due. No other write can come between the update and the new key.
    pub(crate) fn write(&self, to: &mut dyn Connection, buffer: &[u8]) -> io::Result<usize> {
        let socket = to.socket();
        let mut secret = lock(&self.sending);
        if self.cipher.records_sent(socket)? >= RECORDS_PER_KEY {
            if tls::send_record(socket, HANDSHAKE, &KEY_UPDATE)? != KEY_UPDATE.len() {
                return Err(ErrorKind::WriteZero.into());
            }
            setsockopt(&socket, sockopt::TcpTlsTx, &self.advance(&mut secret)?)?;
        }
        to.write(buffer)
    }

    /// Reads, retrying after each key update, on which a plain read fails with `EIO`.
    pub(crate) fn read(&self, from: &mut dyn Connection, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let error = match from.read(buffer) {
                Err(error) if error.raw_os_error() == Some(libc::EIO) => error,
                result => return result,
            };
            let socket = from.socket();
            let mut secret = lock(&self.receiving);
            let mut content = [0; KEY_UPDATE.len() + 1];
            let (kind, length) = tls::receive_record(socket, &mut content)?;
            if kind != HANDSHAKE || content.get(..length) != Some(&KEY_UPDATE) {
                return Err(error);
            }
            setsockopt(&socket, sockopt::TcpTlsRx, &self.advance(&mut secret)?)?;
        }
    }

    #[cfg(test)]
    pub(crate) fn next_for_sending(&self) -> io::Result<TlsCryptoInfo> {
        self.advance(&mut lock(&self.sending))
    }

    /// Replaces a secret by the next one, and derives its key.
    fn advance(&self, secret: &mut OkmBlock) -> io::Result<TlsCryptoInfo> {
        *secret = self.expand(secret, "traffic upd", secret.as_ref().len())?;
        let key = self.expand(secret, "key", self.suite.aead_alg.key_len())?;
        let iv = self.expand(secret, "iv", rustls::crypto::cipher::NONCE_LEN)?;
        Ok(self.cipher.parameters(key.as_ref(), iv.as_ref(), 0))
    }

    /// `HKDF-Expand-Label` with an empty context (RFC 8446, 7.1).
    fn expand(&self, secret: &OkmBlock, label: &str, length: usize) -> io::Result<OkmBlock> {
        let label = format!("tls13 {label}");
        let info: [&[u8]; 4] = [
            &(length as u16).to_be_bytes(),
            &[label.len() as u8],
            label.as_bytes(),
            &[0],
        ];
        // Shorter outputs of HKDF are prefixes of the first block.
        let expander = self.suite.hkdf_provider.expander_for_okm(secret);
        let block = expander.expand_block(&info);
        let output = block.as_ref().get(..length).ok_or_else(unknown_cipher)?;
        Ok(OkmBlock::new(output))
    }
}
