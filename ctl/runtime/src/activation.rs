// SPDX-License-Identifier: GPL-2.0
//! Notices that a request of pmig's has made systemd start an engine's daemon.

use crate::systemd::manager::Manager;
use nix::unistd::geteuid;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// systemd has a symlink `invocation:UNIT` here for each active unit, whose target is its `INVOCATION_ID`.
pub(crate) const INVOCATIONS: &str = "/run/systemd/units";

/// Returns the file with the invocation ID of `unit`, if pmig has started that.
fn marker(unit: &str) -> PathBuf {
    view::on_host(&Path::new("/run").join(format!("pmig-started-{unit}")))
}

fn invocation(unit: &str) -> io::Result<Option<String>> {
    let link = view::on_host(Path::new(INVOCATIONS)).join(format!("invocation:{unit}"));
    Ok(fs::read_link(link)
        .unless_gone()?
        .map(|id| id.to_string_lossy().into_owned()))
}

/// Makes a `request`, and records which of `units` it starts.
pub(crate) fn record<T>(units: &[&str], request: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let mut stopped = Vec::new();
    for unit in units.iter().filter(|_| geteuid().is_root()) {
        stopped.extend(invocation(unit)?.is_none().then_some(unit));
    }
    let response = request();
    for unit in stopped {
        if let Some(id) = invocation(unit)? {
            fs::write(marker(unit), id)?;
        }
    }
    response
}

/// Returns whether pmig has started `unit`, and nobody has stopped or restarted it since.
pub(crate) fn has_started(unit: &str) -> io::Result<bool> {
    let started = fs::read_to_string(marker(unit)).unless_gone()?;
    Ok(started.is_some() && started == invocation(unit)?)
}

/// Stops such a unit. Its socket starts it again on demand.
pub(crate) fn stop(unit: &str) -> io::Result<()> {
    Manager::System.stop(unit)?;
    fs::remove_file(marker(unit))
}
