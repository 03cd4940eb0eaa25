// SPDX-License-Identifier: GPL-2.0
//! Pauses `WatchdogSec=` while a service is frozen, or is only a placeholder, and so sends no keep-alives.
//!
//! systemd is asked for the timeout, since a daemon may change it, and may overwrite its environment. A file keeps it for the next agent.

use crate::systemd::drop_in::DropIn;
use crate::systemd::drop_in::WATCHDOG;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::service::main_process;
use crate::systemd::service::notify;
use pmig_host::process;
use pmig_proto::Target;
use std::io;

/// Returns the timeout of the running service `name` in microseconds, if it is watched.
pub(super) fn timeout_us(name: &str) -> io::Result<Option<u64>> {
    let timeout = Manager::of(name).value(name, "Service", "WatchdogUSec")?;
    Ok(Some(timeout).filter(|timeout| ![0, u64::MAX].contains(timeout)))
}

/// Stops the watchdog, if there is one. [`resume`] starts it with its present timeout, or with `later_us`.
pub(super) fn pause(name: &str, later_us: Option<u64>) -> io::Result<()> {
    let Some(timeout) = later_us.or(timeout_us(name)?) else {
        return Ok(());
    };
    DropIn::named(name, WATCHDOG).store(&timeout.to_string())?;
    set(name, "0")
}

/// Undoes [`pause`], where it is too late to fail.
pub(super) fn resume(name: &str) {
    let file = DropIn::named(name, WATCHDOG);
    let resume = |timeout: String| set(name, &timeout).and_then(|()| file.unlink());
    if let Err(error) = file
        .text()
        .and_then(|timeout| timeout.map_or(Ok(()), resume))
    {
        tracing::error!(%error, service = name, "its watchdog is off until it is restarted");
    }
}

/// A service that does not run is left alone: each start resets the timeout.
fn set(name: &str, timeout_us: &str) -> io::Result<()> {
    let unit = properties(Some(name), "ActiveState")?;
    if !matches!(word(&unit, "ActiveState"), "active" | "reloading") {
        return Ok(());
    }
    let sender = match main_process(name)? {
        0 => process::selected(&Target::Unit(name.to_owned()))?.pop(),
        main => Some(main),
    };
    sender.map_or(Ok(()), |pid| {
        notify(name, pid, &format!("WATCHDOG_USEC={timeout_us}"))
    })
}
