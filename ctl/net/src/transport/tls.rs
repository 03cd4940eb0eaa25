// SPDX-License-Identifier: GPL-2.0
//! TLS 1.3 between cluster members. rustls does the handshake, and then the kernel encrypts (kTLS), so that the module
//! sends and receives pages on the socket as it would without TLS.

use crate::transport::address::PeerAddress;
use crate::transport::ktls_keys;
use crate::transport::ktls_keys::Cipher;
use crate::transport::ktls_keys::SecretLog;
use crate::transport::ktls_keys::TrafficKeys;
use crate::transport::rekeying::Rekeying;
use crate::transport::tcp::TcpTransport;
use crate::transport::tls_errors::failure;
use crate::transport::tls_errors::link_lost;
use crate::transport::tls_errors::socket_failure;
use crate::transport::tls_errors::unencrypted;
use crate::transport::Caller;
use crate::transport::ConnectError;
use crate::transport::Connection;
use crate::transport::Transport;
use crate::trust::join::JoinReply;
use crate::trust::join::JoinRequest;
use crate::trust::name_of;
use crate::trust::Identity;
use crate::trust::Trust;
use crate::trust::ANY_NODE;
use nix::errno::Errno;
use nix::sys::socket::recv;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use nix::sys::socket::MsgFlags;
use pmig_proto::read_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Welcome;
use rustls::pki_types::ServerName;
use rustls::ClientConfig;
use rustls::ClientConnection;
use rustls::ServerConfig;
use rustls::ServerConnection;
use std::io;
use std::io::ErrorKind;
use std::io::Read;
use std::io::Write;
use std::ops::RangeInclusive;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

/// The least timeout for each step of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of a TLS record header. Its last two bytes are the length.
const HEADER: usize = 5;
/// The content type `handshake`: the first byte of every TLS connection.
const HANDSHAKE: u8 = 22;
/// The valid content types.
const RECORDS: RangeInclusive<u8> = 20..=24;
/// The byte that the server sends once it has accepted the client's certificate. The handshake alone does not tell the
/// client.
const TRUSTED: u8 = 1;

/// The mutual TLS transport between cluster members.
#[derive(Clone, Debug)]
pub struct TlsTransport {
    trust: Arc<Trust>,
    /// How long the peer may take for each step of the handshake.
    timeout: Duration,
}

impl TlsTransport {
    /// Creates the transport with this node's certificates.
    pub fn new(trust: Arc<Trust>) -> Self {
        Self {
            trust,
            timeout: HANDSHAKE_TIMEOUT,
        }
    }

    /// Lets a peer be silent in the handshake for as long as after it.
    #[must_use]
    pub fn with_peer_timeout(self, silence: Duration) -> Self {
        Self {
            timeout: self.timeout.max(silence),
            ..self
        }
    }

    fn set_timeouts(&self, connection: &dyn Connection) -> Result<(), Failure> {
        connection
            .set_read_timeout(Some(self.timeout))
            .and_then(|()| connection.set_write_timeout(Some(self.timeout)))
            .map_err(link_lost)
    }
}

impl Transport for TlsTransport {
    fn connect(
        &self,
        peer: &PeerAddress,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, ConnectError> {
        let refused = |failure: Failure| ConnectError::Untrusted {
            peer: peer.clone(),
            code: failure.code,
            reason: failure.message,
        };
        let identity = self
            .trust
            .identity()
            .map_err(|error| refused(error.into()))?;
        let mut connection = TcpTransport.connect(peer, timeout)?;
        let mut begin = || {
            self.set_timeouts(connection.as_ref())?;
            let (mut tls, log) = client(&identity)?;
            handshake(&mut tls, connection.as_mut())?;
            wait_until_trusted(&mut tls, connection.as_mut())?;
            enable_ktls(tls, &log, connection.socket())
        };
        Ok(match begin().map_err(refused)? {
            Some(keys) => Box::new(Rekeying::new(connection, keys)),
            None => connection,
        })
    }

    fn accept(&self, connection: &mut Box<dyn Connection>) -> Result<Caller, Failure> {
        self.set_timeouts(connection.as_ref())?;
        if peek(connection.socket())? != HANDSHAKE {
            return Ok(Caller::Stranger);
        }
        let (mut tls, log) = server(&self.trust.identity()?, ktls_keys::protocols())?;
        handshake(&mut tls, connection.as_mut())?;
        let shown = shown(&tls).unwrap_or_default().to_vec();
        tls.writer().write_all(&[TRUSTED]).map_err(link_lost)?;
        send(&mut tls, connection.as_mut())?;
        if let Some(keys) = enable_ktls(tls, &log, connection.socket())? {
            let inner = connection.try_clone().map_err(link_lost)?;
            *connection = Box::new(Rekeying::new(inner, keys));
        }
        Ok(Caller::Member(shown))
    }

    fn admit(&self, wanted: &JoinRequest, caller: &Caller) -> Result<JoinReply, Failure> {
        let member = match caller {
            Caller::Member(shown) => Some(shown.as_slice()),
            _ => None,
        };
        self.trust.admit(wanted, member)
    }

    fn revoked(&self) -> Vec<u8> {
        self.trust.revoked().unwrap_or_default()
    }

    fn learn(&self, revoked: &[u8]) {
        if let Err(error) = self.trust.learn(revoked) {
            tracing::warn!(%error, "cannot adopt a peer's certificate revocation list");
        }
    }
}

/// Returns a TLS client that offers key updates, and the log that collects its secrets.
fn client(identity: &Identity) -> Result<(rustls::Connection, Arc<SecretLog>), Failure> {
    let log = Arc::new(SecretLog::default());
    let mut config = ClientConfig::clone(&identity.client);
    config.alpn_protocols = ktls_keys::protocols()
        .iter()
        .map(|one| one.to_vec())
        .collect();
    config.key_log = log.clone();
    let name = ServerName::try_from(ANY_NODE).map_err(link_lost)?;
    let tls = ClientConnection::new(Arc::new(config), name).map_err(link_lost)?;
    Ok((tls.into(), log))
}

/// Returns a TLS server that accepts the ALPN `protocols`, and the log that collects its secrets.
fn server(
    identity: &Identity,
    protocols: &[&[u8]],
) -> Result<(rustls::Connection, Arc<SecretLog>), Failure> {
    let log = Arc::new(SecretLog::default());
    let mut config = ServerConfig::clone(&identity.server);
    config.alpn_protocols = protocols.iter().map(|one| one.to_vec()).collect();
    config.key_log = log.clone();
    let tls = ServerConnection::new(Arc::new(config)).map_err(link_lost)?;
    Ok((tls.into(), log))
}

/// Returns the peer's certificate.
fn shown(tls: &rustls::Connection) -> Option<&[u8]> {
    Some(tls.peer_certificates()?.first()?)
}

/// Returns the first byte without consuming it, or 0 at end of file.
fn peek(socket: BorrowedFd<'_>) -> Result<u8, Failure> {
    let mut first = [0];
    loop {
        match recv(socket.as_raw_fd(), &mut first, MsgFlags::MSG_PEEK) {
            Ok(_) => return Ok(u8::from_ne_bytes(first)),
            // `SA_RESTART` does not apply to a socket with `SO_RCVTIMEO`.
            Err(Errno::EINTR) => {}
            Err(error) => return Err(socket_failure(error.into())),
        }
    }
}

/// Reads one TLS record at a time and never beyond it: what follows the handshake is for kTLS.
struct Records<'a> {
    connection: &'a mut dyn Connection,
    rest: Vec<u8>,
}

impl Read for Records<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.rest.is_empty() {
            let mut header = [0; HEADER];
            self.connection.read_exact(&mut header)?;
            if !RECORDS.contains(&header[0]) || header[1] != 3 {
                let reply =
                    read_body::<Welcome>(&mut header.as_slice().chain(&mut *self.connection));
                return Err(io::Error::other(unencrypted(reply)));
            }
            let length = u16::from_be_bytes([header[3], header[4]]);
            self.rest = header.to_vec();
            self.rest.resize(HEADER + usize::from(length), 0);
            let content = self.rest.get_mut(HEADER..).unwrap_or_default();
            self.connection.read_exact(content)?;
        }
        let count = buffer.len().min(self.rest.len());
        for (to, from) in buffer.iter_mut().zip(self.rest.drain(..count)) {
            *to = from;
        }
        Ok(count)
    }
}

fn send(tls: &mut rustls::Connection, to: &mut dyn Connection) -> Result<(), Failure> {
    while tls.wants_write() {
        tls.write_tls(&mut &mut *to).map_err(socket_failure)?;
    }
    Ok(())
}

/// Reads and processes one record.
fn take(tls: &mut rustls::Connection, records: &mut Records<'_>) -> Result<(), Failure> {
    loop {
        let count = tls
            .read_tls(records)
            .map_err(|error| error.downcast().unwrap_or_else(socket_failure))?;
        if count == 0 {
            return Err(socket_failure(ErrorKind::UnexpectedEof.into()));
        }
        if let Err(error) = tls.process_new_packets() {
            // Send the alert to the peer.
            let _ = send(tls, records.connection);
            return Err(failure(error));
        }
        if records.rest.is_empty() {
            return Ok(());
        }
    }
}

fn handshake(tls: &mut rustls::Connection, with: &mut dyn Connection) -> Result<(), Failure> {
    let mut records = Records {
        connection: with,
        rest: Vec::new(),
    };
    while tls.is_handshaking() {
        send(tls, records.connection)?;
        if tls.is_handshaking() {
            take(tls, &mut records)?;
        }
    }
    if let Some(name) = shown(tls).and_then(name_of) {
        records.connection.identify(name);
    }
    send(tls, records.connection)
}

/// Waits for the server's [`TRUSTED`] byte.
fn wait_until_trusted(
    tls: &mut rustls::Connection,
    from: &mut dyn Connection,
) -> Result<(), Failure> {
    let mut records = Records {
        connection: from,
        rest: Vec::new(),
    };
    let mut word = [0];
    loop {
        match tls.reader().read(&mut word) {
            Ok(1) if word == [TRUSTED] => return Ok(()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => take(tls, &mut records)?,
            Err(error) => return Err(link_lost(error)),
            Ok(_) => {
                return Err(link_lost(
                    "the peer did not confirm this host's certificate",
                ))
            }
        }
    }
}

/// Enables kTLS on `socket`. Returns the keys if they are to be renewed.
fn enable_ktls(
    tls: rustls::Connection,
    log: &SecretLog,
    socket: BorrowedFd<'_>,
) -> Result<Option<TrafficKeys>, Failure> {
    let keys = log.keys(&tls).map_err(link_lost)?;
    let secrets = match tls {
        rustls::Connection::Client(tls) => tls.dangerous_extract_secrets(),
        rustls::Connection::Server(tls) => tls.dangerous_extract_secrets(),
    };
    let secrets = secrets.map_err(link_lost)?;
    let failed = |error: Errno| {
        let text = match error {
            Errno::ENOENT => {
                "the kernel module tls, or that of its cipher, cannot be loaded".to_owned()
            }
            error => format!("cannot enable kTLS: {error}"),
        };
        Failure::new(FailureCode::SystemError, text)
    };
    setsockopt(&socket, sockopt::TcpUlp::default(), b"tls").map_err(failed)?;
    let parameters = |secrets| Cipher::of_handshake(secrets).map_err(link_lost);
    setsockopt(&socket, sockopt::TcpTlsTx, &parameters(secrets.tx)?).map_err(failed)?;
    setsockopt(&socket, sockopt::TcpTlsRx, &parameters(secrets.rx)?).map_err(failed)?;
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::memory::Network;
    use crate::transport::tcp::TcpPort;
    use crate::transport::Listener;
    use crate::trust::authority::Authority;
    use crate::trust::invitation::Invitation;
    use crate::trust::join;
    use pmig_proto::write_body;
    use pmig_proto::Abort;
    use pmig_proto::Side;
    use rustls::pki_types::UnixTime;
    use rustls::time_provider::TimeProvider;
    use std::thread;

    /// Runs a handshake between two nodes. Returns the client's and the server's result.
    fn meet(caller: &Trust, called: &Trust) -> [Result<(), FailureCode>; 2] {
        let network = Network::default();
        let listener = network.listen("called");
        let address = PeerAddress::parse("called", 1).expect("a name");
        let transport = network.transport("caller");
        let mut here = transport
            .connect(&address, Duration::ZERO)
            .expect("connected");
        let there = listener.accept(Duration::from_secs(5)).expect("accepted");
        let mut there = there.expect("a connection");
        let [caller_name, called_name] = [caller, called].map(|one| one.name().expect("a name"));
        let [caller, called] = [caller, called].map(|one| one.identity().expect("an identity"));
        thread::scope(|scope| {
            let answer = scope.spawn(move || {
                let tls = ServerConnection::new(called.server).expect("a configuration");
                let mut tls = rustls::Connection::Server(tls);
                handshake(&mut tls, there.as_mut())?;
                assert_eq!(there.identity(), caller_name);
                tls.writer().write_all(&[TRUSTED]).expect("written");
                send(&mut tls, there.as_mut())
            });
            let name = ServerName::try_from(ANY_NODE).expect("a name");
            let tls = ClientConnection::new(caller.client, name).expect("a configuration");
            let mut tls = rustls::Connection::Client(tls);
            let begun = handshake(&mut tls, here.as_mut());
            let heard = begun.and_then(|()| wait_until_trusted(&mut tls, here.as_mut()));
            assert!(heard.is_err() || here.identity() == called_name);
            let answered = answer.join().expect("an end");
            [heard, answered].map(|one| one.map_err(|failure| failure.code))
        })
    }

    #[test]
    fn members_trust_each_other_and_nobody_else() {
        let directories = [0; 3].map(|_| tempfile::tempdir().expect("a directory"));
        let [one, two, other] = directories
            .each_ref()
            .map(|directory| Trust::new(directory.path()));
        Authority::begin(&one, "one").expect("begun");
        let invitation = Invitation::new(&one, Duration::from_secs(60)).expect("made");
        join::join(&two, &invitation, "two", |wanted| one.admit(wanted, None)).expect("joined");
        Authority::begin(&other, "one").expect("begun");
        assert_eq!(meet(&one, &two), [Ok(()), Ok(())]);
        assert_eq!(meet(&two, &one), [Ok(()), Ok(())]);
        let unknown = Err(FailureCode::CertificateUnknown);
        assert_eq!(meet(&other, &one), [unknown, unknown]);
        let authority = Authority::open(&one).expect("there");
        authority.revoke("two").expect("revoked");
        let revoked = Err(FailureCode::CertificateRevoked);
        assert_eq!(meet(&two, &one), [revoked, revoked]);
        assert_eq!(meet(&one, &two), [revoked, revoked]);
    }

    #[test]
    fn a_handshake_waits_for_the_peer_timeout_and_says_what_the_peer_did() {
        let directory = tempfile::tempdir().expect("a directory");
        let trust = Arc::new(Trust::new(directory.path()));
        Authority::begin(&trust, "one").expect("begun");
        let port = TcpPort::listen(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = PeerAddress::parse("127.0.0.1", port.port()).expect("an address");
        let minute = Duration::from_secs(60);
        let accept = || port.accept(minute).expect("accepted").expect("a caller");
        let hasty = TlsTransport {
            trust,
            timeout: Duration::from_millis(10),
        };

        let _silent = TcpTransport.connect(&address, minute).expect("connected");
        let failure = hasty.accept(&mut accept()).expect_err("silence");
        assert!(failure.message.contains("fell silent"), "{failure}");
        let failure = Failure::from(hasty.connect(&address, minute).expect_err("silence"));
        assert!(failure.message.contains("fell silent"), "{failure}");
        drop(accept());

        let patient = hasty.with_peer_timeout(minute);
        let (failure, _called) = thread::scope(|scope| {
            let caller = scope.spawn(|| patient.connect(&address, minute));
            let called = accept();
            patient.set_timeouts(called.as_ref()).expect("set");
            let set = nix::sys::socket::getsockopt(&called.socket(), sockopt::ReceiveTimeout);
            assert_eq!(set.expect("a timeout").tv_sec(), 60);
            assert_eq!(peek(called.socket()).expect("a hello"), HANDSHAKE);
            called.shutdown();
            let failure = caller.join().expect("an end").expect_err("closed");
            (Failure::from(failure), called)
        });
        assert_eq!(failure.code, FailureCode::LinkLost);
        assert!(
            failure.message.contains("closed the connection"),
            "{failure}"
        );
    }

    #[test]
    fn a_busy_peer_is_not_taken_for_one_without_tls() {
        let directory = tempfile::tempdir().expect("a directory");
        let trust = Arc::new(Trust::new(directory.path()));
        Authority::begin(&trust, "one").expect("begun");
        let transport = TlsTransport::new(trust);
        let port = TcpPort::listen(([127, 0, 0, 1], 0).into()).expect("a port");
        let address = PeerAddress::parse("127.0.0.1", port.port()).expect("an address");
        let minute = Duration::from_secs(60);
        for (sent, expected) in [
            (
                FailureCode::Busy,
                (FailureCode::Busy, Some(Side::Destination)),
            ),
            (
                FailureCode::ProtocolError,
                (FailureCode::NotEncrypted, None),
            ),
        ] {
            let failure = thread::scope(|scope| {
                let caller = scope.spawn(|| transport.connect(&address, minute));
                let mut called = port.accept(minute).expect("accepted").expect("a caller");
                write_body(called.as_mut(), &Abort(Failure::new(sent, "no"))).expect("written");
                called.shutdown();
                drop(called);
                Failure::from(caller.join().expect("an end").expect_err("refused"))
            });
            assert_eq!((failure.code, failure.side), expected, "{failure}");
        }
    }

    /// Returns an identity for a node that connects to itself.
    fn identity() -> Identity {
        identity_with(true)
    }

    fn identity_with(fast_aes: bool) -> Identity {
        let directory = tempfile::tempdir().expect("a directory");
        let trust = Trust::new(directory.path());
        Authority::begin(&trust, "one").expect("begun");
        trust.load(fast_aes).expect("an identity")
    }

    /// Delivers the pending output of `from` to `to`.
    fn pass(from: &mut rustls::Connection, to: &mut rustls::Connection) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).expect("written");
        }
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            to.read_tls(&mut rest).expect("read");
            to.process_new_packets().map_err(failure)?;
        }
        Ok(())
    }

    fn shake(caller: &mut rustls::Connection, called: &mut rustls::Connection) {
        while caller.is_handshaking() || called.is_handshaking() {
            pass(caller, called).expect("accepted");
            pass(called, caller).expect("accepted");
        }
    }

    /// A clock that is off by this many days.
    #[derive(Debug)]
    struct Clock(i64);

    impl TimeProvider for Clock {
        fn current_time(&self) -> Option<UnixTime> {
            let seconds = UnixTime::now()
                .as_secs()
                .checked_add_signed(self.0 * 86_400)?;
            Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
        }
    }

    #[test]
    fn a_certificate_that_is_out_of_date_names_the_clock() {
        for (days, limit) in [(-2, "is valid from 2"), (3660, "is valid until 2")] {
            let mut identity = identity();
            Arc::make_mut(&mut identity.client).time_provider = Arc::new(Clock(days));
            let (mut caller, _) = client(&identity).expect("a client");
            let (mut called, _) = server(&identity, &[ktls_keys::ALPN]).expect("a server");
            pass(&mut caller, &mut called).expect("a hello");
            let here = pass(&mut called, &mut caller).expect_err("out of date");
            assert!(here.message.contains(limit), "{here}");
            assert!(here.message.contains("this host's clock says 2"), "{here}");
            let there = pass(&mut caller, &mut called).expect_err("an alert");
            assert!(there.message.contains("the peer's clock"), "{there}");
            assert_eq!(
                [here.code, there.code],
                [FailureCode::CertificateUnknown; 2]
            );
        }
    }

    #[test]
    fn chacha20_is_chosen_unless_both_hosts_have_aes_instructions() {
        use rustls::CipherSuite::TLS13_AES_256_GCM_SHA384 as AES;
        use rustls::CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 as CHACHA20;
        let directory = tempfile::tempdir().expect("a directory");
        let trust = Trust::new(directory.path());
        Authority::begin(&trust, "one").expect("begun");
        for (fast_aes, expected) in [
            ([true, true], AES),
            ([true, false], CHACHA20),
            ([false, true], CHACHA20),
            ([false, false], CHACHA20),
        ] {
            let [here, there] = fast_aes.map(|fast| trust.load(fast).expect("an identity"));
            let (mut caller, _) = client(&here).expect("a client");
            let (mut called, _) = server(&there, &[ktls_keys::ALPN]).expect("a server");
            shake(&mut caller, &mut called);
            let suite = caller.negotiated_cipher_suite().map(|suite| suite.suite());
            assert_eq!(suite, Some(expected), "{fast_aes:?}");
        }
    }

    #[test]
    fn renewed_keys_are_those_of_tls() {
        for fast_aes in [true, false] {
            renews_keys(&identity_with(fast_aes));
        }
    }

    fn renews_keys(identity: &Identity) {
        let (mut caller, log) = client(identity).expect("a client");
        let (mut called, _) = server(identity, &[ktls_keys::ALPN]).expect("a server");
        shake(&mut caller, &mut called);
        let keys = log.keys(&caller).expect("secrets").expect("agreed");
        let mut own = None;
        for _ in 0..3 {
            own = Some(keys.next_for_sending().expect("a key"));
            caller.refresh_traffic_keys().expect("an update");
            pass(&mut caller, &mut called).expect("accepted");
        }
        let theirs = called.dangerous_extract_secrets().expect("secrets").rx;
        let theirs = Cipher::of_handshake(theirs).expect("a known cipher");
        assert_eq!(format!("{own:?}"), format!("{:?}", Some(theirs)));
    }

    #[test]
    fn keys_are_not_renewed_with_a_peer_that_does_not_offer_it() {
        let identity = identity();
        let (mut caller, log) = client(&identity).expect("a client");
        let old = ServerConnection::new(identity.server.clone()).expect("a server");
        shake(&mut caller, &mut old.into());
        assert!(log.keys(&caller).expect("no error").is_none());
        let (mut called, log) = server(&identity, &[ktls_keys::ALPN]).expect("a server");
        let name = ServerName::try_from(ANY_NODE).expect("a name");
        let old = ClientConnection::new(identity.client, name).expect("a client");
        shake(&mut old.into(), &mut called);
        assert!(log.keys(&called).expect("no error").is_none());
    }
}
