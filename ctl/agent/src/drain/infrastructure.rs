// SPDX-License-Identifier: GPL-2.0
//! System daemons that serve the host itself. Every host has its own and needs them until shutdown, so a drain migrates
//! one only if it is named.
//!
//! They are recognised by the role that their units declare, not by name.

use crate::drain::selection::is_system_daemon;
use crate::drain::selection::Choice;
use crate::drain::selection::Criteria;
use crate::drain::selection::LeftAlone;
use crate::drain::selection::SESSION_SLICE;
use crate::host_role::role;
use crate::host_role::PROPERTIES;
use nix::unistd::geteuid;
use pmig_host::process::ProcessFacts;
use pmig_runtime::systemd::manager::Properties;
use pmig_runtime::systemd::service::is_managed;
use pmig_runtime::systemd::service::name_of;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::io;

/// Returns whether a system daemon is selected only implicitly, by `--system` or by the cgroup of a slice.
fn is_unnamed_daemon(process: &ProcessFacts, criteria: &Criteria) -> bool {
    let unit = name_of(&process.cgroup);
    let names_unit = |cgroup: &String| unit.is_some() && name_of(cgroup) == unit;
    is_system_daemon(&process.cgroup)
        && !criteria.pids.contains(&process.pid)
        && !criteria.names_service(&process.cgroup)
        && !criteria.cgroups.iter().any(names_unit)
}

/// Deselects the host's own daemons in `choices`, and returns the reasons by PID. `ask` queries systemd for unit
/// properties.
pub(crate) fn spare(
    choices: &mut [Choice],
    criteria: &Criteria,
    ask: impl FnOnce(&[&str], &str) -> io::Result<Vec<Properties>>,
) -> io::Result<HashMap<u32, &'static str>> {
    let may_ask = geteuid().is_root() && is_managed();
    let daemon = |choice: &Choice| match choice {
        Choice::Selected(process) if is_unnamed_daemon(process, criteria) => Some(process.clone()),
        // So that the plan can tell which of them `--system` would take. Only root can ask.
        Choice::Left(process, LeftAlone::SystemDaemon)
            if may_ask && is_unnamed_daemon(process, criteria) =>
        {
            Some(process.clone())
        }
        _ => None,
    };
    let daemons: Vec<ProcessFacts> = choices.iter().filter_map(daemon).collect();
    let names: BTreeSet<&str> = daemons
        .iter()
        .filter_map(|one| name_of(&one.cgroup))
        .collect();
    let names: Vec<&str> = names.into_iter().collect();
    let units = ask(&names, PROPERTIES)?;
    let units: HashMap<&str, Properties> = names.into_iter().zip(units).collect();
    let mut spared = HashMap::new();
    for choice in choices {
        let Some(process) = daemon(choice) else {
            continue;
        };
        let why = match process.cgroup.as_str() {
            path if path.ends_with("/init.scope") => Some("it is part of a service manager"),
            path if path.split('/').any(|part| part == SESSION_SLICE) => {
                Some("it serves a user's session")
            }
            _ => name_of(&process.cgroup).and_then(|name| role(units.get(name)?)),
        };
        if let Some(why) = why {
            spared.insert(process.pid, why);
            *choice = Choice::Left(process, LeftAlone::SystemDaemon);
        }
    }
    Ok(spared)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cgroups, each with the property that distinguishes its unit from an ordinary one. The PID of each is its index.
    const HOST: [(&str, (&str, &str)); 15] = [
        (
            "/system.slice/redis.service",
            ("Before", "multi-user.target"),
        ),
        ("/system.slice/web.service", ("TriggeredBy", "web.socket")),
        ("/system.slice/pmig-agent.service", ("KillMode", "process")),
        (
            "/system.slice/udevd.service/udev",
            ("DefaultDependencies", "no"),
        ),
        ("/system.slice/dbus.service", ("TriggeredBy", "dbus.socket")),
        (
            "/system.slice/logind.service",
            ("BusName", "org.freedesktop.login1"),
        ),
        ("/system.slice/ssh.service", ("KillMode", "process")),
        (
            "/system.slice/chrony.service",
            ("Before", "a.target time-sync.target"),
        ),
        (
            "/system.slice/system-getty.slice/getty@tty1.service",
            ("TTYPath", "/dev/tty1"),
        ),
        (
            "/system.slice/qemu-guest-agent.service",
            ("BindsTo", "dev-vport.device"),
        ),
        (
            "/user.slice/user-7.slice/user@7.service/init.scope",
            ("KillMode", "mixed"),
        ),
        (
            "/user.slice/user-7.slice/user@7.service/session.slice/dbus.service",
            ("KillMode", "mixed"),
        ),
        (
            "/system.slice/smartmontools.service",
            (
                "Conditions",
                r#"("ConditionVirtualization", false, false, "no", 1)"#,
            ),
        ),
        ("/system.slice/phpsessionclean.service", ("Type", "oneshot")),
        (
            "/system.slice/lxc-monitord.service",
            ("ExecStart", r#"("/usr/libexec/lxc/lxc-monitord", [])"#),
        ),
    ];

    fn selected(criteria: &Criteria) -> Vec<u32> {
        let choice = |(pid, (cgroup, _)): (u32, (&str, _))| {
            Choice::Selected(ProcessFacts {
                pid,
                cgroup: cgroup.into(),
                ..ProcessFacts::default()
            })
        };
        let mut choices: Vec<Choice> = (0..).zip(HOST).map(choice).collect();
        let unit = |name: &&str| {
            let found = HOST.iter().find(|one| name_of(one.0) == Some(name));
            let (_, (key, value)) = found.expect("a unit of the host");
            Properties::from([(key.to_string(), value.to_string())])
        };
        let ask = |names: &[&str], _: &str| Ok(names.iter().map(unit).collect());
        spare(&mut choices, criteria, ask).expect("answers");
        let pid = |choice| match choice {
            Choice::Selected(process) => Some(process.pid),
            _ => None,
        };
        choices.into_iter().filter_map(pid).collect()
    }

    #[test]
    fn what_belongs_to_the_host_stays() {
        let system = Criteria {
            system: true,
            ..Criteria::default()
        };
        assert_eq!(selected(&system), [0, 1, 2]);
        let slice = Criteria {
            cgroups: vec!["/system.slice".into()],
            ..Criteria::default()
        };
        assert_eq!(selected(&slice), [0, 1, 2]);
    }

    #[test]
    fn unless_it_is_named() {
        let named = Criteria {
            pids: vec![4],
            services: vec!["ssh".into()],
            cgroups: vec!["/system.slice/chrony.service".into()],
            ..Criteria::default()
        };
        assert_eq!(selected(&named), [0, 1, 2, 4, 6, 7]);
    }
}
