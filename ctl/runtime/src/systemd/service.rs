// SPDX-License-Identifier: GPL-2.0
//! Queries and controls systemd services. A host without systemd has no services.

use crate::systemd::drop_in::DropIn;
use crate::systemd::drop_in::MANAGED;
use crate::systemd::hooks;
use crate::systemd::hooks::Hooks;
use crate::systemd::hooks::NO_HOOKS;
use crate::systemd::manager::is_inactive;
use crate::systemd::manager::properties;
use crate::systemd::manager::with_one_connection;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Reload;
use crate::systemd::pid_namespace;
use crate::systemd::runtime_directory;
use nix::sys::socket::sendmsg;
use nix::sys::socket::ControlMessage;
use nix::sys::socket::MsgFlags;
use nix::sys::socket::UnixAddr;
use nix::sys::socket::UnixCredentials;
use pmig_host::process;
use pmig_host::process_tree;
use pmig_host::view;
use pmig_proto::Target;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::setns;
use std::collections::BTreeMap;
use std::io;
use std::io::IoSlice;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// systemd's notification socket (`sd_notify(3)`).
const NOTIFY_SOCKET: &str = "/run/systemd/notify";
/// How long to wait for room in its queue.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a service to become inactive after its processes have died.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Drop-in for a service whose processes continue elsewhere: their death here is not a failure and triggers nothing.
const LEAVING: &str = "[Service]
Restart=no
RestartForceExitStatus=
SuccessExitStatus=SIGKILL
ExecStop=
ExecStopPost=
";

/// Stands for the main PID of a service that only runs a container's client. No process of it migrates.
pub(super) const LAUNCHER: u32 = 0;

fn leaving(main: u32) -> String {
    let ending = match main {
        // A client would pass SIGTERM on to its containers.
        LAUNCHER => "KillMode=control-group\nKillSignal=SIGKILL\nSuccessExitStatus=137\n",
        _ => "RemainAfterExit=no\n",
    };
    [LEAVING, ending].concat()
}

/// A service whose main process is among the processes to migrate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Unit name.
    pub name: String,
    /// Host PID of its main process.
    pub main: u32,
    /// Whether its processes are not exactly those to migrate, or it is starting or stopping.
    pub is_parted: bool,
}

/// Returns whether systemd manages this host. In doubt it does, so that what needs it fails instead of being skipped.
pub fn is_managed() -> bool {
    view::on_host(Path::new(MANAGED))
        .try_exists()
        .unwrap_or(true)
}

/// Returns the PID of the main process of a service, or 0 if it has none.
pub fn main_process(name: &str) -> io::Result<u32> {
    let found = properties(Some(name), "MainPID")?;
    Ok(word(&found, "MainPID").parse().unwrap_or(0))
}

/// Returns whether a service starts and has no main process yet, as with `Type=forking`. [`among`] does not find it then.
pub fn awaits_main_process(name: &str) -> io::Result<bool> {
    Ok(name.ends_with(".service")
        && is_managed()
        && word(&properties(Some(name), "ActiveState")?, "ActiveState") == "activating"
        && main_process(name)? == 0)
}

/// Returns the system service that a cgroup belongs to. For a user service that is `user@UID.service`, which comes
/// first in the path.
pub fn name_of(cgroup: &str) -> Option<&str> {
    cgroup.split('/').find(|part| part.ends_with(".service"))
}

/// Returns the services whose main processes are among `pids`.
pub fn among(pids: &[u32]) -> io::Result<Vec<Service>> {
    if !is_managed() {
        return Ok(Vec::new());
    }
    let mut names: BTreeMap<String, u32> = BTreeMap::new();
    for pid in pids {
        if let Some(name) = name_of(&process::cgroup_of(*pid)?) {
            names.entry(name.to_owned()).or_insert(*pid);
        }
    }
    let mut found = Vec::new();
    for (name, first) in names {
        let state = properties(Some(&name), "MainPID,ActiveState,SubState")?;
        let (active, sub) = (word(&state, "ActiveState"), word(&state, "SubState"));
        let main = match word(&state, "MainPID").parse().unwrap_or(0) {
            // Some services have no `MainPID`, and stop when their last process exits.
            0 if sub == "running" => first,
            main => main,
        };
        if !pids.contains(&main) {
            continue;
        }
        let members = process_tree::below(&process::selected(&Target::Unit(name.clone()))?)?;
        let is_settled = main != 0 && matches!(active, "active" | "reloading");
        // Processes may have exited or forked since `pids` was collected.
        let now = process_tree::below(pids)?;
        let mut is_whole = members
            .iter()
            .all(|pid| now.contains(pid) || process_tree::is_ending(*pid));
        for pid in now.iter().filter(|pid| !members.contains(pid)) {
            is_whole &=
                name_of(&process::cgroup_of(*pid)?) == Some(&name) || process_tree::is_ending(*pid);
        }
        found.push(Service {
            name,
            main,
            is_parted: !is_settled || !is_whole,
        });
    }
    if found.len() > 1 {
        found.iter_mut().for_each(|one| one.is_parted = true);
    }
    Ok(found)
}

/// Sends `MAINPID=` and the assignments `words` to systemd on behalf of a process, like `sd_pid_notify(3)`.
pub fn notify(pid: u32, words: &[&str]) -> io::Result<()> {
    let main = format!("MAINPID={pid}");
    let message = [&[main.as_str()], words].concat().join("\n");
    // systemd finds the unit by the sender's PID. Sent with the agent's, the message would change the agent's unit.
    let sender = UnixCredentials::from(libc::ucred {
        pid: pid as i32,
        ..UnixCredentials::new().into()
    });
    setns::outside(|| {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
        sendmsg(
            socket.as_raw_fd(),
            &[IoSlice::new(message.as_bytes())],
            &[ControlMessage::ScmCredentials(&sender)],
            MsgFlags::MSG_NOSIGNAL,
            Some(&UnixAddr::new(NOTIFY_SOCKET)?),
        )?;
        Ok(())
    })
}

/// Returns `WATCHDOG_USEC` from the environment of a process, or `None` if the watchdog does not apply to it.
pub(super) fn watchdog(pid: u32) -> io::Result<Option<String>> {
    let all = procfs::read(format!("/proc/{pid}/environ")).unless_gone()?;
    let value = |name: &str| {
        let mut all = all.as_ref()?.split(|byte| *byte == 0);
        let found = all.find_map(|one| one.strip_prefix(name.as_bytes()))?;
        String::from_utf8(found.to_vec()).ok()
    };
    let is_watched =
        value("WATCHDOG_PID=").is_some_and(|own| own == process::own_pid_of(pid).to_string());
    Ok(value("WATCHDOG_USEC=").filter(|_| is_watched))
}

/// Enables or disables the watchdog of a service's main process, which sends no keep-alives while it is frozen.
fn set_watchdog(main: u32, is_watched: bool) -> io::Result<()> {
    let Some(time) = watchdog(main)?.filter(|_| is_managed()) else {
        return Ok(());
    };
    let time = if is_watched { time.as_str() } else { "0" };
    notify(main, &[&format!("WATCHDOG_USEC={time}")])
}

/// Like `set_watchdog`, where it is too late to fail.
pub fn watch(main: u32, is_watched: bool) {
    if let Err(error) = set_watchdog(main, is_watched) {
        tracing::warn!(%error, main, "cannot update the systemd watchdog; it may kill the process");
    }
}

/// Guard for a service that is being migrated away. Dropping it restores the service's settings and watchdog.
#[derive(Debug)]
#[must_use]
pub struct ServiceDeparture {
    name: String,
    main: u32,
    /// They stay on until [`Self::commit`], because its job may end before that.
    hooks: Hooks,
    reload: Option<Reload>,
}

impl ServiceDeparture {
    /// Tells systemd that the exit of the service `name` is not a failure and triggers nothing, and disables its
    /// watchdog.
    pub fn begin(name: &str, main: u32) -> io::Result<Option<Self>> {
        let mut departure = Self::announce(name, main)?;
        departure.iter_mut().try_for_each(Self::wait)?;
        Ok(departure)
    }

    /// Like [`Self::begin`], but systemd reloads in the background. [`Self::wait`] must precede the final freeze.
    pub fn announce(name: &str, main: u32) -> io::Result<Option<Self>> {
        // Even during a shutdown: `ExecStop=` could reach the migrated service over the network. A reload keeps all jobs.
        let mut departure = Self {
            name: name.to_owned(),
            main,
            hooks: Hooks::of(name)?,
            reload: None,
        };
        let wrappers = match &departure.hooks {
            Hooks::None => Some(""),
            Hooks::Switched(wrappers) => Some(wrappers.as_str()),
            Hooks::Reloaded => None,
        };
        if let Some(wrappers) = wrappers {
            // An agent that has died may have left them off.
            hooks::switch(name, true)?;
            let settings = leaving(main) + wrappers + runtime_directory::settings(name)?;
            departure.reload = DropIn::of(name).write(&settings)?;
        }
        set_watchdog(main, false)?;
        Ok(Some(departure))
    }

    /// Waits until systemd knows of the departure.
    pub fn wait(&mut self) -> io::Result<()> {
        self.reload.take().map_or(Ok(()), Reload::wait)
    }

    /// Turns the hooks of the service off. Its processes must be frozen, so that its job cannot end meanwhile.
    pub fn commit(&self) -> io::Result<()> {
        match self.hooks {
            Hooks::None => Ok(()),
            Hooks::Switched(_) => hooks::switch(&self.name, false),
            Hooks::Reloaded => hide_hooks(&self.name, self.main),
        }
    }

    /// Disarms the guard and returns the unit name and main PID. The caller must finish or cancel the departure.
    pub fn release(mut self) -> (String, u32) {
        (std::mem::take(&mut self.name), self.main)
    }
}

impl Drop for ServiceDeparture {
    fn drop(&mut self) {
        if !self.name.is_empty() {
            stay(&self.name, self.main);
        }
    }
}

/// Tells systemd that the exit of a service with hooks triggers nothing.
pub fn hide_hooks(name: &str, main: u32) -> io::Result<()> {
    with_one_connection(|| {
        let settings = leaving(main) + NO_HOOKS + runtime_directory::settings(name)?;
        if hooks::may_be_overridden(name)? {
            let _settings = DropIn::of(name).set(&settings)?;
            return hooks::ensure_hidden(name);
        }
        let reload = DropIn::of(name).write(&settings)?;
        reload.iter().try_for_each(Reload::wait_for_start)
    })
}

/// Cancels the departure of a service: restores its settings and watchdog.
pub fn stay(name: &str, main: u32) {
    DropIn::of(name).forget();
    watch(main, true);
}

/// After the kill: waits for a hook that is only switched off. systemd still sets up the unit's directories for it.
pub fn wait_for_hook(name: &str) {
    if hooks::is_switched_off(name) {
        with_one_connection(|| wait_until_stopped(name));
    }
}

fn wait_until_stopped(name: &str) {
    let end = Instant::now() + STOP_TIMEOUT;
    while !is_inactive(name).unwrap_or(false) {
        if Instant::now() < end {
            thread::sleep(Duration::from_millis(20));
            continue;
        }

        // Freeing a lot of memory takes long. A unit with a stop job is not restarted.
        if let Err(error) = Manager::System.queue_stop(name) {
            tracing::warn!(%error, service = name, "cannot stop a migrated service; systemd may restart it here");
        }
        break;
    }
}

/// Finishes the departure of a service whose processes have been killed here. Waits until systemd has noticed; then the
/// service can be started again.
pub fn left(name: &str) {
    wait_until_stopped(name);
    if let Err(error) = pid_namespace::remove(name) {
        tracing::warn!(%error, service = name, "cannot remove a drop-in");
    }
    DropIn::of(name).forget_in_background();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_known_by_their_cgroups() {
        for (cgroup, name) in [
            ("/system.slice/a.service", Some("a.service")),
            (
                "/system.slice/system-b.slice/b@1.service/worker",
                Some("b@1.service"),
            ),
            (
                "/user.slice/user-1.slice/user@1.service/app.slice/c.service",
                Some("user@1.service"),
            ),
            ("/user.slice/user-1.slice/session-2.scope", None),
            ("/", None),
            ("", None),
        ] {
            assert_eq!(name_of(cgroup), name, "{cgroup}");
        }
    }
}
