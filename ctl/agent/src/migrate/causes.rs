// SPDX-License-Identifier: GPL-2.0
//! Finds the cause to report for an error on the path of the pages.

use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_sys::deadline::Deadline;
use std::io;
use std::path::Path;
use std::time::Duration;

/// How long to wait for the root cause of an error.
const REASON_LIMIT: Duration = Duration::from_millis(300);

/// Returns the cancellation reason if one arrives shortly, otherwise `failure`. An error on a page connection is often
/// only a consequence of a peer's abort or a cancellation, whose reason comes over the control link at about the same
/// time.
pub(crate) fn reason_or(cancel: &Cancel, failure: Failure) -> Failure {
    Deadline::after(REASON_LIMIT).wait_until(Duration::from_millis(5), || cancel.check().is_err());
    cancel.check().err().unwrap_or(failure)
}

/// Maps an I/O error on the page store to a failure.
pub(crate) fn no_store(store: &Path) -> impl Fn(io::Error) -> Failure + '_ {
    move |error| {
        let text = format!("the store {}: {error}", store.display());
        Failure::new(FailureCode::StoreUnavailable, text)
    }
}
