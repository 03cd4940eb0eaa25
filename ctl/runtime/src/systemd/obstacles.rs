// SPDX-License-Identifier: GPL-2.0
//! Finds what systemd would still do on the source after a service has migrated, or would do otherwise on the destination.

use crate::container::account::Account;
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
use crate::systemd::login;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Properties;
use crate::systemd::restore::STANDBY;
use crate::systemd::runtime_directory;
use crate::systemd::service::has_parent_in;
use crate::systemd::service::is_managed;
use crate::systemd::service::transition;
use crate::systemd::volatile;
use pmig_core::obstacle::source;
use pmig_core::obstacle::unit::EXIT_STATUS_LOST;
use pmig_core::obstacle::unit::SERVICE_BUSY;
use pmig_core::obstacle::unit::SERVICE_CONDITION;
use pmig_core::obstacle::unit::SERVICE_DIFFERS;
use pmig_core::obstacle::unit::SERVICE_STATE;
use pmig_host::found::Found;
use pmig_host::process::cgroup_of;
use pmig_host::process_tree;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_host::workload::Workload;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// The properties that name units which start a service when it is inactive.
const STARTERS: &str = "TriggeredBy,UpheldBy";

/// Returns the obstacles of these services, and of the users' units whose main processes are among `pids` as jobs.
pub(crate) fn obstacles(
    services: &[ServiceImage],
    pids: &[u32],
    is_in_place: bool,
) -> io::Result<Vec<Found>> {
    let mut all = Vec::new();
    if !is_managed() {
        return Ok(all);
    }
    for service in services {
        let (name, manager) = (&service.name, Manager::of(&service.name));
        let wanted = format!(
            "{STARTERS},{HOOKS},NFileDescriptorStore,Transient,Refs,MainPID,Restart,KillMode"
        );
        let unit = properties(Some(name), &wanted)?;
        all.extend(triggers(manager, &unit)?);
        if manager != Manager::System && is_child_of_user_manager(&unit)? {
            let risk = |cause: String| Found::new(&EXIT_STATUS_LOST, format!("{name} ({cause})"));
            if let Some(setting) = needs_exit_status(&unit) {
                all.push(risk(format!("{setting}=")));
            } else if word(&unit, "Restart") == "always" && pids.len() > 1 {
                all.push(risk(
                    "its other processes would keep it from being restarted".to_owned(),
                ));
            }
        }
        // A reload is over soon. The commit tests for it.
        if transition(name)?.is_some_and(|doing| doing != "reloading") {
            all.push(Found::new(&SERVICE_BUSY, name));
        }
        let mut states = immovable_state(service, &unit)?;
        // A reboot keeps those files.
        if !is_in_place {
            let stranded = runtime_directory::stranded_file(name)?;
            states.extend(
                stranded.map(|path| format!("{} in its runtime directory", path.display())),
            );
        }
        all.extend(
            states
                .iter()
                .map(|state| Found::new(&SERVICE_STATE, format!("{name} ({state})"))),
        );
    }
    let mut of_users = BTreeMap::new();
    for pid in pids {
        if let Some((name, _)) = unit_name::user_service(&cgroup_of(*pid)?) {
            of_users.entry(name).or_insert(*pid);
        }
    }
    of_users.retain(|name, _| services.iter().all(|service| service.name != *name));
    for (name, first) in of_users {
        let unit = properties(Some(&name), &format!("MainPID,{STARTERS}"))?;
        let is_whole_unit = match word(&unit, "MainPID").parse().unwrap_or(0) {
            0 => !has_parent_in(&name, first)?,
            main => pids.contains(&main),
        };
        if is_whole_unit {
            all.extend(triggers(Manager::of(&name), &unit)?);
        }
    }
    Ok(all)
}

/// Returns whether a user's manager is the parent of the main process of `unit`. That of a restored one is PID 1: only root can
/// create it, and no system call gives a process another parent.
fn is_child_of_user_manager(unit: &Properties) -> io::Result<bool> {
    let main = word(unit, "MainPID").parse().unwrap_or(0);
    let above = process_tree::parent(main).map(cgroup_of).transpose()?;
    Ok(above.is_some_and(|cgroup| cgroup.ends_with(".service/init.scope")))
}

/// Returns a setting that needs the `SIGCHLD` of the main process. Without that, systemd notices only the empty cgroup, takes it
/// for a success, and does not wait for the main process at a stop (`main_pid_alien`, src/core/service.c).
fn needs_exit_status(unit: &Properties) -> Option<&'static str> {
    match (word(unit, "Restart"), word(unit, "KillMode")) {
        (_, "mixed" | "process") => Some("KillMode"),
        ("no" | "always", _) => hooks::among(unit)
            .into_iter()
            .find(|hook| *hook != "ExecStopPost"),
        _ => Some("Restart"),
    }
}

/// On the destination: returns why no manager of its user can take the service `name`. Only a service that `is_visiting` needs
/// one that outlives his sessions.
pub(super) fn missing_manager(name: &str, is_visiting: bool) -> io::Result<Option<Found>> {
    let manager @ Manager::User(uid) = Manager::of(name) else {
        return Ok(None);
    };
    let cause = match Account::of(&uid.to_string()) {
        Ok(user)
            if is_managed() && (login::lingers(&user)? || !is_visiting && manager.is_running()) =>
        {
            return Ok(None)
        }
        Ok(user) => format!(
            "its user must linger: run `loginctl enable-linger {}` there",
            user.name
        ),
        Err(error) => format!("its user needs an account there: {error}"),
    };
    Ok(Some(Found::new(
        &SERVICE_CONDITION,
        format!("{name} ({cause})"),
    )))
}

/// On the home of a temporarily drained workload: returns why this host could not take it back after a reboot.
pub fn missing_manager_at_home(name: &str) -> io::Result<Option<Found>> {
    let Manager::User(uid) = Manager::of(name) else {
        return Ok(None);
    };
    let user = Account::of(&uid.to_string())?;
    if login::lingers(&user)? {
        return Ok(None);
    }
    let object = format!(
        "{name} (on its way back after a reboot: run `loginctl enable-linger {}` on the source)",
        user.name
    );
    Ok(Some(Found::new(&SERVICE_CONDITION, object)))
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
    if !is_returning && let Some(difference) = unit.inputs.difference(&unit.own, workload)? {
        return Ok(Some(Found::new(&SERVICE_DIFFERS, difference)));
    }
    let unmet = conditions::unmet(Manager::of(name), &unit.conditions, &workload.items)?;
    Ok(unmet.map(|unmet| Found::new(&SERVICE_CONDITION, format!("{name} ({unmet})"))))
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
    fn only_some_settings_depend_on_how_the_main_process_ends() {
        for (unit, expected) in [
            ("Restart=no\nFailureAction=none\nExecStopPost=x", None),
            ("Restart=always\nKillMode=control-group", None),
            ("Restart=on-failure", Some("Restart")),
            ("Restart=always\nKillMode=mixed", Some("KillMode")),
            ("Restart=no\nOnFailure=mail.service", Some("OnFailure")),
        ] {
            assert_eq!(needs_exit_status(&parse(unit)), expected, "{unit}");
        }
    }
}
