// SPDX-License-Identifier: GPL-2.0
//! Queries and controls systemd services. A host without systemd has no services.

use crate::systemd::conditions;
use crate::systemd::credentials;
use crate::systemd::drop_in::DropIn;
use crate::systemd::drop_in::ARRIVED;
use crate::systemd::drop_in::MANAGED;
use crate::systemd::hooks;
use crate::systemd::hooks::HOOKS;
use crate::systemd::image::StartInputs;
use crate::systemd::image::UnitFiles;
use crate::systemd::image::UnitImage;
use crate::systemd::manager::properties;
use crate::systemd::manager::with_one_connection;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Properties;
use crate::systemd::watchdog;
use nix::sys::socket::sendmsg;
use nix::sys::socket::ControlMessage;
use nix::sys::socket::MsgFlags;
use nix::sys::socket::UnixAddr;
use nix::sys::socket::UnixCredentials;
use pmig_host::process;
use pmig_host::process_tree;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_proto::Target;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::status::Status;
use pmig_sys::setns;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::io;
use std::io::IoSlice;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;
use zbus::OwnedObjectPath;

/// How long to wait for room in the queue of the notification socket.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(60);

/// What fits into a record beside the name of the service.
const MAX_UNIT_BYTES: usize = 47 << 10;

/// Stands for the main PID of a service that only runs a container's client. No process of it migrates.
pub(super) const LAUNCHER: u32 = 0;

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
    let main = word(&found, "MainPID").parse().unwrap_or(0);
    let (Manager::User(uid), 1..) = (Manager::of(name), main) else {
        return Ok(main);
    };
    // A user's manager may name any process.
    match Status::read(main)
        .unless_gone()?
        .and_then(|status| status.uids())
    {
        Some([real, ..]) if real != uid => Err(io::Error::other(format!(
            "the main process of {name} is another user's"
        ))),
        _ => Ok(main),
    }
}

/// Returns whether a service starts and has no main process yet, as with `Type=forking`. [`among`] does not find it then.
pub fn awaits_main_process(name: &str) -> io::Result<bool> {
    Ok(name.ends_with(".service")
        && is_managed()
        && Manager::of(name).is_running()
        && word(&properties(Some(name), "ActiveState")?, "ActiveState") == "activating"
        && main_process(name)? == 0)
}

/// Returns what systemd is doing to a service, such as `stopping`, or `None` if it just runs.
pub(super) fn transition(name: &str) -> io::Result<Option<&'static str>> {
    let unit = properties(Some(name), "ActiveState")?;
    Ok(match word(&unit, "ActiveState") {
        "active" => {
            let (job, _): (u32, OwnedObjectPath) = Manager::of(name).value(name, "Unit", "Job")?;
            // At a shutdown all services have a stop job, which waits for the drain.
            (job != 0 && !Manager::of(name).is_stopping()?).then_some("about to stop or reload")
        }
        "activating" => Some("starting"),
        "reloading" | "refreshing" => Some("reloading"),
        _ => Some("stopping"),
    })
}

/// Describes the unit of the running service `name`.
pub fn describe(name: &str) -> io::Result<UnitImage> {
    with_one_connection(|| {
        let unit = properties(Some(name), "Names,Slice,OnSuccess,OnFailure,TriggeredBy")?;
        let listed = |wanted: &[&str]| {
            let names = wanted
                .iter()
                .flat_map(|property| word(&unit, property).split_whitespace());
            // That slice has all services of its host.
            BTreeSet::from_iter(
                names
                    .filter(|other| ![name, "system.slice"].contains(other))
                    .map(str::to_owned),
            )
        };
        let read = |wanted: &[&str]| -> io::Result<Vec<_>> {
            listed(wanted)
                .iter()
                .map(|other| UnitFiles::read(other, &[]))
                .collect()
        };
        let image = UnitImage {
            own: UnitFiles::read(name, &Vec::from_iter(listed(&["Names"])))?,
            related: read(&["Slice", "OnSuccess", "OnFailure"])?,
            triggers: read(&["TriggeredBy"])?,
            conditions: conditions::of(name)?,
            credentials: credentials::names(name)?,
            watchdog_us: watchdog::timeout_us(name)?,
            inputs: StartInputs::read(name)?,
        };
        match serde_json::to_vec(&image)?.len() <= MAX_UNIT_BYTES {
            true => Ok(image),
            false => Err(io::Error::other(format!("the files that `systemctl cat {name}` shows are too large: move settings into an EnvironmentFile="))),
        }
    })
}

/// Returns the system service that a cgroup belongs to. For a user service that is `user@UID.service`, which comes
/// first in the path.
pub fn name_of(cgroup: &str) -> Option<&str> {
    cgroup.split('/').find(|part| part.ends_with(".service"))
}

/// Returns the innermost service that a cgroup belongs to: a user's, or else the system's.
pub(crate) fn innermost(cgroup: &str) -> Option<String> {
    let of_user = unit_name::user_service(cgroup).map(|(name, _)| name);
    of_user.or_else(|| name_of(cgroup).map(str::to_owned))
}

/// Returns whether a manager would start a service again, or run its hooks, if its processes left without it.
fn is_supervised(unit: &Properties) -> bool {
    !matches!(word(unit, "Restart"), "no" | "on-success" | "on-watchdog")
        || !hooks::among(unit).is_empty()
        || ["WantedBy", "RequiredBy", "BoundBy"]
            .iter()
            .any(|setting| !word(unit, setting).is_empty())
}

/// Returns whether the parent of `pid` is in the service `name`. That tells a job from a daemon that has forked, and is no main process.
pub(super) fn has_parent_in(name: &str, pid: u32) -> io::Result<bool> {
    let above = process_tree::parent(pid)
        .map(process::cgroup_of)
        .transpose()?;
    Ok(above.and_then(|cgroup| innermost(&cgroup)).as_deref() == Some(name))
}

/// Returns whether the process `first`, which is in the user's service `name`, is a job: it then moves without that unit.
fn is_job(name: &str, first: u32) -> io::Result<bool> {
    let wanted = format!("MainPID,Restart,WantedBy,RequiredBy,BoundBy,{HOOKS}");
    let unit = properties(Some(name), &wanted)?;
    Ok(word(&unit, "MainPID") == "0" && has_parent_in(name, first)?
        || !is_supervised(&unit) && DropIn::named(name, ARRIVED).is_absent())
}

/// Returns the services whose main processes are among `pids`.
pub fn among(pids: &[u32]) -> io::Result<Vec<Service>> {
    if !is_managed() {
        return Ok(Vec::new());
    }
    let mut names: BTreeMap<String, u32> = BTreeMap::new();
    for pid in pids {
        if let Some(name) = innermost(&process::cgroup_of(*pid)?) {
            names.entry(name).or_insert(*pid);
        }
    }
    let mut found = Vec::new();
    for (name, first) in names {
        let state = properties(Some(&name), "MainPID,ActiveState,SubState")?;
        let (active, sub) = (word(&state, "ActiveState"), word(&state, "SubState"));
        let main = match word(&state, "MainPID").parse().unwrap_or(0) {
            // Some services have no `MainPID`, and stop when their last process exits.
            // What a stop has yet to end is no job of its own either.
            0 if sub == "running" || active == "deactivating" => first,
            main => main,
        };
        if !pids.contains(&main) || Manager::of(&name) != Manager::System && is_job(&name, first)? {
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
            is_whole &= innermost(&process::cgroup_of(*pid)?).as_ref() == Some(&name)
                || process_tree::is_ending(*pid);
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

/// Returns the `$NOTIFY_SOCKET` of the service `name`.
pub fn notify_socket(name: &str) -> String {
    format!(
        "{}/systemd/notify",
        Manager::of(name).runtime_root().display()
    )
}

/// Sends `message` to the manager of the service `name` on behalf of a process, like `sd_pid_notify(3)`.
pub(super) fn notify(name: &str, pid: u32, message: &str) -> io::Result<()> {
    // systemd finds the unit by the sender's PID. Sent with the agent's, the message would change the agent's unit.
    let sender = UnixCredentials::from(libc::ucred {
        pid: pid as i32,
        uid: unit_name::split(name).0.unwrap_or(0),
        ..UnixCredentials::new().into()
    });
    setns::outside(|| {
        let _user = Manager::of(name).assume()?;
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(NOTIFY_TIMEOUT))?;
        sendmsg(
            socket.as_raw_fd(),
            &[IoSlice::new(message.as_bytes())],
            &[ControlMessage::ScmCredentials(&sender)],
            MsgFlags::MSG_NOSIGNAL,
            Some(&UnixAddr::new(notify_socket(name).as_str())?),
        )?;
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::systemd::manager::parse;

    #[test]
    fn a_service_is_supervised_if_it_is_pulled_in_or_its_death_causes_something() {
        for (unit, expected) in [
            ("Restart=no\nFailureAction=none\nWantedBy=", false),
            ("Restart=on-success", false),
            ("Restart=on-failure", true),
            ("Restart=no\nOnFailure=mail.service", true),
            ("Restart=no\nWantedBy=default.target", true),
        ] {
            assert_eq!(is_supervised(&parse(unit)), expected, "{unit}");
        }
    }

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
