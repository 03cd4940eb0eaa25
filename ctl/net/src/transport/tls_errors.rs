// SPDX-License-Identifier: GPL-2.0
//! Maps the errors of a TLS handshake to failures that say what to do.

use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::FrameError;
use pmig_proto::Welcome;
use rustls::pki_types::UnixTime;
use rustls::AlertDescription;
use rustls::CertificateError;
use std::io;
use std::io::ErrorKind;
use time::OffsetDateTime;

pub(super) fn link_lost<E: ToString>(error: E) -> Failure {
    Failure::new(FailureCode::LinkLost, error.to_string())
}

/// Maps an error of the socket to a failure that says what the peer did.
pub(super) fn socket_failure(error: io::Error) -> Failure {
    match error.kind() {
        ErrorKind::UnexpectedEof => {
            link_lost("the peer closed the connection during the handshake: see its log")
        }
        ErrorKind::WouldBlock => link_lost("the peer fell silent during the handshake"),
        _ => link_lost(error),
    }
}

/// Returns the failure for a `reply` in place of a TLS record. It is not authenticated, so its text is not shown.
pub(super) fn unencrypted(reply: Result<Welcome, FrameError>) -> Failure {
    match reply {
        Err(FrameError::Aborted(failure)) if failure.code == FailureCode::Busy => Failure::new(
            FailureCode::Busy,
            "the peer's agent is at its limit of connections",
        ),
        _ => {
            let text = "the peer's agent does not encrypt: it was started with --insecure";
            Failure::new(FailureCode::NotEncrypted, text)
        }
    }
}

/// Formats a time for error messages.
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

/// Returns the failure for a peer's certificate that is valid only `until` or `from` a `limit`, which excludes `now`.
fn out_of_date(word: &str, limit: UnixTime, now: UnixTime) -> Failure {
    let text = format!(
        "the peer's certificate is valid {word} {}, and this host's clock says {}: check the clocks of both hosts",
        date(limit),
        date(now)
    );
    Failure::new(FailureCode::CertificateUnknown, text)
}

/// Maps a handshake error to a failure with a readable message.
pub(super) fn failure(error: rustls::Error) -> Failure {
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
            "the peer presented no certificate",
        ),
        rustls::Error::AlertReceived(Alert::CertificateRequired) => (
            FailureCode::CertificateMissing,
            "the peer requires a certificate",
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
            "the handshake was modified in transit or replayed",
        ),
        _ => return Failure::new(FailureCode::ProtocolError, format!("TLS: {error}")),
    };
    Failure::new(code, text)
}
