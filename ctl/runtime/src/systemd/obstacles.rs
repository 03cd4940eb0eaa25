// SPDX-License-Identifier: GPL-2.0
//! Finds what systemd would still do on the source after a service has migrated, or would do otherwise on the destination.

use crate::systemd::conditions;
use crate::systemd::credentials;
use crate::systemd::drop_in::DROP_IN;
use crate::systemd::fence;
use crate::systemd::fence::Fenced;
use crate::systemd::hooks;
use crate::systemd::hooks::HOOKS;
use crate::systemd::hooks::INERT;
use crate::systemd::image::ServiceImage;
use crate::systemd::image::UnitFiles;
use crate::systemd::image::UnitImage;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Properties;
use crate::systemd::restore::STANDBY;
use crate::systemd::service::is_managed;
use crate::systemd::service::transition;
use crate::systemd::volatile;
use pmig_core::obstacle::source;
use pmig_core::obstacle::unit::SERVICE_BUSY;
use pmig_core::obstacle::unit::SERVICE_CONDITION;
use pmig_core::obstacle::unit::SERVICE_DIFFERS;
use pmig_core::obstacle::unit::SERVICE_STATE;
use pmig_host::found::Found;
use pmig_host::process::cgroup_of;
use pmig_host::process_tree;
use pmig_host::view;
use pmig_host::workload::Workload;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The properties that name units which start a service when it is inactive.
const STARTERS: &str = "TriggeredBy,UpheldBy";

/// Returns the obstacles of these system services, and of the user services whose main processes are among `pids`.
pub fn obstacles(services: &[ServiceImage], pids: &[u32]) -> io::Result<Vec<Found>> {
    let mut all = Vec::new();
    if !is_managed() {
        return Ok(all);
    }
    for service in services {
        let name = &service.name;
        let unit = Manager::System.properties(
            Some(name),
            &format!("{STARTERS},NFileDescriptorStore,Transient,Refs"),
        )?;
        all.extend(triggers(Manager::System, &unit)?);
        // A reload is over soon. The commit tests for it.
        if transition(name)?.is_some_and(|doing| doing != "reloading") {
            all.push(Found::new(&SERVICE_BUSY, name));
        }
        let states = immovable_state(service, &unit)?.into_iter();
        all.extend(states.map(|state| Found::new(&SERVICE_STATE, format!("{name} ({state})"))));
    }
    let mut of_users = BTreeMap::new();
    for pid in pids {
        if let Some(service) = user_service(&cgroup_of(*pid)?) {
            of_users.entry(service).or_insert(*pid);
        }
    }
    for ((manager, name), first) in of_users {
        let wanted = format!("MainPID,Restart,WantedBy,RequiredBy,BoundBy,{STARTERS},{HOOKS}");
        let unit = manager.properties(Some(&name), &wanted)?;
        let is_service = match word(&unit, "MainPID").parse().unwrap_or(0) {
            // A daemon that has forked may be no main process. Unlike a job that it runs, it has no parent in the unit.
            0 => {
                let above = process_tree::parent(first).map(cgroup_of).transpose()?;
                above.and_then(|cgroup| user_service(&cgroup)) != Some((manager, name.clone()))
            }
            main => pids.contains(&main),
        };
        if is_service {
            all.extend(triggers(manager, &unit)?);
            all.extend(
                reacts_to_kill(&unit)
                    .or(starts_at_login(&unit))
                    .map(|setting| {
                        Found::new(&source::USER_SERVICE, format!("{name} ({setting}=)"))
                    }),
            );
        }
    }
    Ok(all)
}

/// Returns what the destination's systemd could not take over.
fn immovable_state(service: &ServiceImage, unit: &Properties) -> io::Result<Vec<String>> {
    let mut all = Vec::new();
    if word(unit, "NFileDescriptorStore") != "0" {
        all.push("its file descriptor store".to_owned());
    }
    if word(unit, "Transient") == "yes" && !word(unit, "Refs").is_empty() {
        all.push(
            "a client such as `systemd-run --wait`, which would take the move for its end"
                .to_owned(),
        );
    }
    all.extend(credentials::immovable(&service.name)?.map(|id| {
        format!("its credential {id}, which is encrypted, or differs from its file in /etc/credstore or LoadCredential=")
    }));
    let ours = [INERT, STANDBY].concat();
    let overriding = service
        .unit
        .as_ref()
        .and_then(|unit| unit.own.overriding(DROP_IN, &ours));
    all.extend(overriding.map(|path| {
        format!(
            "{} overrides pmig's drop-in, unless its name sorts before {DROP_IN}",
            path.display()
        )
    }));
    Ok(all)
}

/// On the destination: returns how the unit of a service would differ from the source's.
pub(super) fn difference(
    name: &str,
    unit: &UnitImage,
    workload: &Workload,
) -> io::Result<Option<Found>> {
    let arrives = |path: &Path| {
        volatile::is_brought(name, path) || workload.items.iter().any(|item| item.covers(path))
    };
    let moves = |trigger: &&UnitFiles| {
        workload
            .triggers
            .iter()
            .any(|moving| moving.name == trigger.name)
    };
    // What the administrator has changed on the host that it returns to is meant to apply.
    let is_returning = fence::state_of(name)? == Some(Fenced::Away);
    for files in [&unit.own]
        .into_iter()
        .chain(&unit.related)
        .chain(unit.triggers.iter().filter(moves))
        .filter(|_| !is_returning)
    {
        if let Some(difference) = files.difference(&view::on_host(Path::new("/")), &arrives)? {
            return Ok(Some(Found::new(&SERVICE_DIFFERS, difference)));
        }
    }
    let unmet = conditions::unmet(&unit.conditions, &workload.items)?;
    Ok(unmet.map(|unmet| Found::new(&SERVICE_CONDITION, format!("{name} ({unmet})"))))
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

/// Returns a setting by which a user's manager would start a second copy at its next start. Such a unit gets no fence.
fn starts_at_login(unit: &Properties) -> Option<&'static str> {
    ["WantedBy", "RequiredBy", "BoundBy"]
        .into_iter()
        .find(|setting| !word(unit, setting).is_empty())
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
    fn a_user_service_that_another_unit_pulls_in_would_start_again() {
        assert_eq!(
            starts_at_login(&parse("WantedBy=default.target\nRequiredBy=")),
            Some("WantedBy")
        );
        assert_eq!(starts_at_login(&parse("WantedBy=\nRequiredBy=")), None);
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
