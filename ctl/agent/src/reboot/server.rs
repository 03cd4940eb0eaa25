// SPDX-License-Identifier: GPL-2.0

//! Describes this host for its twin.

use crate::api::reboot::Via;
use crate::plumbing;
use nix::unistd::gethostname;
use pmig_host::unit_name;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::properties_of_each;
use pmig_runtime::systemd::manager::word;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_twin::apparmor::Policy;
use pmig_twin::file_systems::FileSystems;
use pmig_twin::firewall::Firewall;
use pmig_twin::links::Link;
use pmig_twin::store::Server;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Each host runs its own. They must reopen the logs that the way back replaces.
const LOGGERS: [&str; 2] = ["rsyslog.service", "syslog-ng.service"];
/// The work may depend on these, and they cannot serve a twin.
#[rustfmt::skip]
const LACKING: [&str; 5] = ["keepalived.service", "nslcd.service", "pacemaker.service", "sssd.service", "winbind.service"];
/// The address of systemd-resolved, and its file with the servers that it asks.
const STUB_RESOLVER: (&str, &str) = ("127.0.0.53", "/run/systemd/resolve/resolv.conf");

/// This host, as far as that is known while its work runs.
pub(super) struct Description {
    pub(super) server: Server,
    pub(super) policy: Policy,
    /// What the twin would lack.
    pub(super) lacking: Vec<String>,
    /// The active units that are no saved work, and run only where that is.
    pub(super) paused: Vec<String>,
}

/// Lists the units of the system, or of a `user`, that match the options of `filter`.
fn list_units(user: Option<u32>, filter: [&str; 2]) -> io::Result<Vec<String>> {
    let mut list = Command::new("systemctl");
    list.args(["list-units", "--plain", "--full", "--no-legend"])
        .args(filter);
    if let Some(uid) = user {
        list.arg("--user")
            .uid(uid)
            .env("XDG_RUNTIME_DIR", format!("/run/user/{uid}"));
    }
    let list = command::run_within(&mut list, "systemctl", command::LONG)?;
    Ok(list
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .map(str::to_owned)
        .collect())
}

fn active_units(user: Option<u32>, kinds: &str) -> io::Result<Vec<String>> {
    list_units(user, ["--state=active", &format!("--type={kinds}")])
}

/// Returns the active services of the host that write for the work: its loggers, and those that follow it, such as the engines.
pub(super) fn writers() -> io::Result<Vec<String>> {
    let mut units = active_units(None, "service")?;
    units.retain(|unit| plumbing::follows_the_work(unit) || LOGGERS.contains(&unit.as_str()));
    Ok(units)
}

/// Stops these units of the system.
pub(super) fn stop(units: &[impl AsRef<OsStr>], is_shutdown: bool) -> io::Result<()> {
    if !units.is_empty() {
        let mut stop = Command::new("systemctl");
        stop.args(is_shutdown.then_some("--job-mode=ignore-dependencies"));
        command::run_within(
            stop.args(["stop", "--"]).args(units),
            "systemctl stop",
            command::LONG,
        )?;
    }
    Ok(())
}

/// Returns the services that are work, and have processes.
pub(super) fn running_work() -> io::Result<Vec<String>> {
    let mut units = list_units(None, ["--state=running,activating", "--type=service"])?;
    units.retain(|unit| !plumbing::restarts_at_reboot(unit));
    Ok(units)
}

/// Returns the active timers and path units of the users whose managers are among `services`.
fn timers_of_users(services: &[String]) -> io::Result<Vec<String>> {
    let uid_of = |unit: &String| {
        unit.strip_prefix("user@")?
            .strip_suffix(".service")?
            .parse()
            .ok()
    };
    let mut all = Vec::new();
    for uid in services.iter().filter_map(uid_of) {
        let mut own = active_units(Some(uid), "path,timer")?;
        own.retain(|unit| !unit.starts_with("systemd-"));
        all.extend(own.iter().map(|unit| unit_name::of_user(uid, unit)));
    }
    Ok(all)
}

impl Description {
    pub(super) fn of_host(via: &Via) -> io::Result<Self> {
        let (file_systems, mut lacking) = FileSystems::of_host(&via.left)?;
        let (links, more) = Link::of_host()?;
        lacking.extend(more);
        let (services, triggers) = (
            active_units(None, "service")?,
            active_units(None, "path,socket,timer")?,
        );
        let among = |list: &[&str]| {
            Vec::from_iter(
                services
                    .iter()
                    .filter(|unit| list.contains(&unit.as_str()))
                    .cloned(),
            )
        };
        lacking.extend(among(&LACKING));
        let mut paused = services.clone();
        paused.retain(|unit| plumbing::follows_the_work(unit));
        let names = Vec::from_iter(triggers.iter().map(String::as_str));
        for (trigger, found) in names.iter().zip(properties_of_each(&names, "Triggers")?) {
            // A socket that starts an instance for each client names none.
            let namesake = format!(
                "{}.service",
                trigger.rsplit_once('.').map_or(*trigger, |(stem, _)| stem)
            );
            let service = word(&found, "Triggers")
                .split_whitespace()
                .next()
                .unwrap_or(&namesake);
            if !plumbing::restarts_at_reboot(service) || plumbing::follows_the_work(service) {
                paused.push((*trigger).to_owned());
                // The boot starts it too.
                paused.extend((service == "anacron.service").then(|| service.to_owned()));
            }
        }
        paused.extend(timers_of_users(&services)?);
        for unit in &paused {
            // Once it is stopped, nothing can start it again.
            if word(&properties(Some(unit), "Transient")?, "Transient") == "yes" {
                lacking.push(format!("{unit}, which has no unit file"));
            }
        }
        let mut resolver = fs::read_to_string("/etc/resolv.conf")
            .unless_gone()?
            .unwrap_or_default();
        if resolver
            .split_whitespace()
            .any(|word| word == STUB_RESOLVER.0)
        {
            resolver = fs::read_to_string(STUB_RESOLVER.1)?;
        }
        let server = Server {
            hostname: gethostname()?.to_string_lossy().into_owned(),
            file_systems,
            links,
            firewall: Firewall::of_host()?,
            resolver,
            plumbing: among(&LOGGERS),
            ..Server::default()
        };
        Ok(Self {
            server,
            policy: Policy::of_host()?,
            lacking,
            paused,
        })
    }
}
