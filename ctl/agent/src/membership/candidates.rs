// SPDX-License-Identifier: GPL-2.0
//! Lists the workloads that may join a group, by their cgroups. Asking each engine would take too long.

use crate::plumbing;
use pmig_discovery::surroundings::Inhabitants;
use pmig_host::process::in_cgroups;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_proto::Target;
use pmig_runtime::systemd::service;
use std::collections::BTreeMap;
use std::io;

pub(super) struct Candidate {
    pub(super) cgroup: String,
    pub(super) target: Target,
    /// At least one.
    pub(super) pids: Vec<u32>,
}

/// Returns the part of `cgroup` that is that of a system service or of root's container.
pub fn workload_cgroup(cgroup: &str) -> Option<&str> {
    let (mut end, mut service) = (0, None);
    for name in cgroup.split('/').skip(1) {
        let parent = cgroup.get(..end)?;
        end += 1 + name.len();
        if name == "user.slice" || name.starts_with("libpod-conmon-") {
            break;
        }
        if name.ends_with(".service") {
            // A quadlet's container is below its service.
            service = service.or(cgroup.get(..end));
        } else if parent == "/docker"
            || (!name.ends_with(".slice")
                && ["docker-", "libpod-", "lxc.payload."]
                    .iter()
                    .any(|prefix| name.starts_with(prefix)))
        {
            return cgroup.get(..end);
        }
    }
    service
}

pub(super) fn all() -> io::Result<Vec<Candidate>> {
    let mut processes = Vec::new();
    for (pid, _) in in_cgroups(|cgroup| workload_cgroup(cgroup).is_some())? {
        processes.extend(ProcessFacts::read(pid)?);
    }
    let mut candidates = among(&processes, &OwnProcess::read()?);
    candidates.retain(|candidate| match &candidate.target {
        Target::Unit(unit) => service::is_managed() && plumbing::role(unit).is_none(),
        _ => true,
    });
    Ok(candidates)
}

/// Returns the services among them, and the processes of all.
pub(crate) fn inhabitants() -> io::Result<Inhabitants> {
    let mut inhabitants = Inhabitants::default();
    for Candidate { target, pids, .. } in all()? {
        inhabitants.processes.extend(pids);
        if let Target::Unit(unit) = target {
            inhabitants.services.insert(unit);
        }
    }
    Ok(inhabitants)
}

fn among(processes: &[ProcessFacts], own: &OwnProcess) -> Vec<Candidate> {
    let mut cgroups = BTreeMap::<&str, Vec<&ProcessFacts>>::new();
    for process in processes.iter().filter(|process| !process.is_keeper()) {
        if let Some(cgroup) = workload_cgroup(&process.cgroup) {
            cgroups.entry(cgroup).or_default().push(process);
        }
    }
    let candidate = |(cgroup, processes): (&str, Vec<&ProcessFacts>)| {
        let pids: Vec<u32> = processes.iter().map(|process| process.pid).collect();
        let runs_pmig = processes
            .iter()
            .any(|process| process.executable == own.executable);
        let target = match cgroup
            .rsplit('/')
            .next()
            .filter(|name| name.ends_with(".service"))
        {
            // A job of systemd-run, the agent, or what has asked for the migration.
            Some(unit) if unit.starts_with("run-") || runs_pmig => return None,
            Some(unit) => Target::Unit(unit.to_owned()),
            None => {
                let roots = processes
                    .iter()
                    .filter(|process| !pids.contains(&process.parent));
                Target::Process(
                    roots
                        .min_by_key(|process| process.namespace_pids.last())?
                        .pid,
                )
            }
        };
        Some(Candidate {
            cgroup: cgroup.to_owned(),
            target,
            pids,
        })
    };
    cgroups.into_iter().filter_map(candidate).collect()
}

/// Returns whether a process in `cgroup` is part of a container of root.
pub fn is_in_container(cgroup: &str) -> bool {
    workload_cgroup(cgroup).is_some_and(|cgroup| !cgroup.ends_with(".service"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_and_containers_are_candidates_but_no_jobs_or_logins() {
        let host = [
            ("/lxc.payload.web/system.slice/cron.service", 11, "cron"),
            ("/lxc.payload.web/init.scope", 1, "init"),
            ("/system.slice/docker-1f.scope", 1, "redis"),
            (
                "/system.slice/docker-registry.service/worker",
                1,
                "registry",
            ),
            ("/system.slice/quadlet.service/libpod-payload-2e", 1, "app"),
            ("/machine.slice/libpod-conmon-3d.scope", 1, "conmon"),
            ("/system.slice/run-u7.service", 1, "job"),
            ("/system.slice/deploy.service", 1, "pmigctl"),
            (
                "/user.slice/user-7.slice/user@7.service/libpod-4c.scope",
                1,
                "app",
            ),
            ("/", 1, "job"),
        ];
        let process = |(pid, (cgroup, parent, program)): (u32, (&str, u32, &str))| ProcessFacts {
            pid,
            parent,
            cgroup: cgroup.into(),
            executable: program.into(),
            ..ProcessFacts::default()
        };
        let own = OwnProcess {
            executable: "pmigctl".into(),
            ..OwnProcess::default()
        };
        let found = among(&Vec::from_iter((10..).zip(host).map(process)), &own);
        assert_eq!(found[0].cgroup, "/lxc.payload.web");
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|candidate| candidate.target)),
            [
                Target::Process(11),
                Target::Process(12),
                Target::Unit("docker-registry.service".into()),
                Target::Process(14)
            ]
        );
    }
}
