// SPDX-License-Identifier: GPL-2.0
//! System daemons that serve the host itself. Every host has its own and needs them until shutdown, so a drain migrates
//! one only if it is named.

use crate::selection::Choice;
use crate::selection::Criteria;
use crate::selection::LeftAlone;
use pmig_agent::plumbing;
use pmig_agent::plumbing::is_system_daemon;
use pmig_agent::plumbing::SESSION_SLICE;
use pmig_host::process::ProcessFacts;
use pmig_runtime::systemd::service::name_of;

/// Returns whether a system daemon is selected only implicitly, by `--system` or by the cgroup of a slice.
fn is_unnamed_daemon(process: &ProcessFacts, criteria: &Criteria) -> bool {
    let unit = name_of(&process.cgroup);
    let names_unit = |cgroup: &String| unit.is_some() && name_of(cgroup) == unit;
    is_system_daemon(&process.cgroup)
        && !criteria.pids.contains(&process.pid)
        && !criteria.names_service(&process.cgroup)
        && !criteria.cgroups.iter().any(names_unit)
}

/// Deselects the host's own daemons in `choices`.
pub(crate) fn spare(choices: &mut [Choice], criteria: &Criteria) {
    for choice in choices {
        // Those that are left anyway too, so that the plan can tell which of them `--system` would take.
        let (Choice::Selected(process) | Choice::Left(process, LeftAlone::SystemDaemon)) = choice
        else {
            continue;
        };
        let why = match process.cgroup.as_str() {
            _ if !is_unnamed_daemon(process, criteria) => None,
            path if path.ends_with("/init.scope") => Some("it is part of a service manager"),
            path if path.split('/').any(|part| part == SESSION_SLICE) => {
                Some("it serves a user's session")
            }
            path => name_of(path).and_then(|unit| plumbing::role_of_process(unit, &process.comm)),
        };
        if let Some(why) = why {
            *choice = Choice::Left(process.clone(), LeftAlone::Plumbing(why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cgroups of processes below `/system.slice`, and their command names.
    const WORK: [(&str, &str); 8] = [
        ("redis.service", "redis-server"),
        ("supervisor.service", "supervisord"),
        ("rpc-gateway.service", "gateway"),
        ("backup.service", "tar"),
        ("docker-registry.service", "docker-registry"),
        ("systemd-nspawn@web.service/payload", "nginx"),
        ("cron.service", "started-at-boot"),
        ("pmig-agent.service", "arrived"),
    ];
    const PLUMBING: [(&str, &str); 8] = [
        ("ssh.service", "sshd"),
        ("chrony.service", "chronyd"),
        ("cron.service", "cron"),
        ("systemd-udevd.service/udev", "systemd-udevd"),
        ("dbus.service", "dbus-daemon"),
        ("system-getty.slice/getty@tty1.service", "agetty"),
        ("ifup@eth0.service", "dhclient"),
        ("lxc-monitord.service", "lxc-monitord"),
    ];

    /// Returns the PIDs that stay selected. They count from 0 in [`WORK`], and go on in [`PLUMBING`].
    fn selected(criteria: &Criteria) -> Vec<u32> {
        let system = WORK.iter().chain(&PLUMBING);
        let system = system.map(|(unit, comm)| (format!("/system.slice/{unit}"), *comm));
        let of_user = ["init.scope", "session.slice/pipewire.service"].map(|unit| {
            (
                format!("/user.slice/user-7.slice/user@7.service/{unit}"),
                "",
            )
        });
        let choice = |(pid, (cgroup, comm)): (u32, (String, &str))| {
            Choice::Selected(ProcessFacts {
                pid,
                cgroup,
                comm: comm.into(),
                ..ProcessFacts::default()
            })
        };
        let mut choices: Vec<Choice> = (0..).zip(system.chain(of_user)).map(choice).collect();
        spare(&mut choices, criteria);
        let pid = |choice| match choice {
            Choice::Selected(process) => Some(process.pid),
            _ => None,
        };
        choices.into_iter().filter_map(pid).collect()
    }

    #[test]
    fn everything_but_the_plumbing_is_work() {
        let system = Criteria {
            system: true,
            ..Criteria::default()
        };
        assert_eq!(selected(&system), Vec::from_iter(0..8));
        let slice = Criteria {
            cgroups: vec!["/system.slice".into()],
            ..Criteria::default()
        };
        assert_eq!(selected(&slice), Vec::from_iter(0..8));
    }

    #[test]
    fn plumbing_moves_if_it_is_named() {
        let named = Criteria {
            pids: vec![12],
            services: vec!["ssh".into()],
            cgroups: vec!["/system.slice/chrony.service".into()],
            ..Criteria::default()
        };
        assert_eq!(selected(&named)[8..], [8, 9, 12]);
    }
}
