// SPDX-License-Identifier: GPL-2.0
//! Finds actions that systemd would take on the source after a service has migrated, and that pmig cannot prevent.

use crate::systemd::hooks;
use crate::systemd::hooks::HOOKS;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Properties;
use crate::systemd::service::is_managed;
use crate::systemd::service::transition;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_core::obstacle::unit::SERVICE_BUSY;
use pmig_host::found::Found;
use pmig_host::process::cgroup_of;
use pmig_proto::ObstacleReport;
use std::collections::BTreeSet;
use std::io;

/// The properties that name units which start a service when it is inactive.
const STARTERS: &str = "TriggeredBy,UpheldBy";

/// Returns the obstacles of these system services, and of the user services whose main processes are among `pids`.
pub fn obstacles(services: &[&str], pids: &[u32]) -> io::Result<Vec<Found>> {
    let mut all = Vec::new();
    if !is_managed() {
        return Ok(all);
    }
    for name in services {
        let unit = Manager::System.properties(Some(name), &format!("{STARTERS},{HOOKS}"))?;
        all.extend(triggers(Manager::System, &unit)?);
        // A reload is over soon. The commit tests for it.
        if transition(name)?.is_some_and(|doing| doing != "reloading") {
            all.push(Found::new(&SERVICE_BUSY, name));
        }
        if !hooks::among(&unit).is_empty() {
            all.push(Found::new(&source::SERVICE_HOOKS, name));
        }
    }
    let mut of_users = BTreeSet::new();
    for pid in pids {
        of_users.extend(user_service(&cgroup_of(*pid)?));
    }
    for (manager, name) in of_users {
        let wanted = format!("MainPID,Restart,{STARTERS},{HOOKS}");
        let unit = manager.properties(Some(&name), &wanted)?;
        if word(&unit, "MainPID")
            .parse()
            .is_ok_and(|main| pids.contains(&main))
        {
            all.extend(triggers(manager, &unit)?);
            all.extend(
                reacts_to_kill(&unit).map(|setting| {
                    Found::new(&source::USER_SERVICE, format!("{name} ({setting}=)"))
                }),
            );
        }
    }
    Ok(all)
}

/// Derives a refusal from the notes of both hosts if a service with hooks would arrive without its unit.
pub fn hooks_missing(all: &[ObstacleReport]) -> Option<ObstacleReport> {
    let find = |code: &str| all.iter().find(|one| one.code == code);
    let service = find(destination::SERVICE_MISSING.code)
        .or(find(destination::SERVICE_UNAVAILABLE.code))
        .and(find(source::SERVICE_HOOKS.code))?;
    Some(Found::new(&destination::HOOKS_MISSING, &service.object).report())
}

/// Returns the user manager and the user service that a cgroup belongs to.
pub(crate) fn user_service(cgroup: &str) -> Option<(Manager, String)> {
    // Managers in containers are not below `/user.slice`.
    let cgroup = cgroup.strip_prefix("/user.slice/")?;
    let mut units = cgroup.split('/').filter(|part| part.ends_with(".service"));
    let uid = units
        .next()?
        .strip_prefix("user@")?
        .strip_suffix(".service")?;
    Some((Manager::User(uid.parse().ok()?), units.next()?.to_owned()))
}

/// Returns a setting that makes systemd react when the service is killed.
fn reacts_to_kill(unit: &Properties) -> Option<&'static str> {
    match word(unit, "Restart") {
        "always" | "on-failure" | "on-abnormal" | "on-abort" => Some("Restart"),
        _ => hooks::among(unit).first().copied(),
    }
}

/// Returns an obstacle for each unit that would start a second copy of the service.
pub(crate) fn triggers(manager: Manager, unit: &Properties) -> io::Result<Vec<Found>> {
    let lists = STARTERS.split(',').map(|name| word(unit, name));
    let names: Vec<&str> = lists.flat_map(str::split_whitespace).collect();
    let mut armed = manager.properties_of_each(&names, "ActiveState,Accept")?;
    armed.retain(is_armed);
    if armed.is_empty() || manager.is_stopping()? {
        return Ok(Vec::new());
    }
    let found = |one: &Properties| Found::new(&source::SERVICE_TRIGGERED, word(one, "Id"));
    Ok(armed.iter().map(found).collect())
}

/// A socket with `Accept=yes` starts a new instance for each connection, never the same one again.
pub(super) fn is_armed(trigger: &Properties) -> bool {
    let is_idle = matches!(word(trigger, "ActiveState"), "inactive" | "failed");
    !is_idle && word(trigger, "Accept") != "yes"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::systemd::manager::parse;

    #[test]
    fn only_active_triggers_start_a_service_again() {
        for (trigger, expected) in [
            ("ActiveState=active", true),
            ("ActiveState=activating", true),
            ("ActiveState=active\nAccept=no", true),
            ("ActiveState=active\nAccept=yes", false),
            ("ActiveState=inactive", false),
            ("ActiveState=failed", false),
        ] {
            assert_eq!(is_armed(&parse(trigger)), expected, "{trigger}");
        }
    }

    #[test]
    fn services_of_users_are_known_by_their_cgroups() {
        let manager = "/user.slice/user-7.slice/user@7.service";
        let found = user_service(&format!("{manager}/app.slice/job.service/worker"));
        assert_eq!(found, Some((Manager::User(7), "job.service".to_owned())));
        assert_eq!(user_service(&format!("{manager}/app.slice/a.scope")), None);
        let contained = format!("/machine.slice/libpod-1.scope{manager}/job.service");
        assert_eq!(user_service(&contained), None);
    }

    #[test]
    fn a_kill_is_followed_by_restarts_and_hooks() {
        for (unit, expected) in [
            ("Restart=no\nFailureAction=none", None),
            ("Restart=on-success", None),
            ("Restart=on-failure", Some("Restart")),
            ("Restart=no\nOnFailure=mail.service", Some("OnFailure")),
        ] {
            assert_eq!(reacts_to_kill(&parse(unit)), expected, "{unit}");
        }
    }
}
