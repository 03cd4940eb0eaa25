// SPDX-License-Identifier: GPL-2.0
//! Notices that a request of pmig's has made systemd start Docker.

use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::service::is_managed;
use nix::unistd::geteuid;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// In the order in which they stop.
const UNITS: [&str; 2] = ["docker.service", "containerd.service"];

/// Returns the file with the `InvocationID` of `unit`, if pmig has started that.
fn marker(unit: &str) -> PathBuf {
    view::on_host(&Path::new("/run").join(format!("pmig-started-{unit}")))
}

fn property(unit: &str, name: &str) -> io::Result<String> {
    Ok(word(&properties(Some(unit), name)?, name).to_owned())
}

/// Makes a `request` while dockerd does not run, and records the units that it starts.
pub(super) fn record<T>(request: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let mut stopped = Vec::new();
    for unit in UNITS
        .into_iter()
        .filter(|_| geteuid().is_root() && is_managed())
    {
        stopped.extend((property(unit, "ActiveState")? == "inactive").then_some(unit));
    }
    let response = request();
    for unit in stopped {
        if property(unit, "ActiveState")? != "inactive" {
            fs::write(marker(unit), property(unit, "InvocationID")?)?;
        }
    }
    response
}

/// Stops those units, unless someone has restarted them since. The socket starts them again on demand.
pub(super) fn stop() -> io::Result<()> {
    for unit in UNITS {
        match fs::read_to_string(marker(unit)).unless_gone()? {
            Some(started) if started == property(unit, "InvocationID")? => {
                Manager::System.stop(unit)?
            }
            // dockerd needs containerd.
            _ => break,
        }
        fs::remove_file(marker(unit))?;
    }
    Ok(())
}
