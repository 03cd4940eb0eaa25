// SPDX-License-Identifier: GPL-2.0

//! While the other host can still take the saved work, its restore is on trial: all of it runs, or none.

use crate::reboot::outcome::Outcome;
use pmig_sys::stored;
use pmig_twin::inside;
use std::fs;
use std::io;
use std::path::Path;

/// Exists during the server's trial. The spare keeps the record of a twin's.
const FILE: &str = "/run/pmig/trial";

/// Begins or ends the server's trial.
pub(super) fn set(is_on: bool) -> io::Result<()> {
    match is_on {
        true => fs::write(FILE, ""),
        false => stored::remove(FILE.as_ref()).map(drop),
    }
}

/// Returns whether this host is on trial, so that none of the work has run here.
pub(super) fn is_on() -> io::Result<bool> {
    Ok(inside::is_on_trial()? || Path::new(FILE).try_exists()?)
}

/// Returns whether a restore with this `outcome` so far must leave the work to the other host.
pub(super) fn has_failed(outcome: &Outcome) -> io::Result<bool> {
    Ok(!outcome.is_whole() && is_on()?)
}
