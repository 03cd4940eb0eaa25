// SPDX-License-Identifier: GPL-2.0
//! Sends a client the progress of its request, and cancels that when the client is gone.

use crate::migrate::phases::Observer;
use pmig_net::cancel::Cancel;
use pmig_net::transport::tcp::wait_readable;
use pmig_net::transport::unix::UnixConnection;
use pmig_net::transport::Connection;
use pmig_proto::write_body;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Progress;
use pmig_sys::sync::lock;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// How often a running migration checks that its client is still connected.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// How long a report of progress waits for a client that does not read.
const PROGRESS_LIMIT: Duration = Duration::from_secs(5);

/// `pmigctl`, or the agent that has forwarded its request.
pub(crate) trait Requester {
    /// Returns another handle to its connection.
    fn connection(&self) -> io::Result<Box<dyn Connection>>;
}

impl Requester for UnixStream {
    fn connection(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(UnixConnection {
            stream: self.try_clone()?,
            peer: String::new(),
        }))
    }
}

impl Requester for Box<dyn Connection> {
    fn connection(&self) -> io::Result<Box<dyn Connection>> {
        self.try_clone()
    }
}

/// Runs `work` while another thread watches the client and the timeout.
pub(crate) fn watched<T>(
    stream: &dyn Requester,
    timeout_ms: Option<u64>,
    work: impl FnOnce(&Cancel, Observer<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let lost = pmig_proto::system_error("the request");
    let mut watched = stream.connection().map_err(&lost)?;
    let writer = stream.connection().map_err(&lost)?;
    writer
        .set_write_timeout(Some(PROGRESS_LIMIT))
        .map_err(&lost)?;
    let writer = Mutex::new(Some(writer));
    let cancel = Cancel::new();
    let is_over = AtomicBool::new(false);
    let limit = timeout_ms.map(Duration::from_millis);
    thread::scope(|scope| {
        scope.spawn(|| watch(watched.as_mut(), &cancel, limit, &is_over));
        let observer = |progress: Progress| {
            let mut writer = lock(&writer);
            // A client that does not read has exited or is stopped; the watcher detects the former. Frozen processes
            // must not wait for the latter, so it gets no more progress, only the result.
            let heard = writer.as_mut().map(|to| write_body(to, &progress));
            if heard.is_some_and(|result| result.is_err()) {
                *writer = None;
            }
        };
        let result = work(&cancel, &observer);
        is_over.store(true, Ordering::Release);
        result
    })
}

/// Cancels the migration when the client closes its sending side, or the timeout expires.
fn watch(
    stream: &mut dyn Connection,
    cancel: &Cancel,
    limit: Option<Duration>,
    is_over: &AtomicBool,
) {
    let begin = Instant::now();
    while !is_over.load(Ordering::Acquire) {
        if limit.is_some_and(|limit| begin.elapsed() >= limit) {
            cancel.trip(Failure::new(
                FailureCode::Timeout,
                "the migration timed out",
            ));
            return;
        }
        match wait_readable(stream.socket(), WATCH_INTERVAL) {
            Ok(false) => continue,
            Ok(true) if stream.read(&mut [0]).is_ok_and(|length| length > 0) => continue,
            _ => {}
        }
        cancel.trip(Failure::new(
            FailureCode::Cancelled,
            "the client that requested it was interrupted",
        ));
        return;
    }
}
