// SPDX-License-Identifier: GPL-2.0
//! TLS 1.3 between members of a cluster. The handshake is made here. Then the kernel encrypts (kTLS), so that the module sends and receives
//! pages by the same socket as without.

use super::keys;
use super::keys::Cipher;
use super::keys::SecretLog;
use super::keys::TrafficKeys;
use super::rekeying::Rekeying;
use super::tcp::TcpTransport;
use super::Caller;
use super::ConnectError;
use super::Connection;
use super::PeerAddress;
use super::Transport;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::trust::name_of;
use crate::trust::Identity;
use crate::trust::JoinReply;
use crate::trust::JoinRequest;
use crate::trust::Trust;
use crate::trust::ANY_NODE;
use nix::errno::Errno;
use nix::sys::socket::recv;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt;
use nix::sys::socket::MsgFlags;
use rustls::pki_types::ServerName;
use rustls::pki_types::UnixTime;
use rustls::AlertDescription;
use rustls::CertificateError;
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
use time::OffsetDateTime;

/// How long a peer may take to answer in a handshake.
const PATIENCE: Duration = Duration::from_secs(10);
/// Bytes before the content of a TLS record; the last two are its length.
const HEADER: usize = 5;
/// Type of a record of a handshake: what each connection of TLS begins with.
const HANDSHAKE: u8 = 22;
/// The types that there are.
const RECORDS: RangeInclusive<u8> = 20..=24;
/// What the called side says when it trusts the caller: a caller hears only then whether it does.
const TRUSTED: u8 = 1;

/// Connects members of a cluster.
#[derive(Clone, Debug)]
pub struct TlsTransport {
    trust: Arc<Trust>,
}

impl TlsTransport {
    /// For the node with this `trust`.
    pub fn new(trust: Arc<Trust>) -> Self {
        Self { trust }
    }

    /// The handshake of the called side, which agrees to these application `protocols`.
    fn answer(
        &self,
        connection: &mut dyn Connection,
        protocols: &[&[u8]],
    ) -> Result<(Caller, Option<TrafficKeys>), Failure> {
        connection.set_read_timeout(Some(PATIENCE)).map_err(odd)?;
        connection.set_write_timeout(Some(PATIENCE)).map_err(odd)?;
        let mut first = [0];
        let descriptor = connection.socket().as_raw_fd();
        recv(descriptor, &mut first, MsgFlags::MSG_PEEK).map_err(odd)?;
        if first != [HANDSHAKE] {
            return Ok((Caller::Stranger, None));
        }
        let identity = self.trust.identity()?;
        let (mut tls, log) = server(&identity, protocols)?;
        shake_hands(&mut tls, connection)?;
        let shown = shown(&tls).unwrap_or_default().to_vec();
        tls.writer().write_all(&[TRUSTED]).map_err(odd)?;
        send(&mut tls, connection)?;
        let keys = hand_over(tls, &log, connection.socket())?;
        Ok((Caller::Member(shown), keys))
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
            let (mut tls, log) = client(&identity)?;
            shake_hands(&mut tls, connection.as_mut())?;
            hear(&mut tls, connection.as_mut())?;
            hand_over(tls, &log, connection.socket())
        };
        Ok(match begin().map_err(refused)? {
            Some(keys) => Box::new(Rekeying::new(connection, keys)),
            None => connection,
        })
    }

    fn receive(&self, connection: &mut dyn Connection) -> Result<Caller, Failure> {
        Ok(self.answer(connection, &[])?.0)
    }

    fn accept(&self, connection: &mut Box<dyn Connection>) -> Result<Caller, Failure> {
        let (caller, keys) = self.answer(connection.as_mut(), &[keys::ALPN])?;
        if let Some(keys) = keys {
            *connection = Box::new(Rekeying::new(connection.try_clone().map_err(odd)?, keys));
        }
        Ok(caller)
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
            tracing::warn!(%error, "a peer has told nonsense about who is trusted");
        }
    }
}

/// The calling side of a handshake that offers key updates, and where it leaves its secrets.
fn client(identity: &Identity) -> Result<(rustls::Connection, Arc<SecretLog>), Failure> {
    let log = Arc::new(SecretLog::default());
    let mut config = ClientConfig::clone(&identity.client);
    config.alpn_protocols = vec![keys::ALPN.to_vec()];
    config.key_log = log.clone();
    let name = ServerName::try_from(ANY_NODE).map_err(odd)?;
    let tls = ClientConnection::new(Arc::new(config), name).map_err(odd)?;
    Ok((tls.into(), log))
}

/// The same for the called side.
fn server(
    identity: &Identity,
    protocols: &[&[u8]],
) -> Result<(rustls::Connection, Arc<SecretLog>), Failure> {
    let log = Arc::new(SecretLog::default());
    let mut config = ServerConfig::clone(&identity.server);
    config.alpn_protocols = protocols.iter().map(|one| one.to_vec()).collect();
    config.key_log = log.clone();
    let tls = ServerConnection::new(Arc::new(config)).map_err(odd)?;
    Ok((tls.into(), log))
}

/// The certificate that the peer has shown.
fn shown(tls: &rustls::Connection) -> Option<&[u8]> {
    Some(tls.peer_certificates()?.first()?)
}

fn odd<E: ToString>(error: E) -> Failure {
    Failure::new(FailureCode::LinkLost, error.to_string())
}

/// A time of a certificate or a clock, for people.
fn date(time: UnixTime) -> String {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    match OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(time) => format!(
            "{} {:02}:{:02} UTC",
            time.date(),
            time.hour(),
            time.minute()
        ),
        Err(_) => format!("{seconds} s after 1970"),
    }
}

/// The peer's certificate is valid `until` or `from` a `limit` that this host's clock, at `now`, is beyond.
fn out_of_date(word: &str, limit: UnixTime, now: UnixTime) -> Failure {
    let text = format!(
        "the peer's certificate is valid {word} {}, and this host's clock says {}: check the clocks of both hosts",
        date(limit),
        date(now)
    );
    Failure::new(FailureCode::CertificateUnknown, text)
}

/// What an error of the handshake means for people.
fn failure(error: rustls::Error) -> Failure {
    use AlertDescription as Alert;
    use CertificateError as Certificate;
    let (code, text) = match &error {
        rustls::Error::InvalidCertificate(Certificate::Revoked) => (
            FailureCode::CertificateRevoked,
            "the peer's certificate is revoked",
        ),
        rustls::Error::AlertReceived(Alert::CertificateRevoked) => (
            FailureCode::CertificateRevoked,
            "the peer says that this host's certificate is revoked",
        ),
        rustls::Error::NoCertificatesPresented => (
            FailureCode::CertificateMissing,
            "the peer has shown no certificate",
        ),
        rustls::Error::AlertReceived(Alert::CertificateRequired) => (
            FailureCode::CertificateMissing,
            "the peer wants a certificate",
        ),
        rustls::Error::InvalidCertificate(Certificate::ExpiredContext { time, not_after }) => {
            return out_of_date("until", *not_after, *time)
        }
        rustls::Error::InvalidCertificate(Certificate::NotValidYetContext { time, not_before }) => {
            return out_of_date("from", *not_before, *time)
        }
        rustls::Error::AlertReceived(Alert::CertificateExpired) => (
            FailureCode::CertificateUnknown,
            "by the peer's clock this host's certificate has expired or is not valid yet: check the clocks of both hosts",
        ),
        rustls::Error::InvalidCertificate(_) => (
            FailureCode::CertificateUnknown,
            "the peer belongs to another cluster",
        ),
        rustls::Error::AlertReceived(
            Alert::UnknownCA | Alert::BadCertificate | Alert::DecryptError,
        ) => (
            FailureCode::CertificateUnknown,
            "the peer says that this host belongs to another cluster",
        ),
        rustls::Error::DecryptError | rustls::Error::AlertReceived(Alert::BadRecordMac) => (
            FailureCode::Tampered,
            "the handshake was changed on its way, or is that of an earlier connection",
        ),
        _ => return Failure::new(FailureCode::ProtocolError, format!("TLS: {error}")),
    };
    Failure::new(code, text)
}

/// Gives one record after the other, and nothing behind the one that is asked for: what follows the handshake is for the kernel.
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
                return Err(ErrorKind::InvalidData.into());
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
        tls.write_tls(&mut &mut *to).map_err(odd)?;
    }
    Ok(())
}

/// Takes in one record.
fn take(tls: &mut rustls::Connection, records: &mut Records<'_>) -> Result<(), Failure> {
    loop {
        let count = tls.read_tls(records).map_err(|error| match error.kind() {
            ErrorKind::InvalidData => {
                let text = "the peer's agent does not encrypt: it was started with --insecure";
                Failure::new(FailureCode::NotEncrypted, text)
            }
            _ => odd(error),
        })?;
        if count == 0 {
            return Err(odd(io::Error::from(ErrorKind::UnexpectedEof)));
        }
        if let Err(error) = tls.process_new_packets() {
            // The peer hears why.
            let _ = send(tls, records.connection);
            return Err(failure(error));
        }
        if records.rest.is_empty() {
            return Ok(());
        }
    }
}

fn shake_hands(tls: &mut rustls::Connection, with: &mut dyn Connection) -> Result<(), Failure> {
    with.set_read_timeout(Some(PATIENCE)).map_err(odd)?;
    with.set_write_timeout(Some(PATIENCE)).map_err(odd)?;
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

/// Waits until the peer says that it trusts this host.
fn hear(tls: &mut rustls::Connection, from: &mut dyn Connection) -> Result<(), Failure> {
    let mut records = Records {
        connection: from,
        rest: Vec::new(),
    };
    let mut word = [0];
    loop {
        match tls.reader().read(&mut word) {
            Ok(1) if word == [TRUSTED] => return Ok(()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => take(tls, &mut records)?,
            Err(error) => return Err(odd(error)),
            Ok(_) => {
                return Err(odd(
                    "the peer has said something else than that it trusts this host",
                ))
            }
        }
    }
}

/// Lets the kernel encrypt and decrypt from here on. Returns the keys if they are to be renewed.
fn hand_over(
    tls: rustls::Connection,
    log: &SecretLog,
    socket: BorrowedFd<'_>,
) -> Result<Option<TrafficKeys>, Failure> {
    let keys = log.keys(&tls).map_err(odd)?;
    let secrets = match tls {
        rustls::Connection::Client(tls) => tls.dangerous_extract_secrets(),
        rustls::Connection::Server(tls) => tls.dangerous_extract_secrets(),
    };
    let secrets = secrets.map_err(odd)?;
    let failed = |error: Errno| {
        let text = match error {
            Errno::ENOENT => "the kernel's module tls cannot be loaded".to_owned(),
            error => format!("the kernel cannot encrypt: {error}"),
        };
        Failure::new(FailureCode::SystemError, text)
    };
    setsockopt(&socket, sockopt::TcpUlp::default(), b"tls").map_err(failed)?;
    let parameters = |secrets| Cipher::of_handshake(secrets).map_err(odd);
    setsockopt(&socket, sockopt::TcpTlsTx, &parameters(secrets.tx)?).map_err(failed)?;
    setsockopt(&socket, sockopt::TcpTlsRx, &parameters(secrets.rx)?).map_err(failed)?;
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::Listener;
    use crate::transport::Network;
    use crate::trust;
    use crate::trust::Authority;
    use crate::trust::Invitation;
    use rustls::time_provider::TimeProvider;
    use std::thread;

    /// Lets two shake hands; gives what the caller and the called say.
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
                shake_hands(&mut tls, there.as_mut())?;
                assert_eq!(there.identity(), caller_name);
                tls.writer().write_all(&[TRUSTED]).expect("written");
                send(&mut tls, there.as_mut())
            });
            let name = ServerName::try_from(ANY_NODE).expect("a name");
            let tls = ClientConnection::new(caller.client, name).expect("a configuration");
            let mut tls = rustls::Connection::Client(tls);
            let begun = shake_hands(&mut tls, here.as_mut());
            let heard = begun.and_then(|()| hear(&mut tls, here.as_mut()));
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
        trust::join(&two, &invitation, "two", |wanted| one.admit(wanted, None)).expect("joined");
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

    /// A node that calls itself.
    fn identity() -> Identity {
        let directory = tempfile::tempdir().expect("a directory");
        let trust = Trust::new(directory.path());
        Authority::begin(&trust, "one").expect("begun");
        trust.identity().expect("an identity")
    }

    /// Passes on what `from` has to say.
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

    /// A clock that is wrong by so many days.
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
            let (mut called, _) = server(&identity, &[keys::ALPN]).expect("a server");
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
    fn renewed_keys_are_those_of_tls() {
        let identity = identity();
        let (mut caller, log) = client(&identity).expect("a client");
        let (mut called, _) = server(&identity, &[keys::ALPN]).expect("a server");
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
        let (mut called, log) = server(&identity, &[keys::ALPN]).expect("a server");
        let name = ServerName::try_from(ANY_NODE).expect("a name");
        let old = ClientConnection::new(identity.client, name).expect("a client");
        shake(&mut old.into(), &mut called);
        assert!(log.keys(&called).expect("no error").is_none());
    }
}
