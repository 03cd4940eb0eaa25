// SPDX-License-Identifier: GPL-2.0
//! Ctrl-C during a request that may be past its commit point. Instead of exiting, pmigctl half-closes its connection: the agent
//! then cancels if it still can, and answers with the outcome either way.

use pmig_agent::client::Client;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::procfs::status::Status;
use pmig_sys::sync::lock;
use signal_hook::consts::SIGINT;
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use std::io;
use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::thread;

/// The connections of the open requests; `None` after Ctrl-C.
static REQUESTS: Mutex<Option<Vec<Weak<UnixStream>>>> = Mutex::new(Some(Vec::new()));

/// Has the first `SIGINT` cancel the requests. The second ends this process.
pub(super) fn catch() -> io::Result<()> {
    let ignored = Status::read("self")?.capabilities("SigIgn:");
    // As it is in the background jobs of a script.
    if ignored.ok_or(io::ErrorKind::InvalidData)? & (1 << (SIGINT - 1)) != 0 {
        return Ok(());
    }
    let mut signals = Signals::new([SIGINT])?;
    let listen = move || {
        for _ in signals.forever() {
            let Some(requests) = lock(&REQUESTS).take() else {
                return emulate_default_handler(SIGINT);
            };
            for stream in requests.iter().filter_map(Weak::upgrade) {
                // It fails only if the agent has hung up, which the request reports.
                drop(stream.shutdown(Shutdown::Write));
            }
            let text = "cancelling; press Ctrl-C again to leave without the outcome";
            drop(writeln!(io::stderr(), "pmigctl: {text}"));
        }
        Ok(())
    };
    thread::Builder::new().spawn(listen).map(drop)
}

fn cancelled() -> Failure {
    Failure::new(FailureCode::Cancelled, "cancelled by Ctrl-C")
}

/// Fails after Ctrl-C.
pub(super) fn check() -> Result<(), Failure> {
    lock(&REQUESTS).as_ref().map(drop).ok_or_else(cancelled)
}

/// Lets Ctrl-C cancel the request of `client`, until the result is dropped.
pub(super) fn guard(client: &Client) -> Result<Arc<UnixStream>, Failure> {
    let stream = Arc::new(client.connection()?);
    let mut requests = lock(&REQUESTS);
    let requests = requests.as_mut().ok_or_else(cancelled)?;
    requests.push(Arc::downgrade(&stream));
    Ok(stream)
}

/// Dies of a `SIGINT` that was caught, so that the shell skips what follows, such as a reboot.
pub(super) fn pass_on() -> io::Result<()> {
    check().or_else(|_| emulate_default_handler(SIGINT))
}
