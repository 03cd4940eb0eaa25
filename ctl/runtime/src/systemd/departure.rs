// SPDX-License-Identifier: GPL-2.0
//! A service whose processes leave this host. It keeps its own settings until the commit.

use crate::systemd::drop_in::DropIn;
use crate::systemd::drop_in::ARRIVED;
use crate::systemd::hooks::INERT;
use crate::systemd::manager::is_inactive;
use crate::systemd::manager::properties;
use crate::systemd::manager::with_one_connection;
use crate::systemd::manager::word;
use crate::systemd::manager::Lease;
use crate::systemd::manager::Manager;
use crate::systemd::pid_namespace;
use crate::systemd::runtime_directory;
use crate::systemd::service::transition;
use crate::systemd::service::LAUNCHER;
use crate::systemd::volatile;
use crate::systemd::watchdog;
use pmig_sys::deadline::Deadline;
use std::io;
use std::time::Duration;

/// How long to wait for a service to become inactive after its processes have died.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// An automatic restart that is already due does not test the fence's condition (`unit_start()`, src/core/unit.c), and a
/// transient unit has no fence.
const NO_START: &str = "ExecCondition=\nExecCondition=+/usr/bin/false\n";

/// Returns the drop-in for a service whose processes continue elsewhere.
pub(super) fn settings(name: &str, main: u32) -> io::Result<String> {
    let ending = match main {
        // A client would pass SIGTERM on to its containers.
        LAUNCHER => "KillMode=control-group\nKillSignal=SIGKILL\nSuccessExitStatus=137\n",
        _ => "RemainAfterExit=no\n",
    };
    Ok([INERT, NO_START, ending, runtime_directory::settings(name)?].concat())
}

/// Guard for a service that is about to be frozen. Dropping it resumes its watchdog.
#[derive(Debug)]
#[must_use]
pub(crate) struct ServiceDeparture {
    name: String,
    main: u32,
    /// Its [`settings`], which take too many queries for the pause.
    settings: String,
    must_load_fence: bool,
    /// Whether no socket, timer or path unit starts it, as of [`Self::before_freeze`].
    pub(super) lacks_triggers: bool,
    /// From then on, so that the pause need not connect.
    lease: Option<Lease>,
}

impl ServiceDeparture {
    /// Changes nothing yet.
    pub(crate) fn new(name: &str, main: u32, is_leaving: bool) -> io::Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            main,
            settings: with_one_connection(|| settings(name, main))?,
            must_load_fence: is_leaving,
            lacks_triggers: false,
            lease: None,
        })
    }

    /// Reloads systemd, once. If it refuses that, as with a full `/run`, the migration must fail now and not after its commit.
    pub(super) fn load_fence(&mut self) -> io::Result<()> {
        match std::mem::take(&mut self.must_load_fence) {
            true => Manager::of(&self.name).reload()?.wait(),
            false => Ok(()),
        }
    }

    /// Pauses its watchdog, and asks what the pause need not.
    pub(super) fn before_freeze(&mut self) -> io::Result<()> {
        self.lease = Some(Lease::new());
        let unit = properties(Some(&self.name), "TriggeredBy")?;
        self.lacks_triggers = word(&unit, "TriggeredBy").is_empty();
        match self.main {
            LAUNCHER => Ok(()),
            _ => watchdog::pause(&self.name, None),
        }
    }

    /// Fails if systemd has begun to stop or reload the frozen service, which the destination would not finish. The module
    /// notices only a signal, and not one that was handled before the freeze.
    pub(super) fn require_undisturbed(&self) -> io::Result<()> {
        match transition(&self.name)? {
            // The service of a container may be starting for as long as that runs. Any other has then lost its processes.
            None | Some("starting") => Ok(()),
            Some(doing) => Err(io::Error::other(format!(
                "systemd is {doing} {}, so it stays on this host",
                self.name
            ))),
        }
    }

    /// Writes the drop-in, without a reload, and returns the unit name and main PID. The caller must finish or cancel the departure.
    pub(super) fn release(mut self) -> io::Result<(String, u32)> {
        DropIn::of(&self.name).store(&self.settings)?;
        Ok((std::mem::take(&mut self.name), self.main))
    }
}

impl Drop for ServiceDeparture {
    fn drop(&mut self) {
        if !self.name.is_empty() {
            watchdog::resume(&self.name);
        }
    }
}

/// Cancels the departure of a service: restores its settings and watchdog.
pub(super) fn stay(name: &str) {
    DropIn::of(name).forget();
    watchdog::resume(name);
}

/// After the kill: waits until systemd has noticed, and has removed the service's runtime files.
pub fn wait_until_stopped(name: &str) {
    with_one_connection(|| {
        let has_stopped = || is_inactive(name).unwrap_or(false);
        if !Deadline::after(STOP_TIMEOUT).wait_until(Duration::from_millis(20), has_stopped) {
            // Freeing a lot of memory takes long. A unit with a stop job is not restarted.
            if let Err(error) = Manager::of(name).queue_stop(name) {
                tracing::warn!(%error, service = name, "cannot stop a migrated service; systemd may restart it here");
            }
        }
    });
}

/// Finishes the departure of a service whose processes have been killed here. A reboot, for which it `is_in_place`, reloads systemd
/// only before the service starts again: its clients would wait for that now.
pub(super) fn left(name: &str, is_in_place: bool) {
    wait_until_stopped(name);
    watchdog::resume(name);
    let removed = pid_namespace::remove(name).and(volatile::remove(name));
    if let Err(error) = removed.and(DropIn::named(name, ARRIVED).unlink()) {
        tracing::warn!(%error, service = name, "cannot remove a drop-in");
    }
    if !is_in_place || DropIn::of(name).withdraw().is_err() {
        DropIn::of(name).forget_in_background();
    }
}

/// Reloads systemd if a service that has [`left`] in place still has the settings of its departure.
pub fn forget_settings(name: &str) -> io::Result<()> {
    match DropIn::of(name).is_loaded()? {
        true => Manager::of(name).reload()?.wait(),
        false => Ok(()),
    }
}
