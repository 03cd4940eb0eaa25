// SPDX-License-Identifier: GPL-2.0
//! The services and containers of a drain. They are one group, since an idle client has no connection that would tell.

use crate::selection::pod_of;
use crate::selection::Choice;
use pmig_agent::config::Config;
use pmig_agent::membership::belonging_to;
use pmig_agent::membership::candidates::is_in_container;
use pmig_agent::membership::candidates::workload_cgroup;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree::is_below;
use pmig_host::process_tree::lineage;
use pmig_host::unit_name;
use pmig_proto::Target;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Properties;
use pmig_runtime::systemd::service;
use pmig_runtime::systemd::service::Service;
use std::collections::HashSet;
use std::io;

/// A service, a container or a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub(crate) name: String,
    pub(crate) target: Target,
    /// The process that stands for it in the report.
    pub(crate) pid: u32,
    pub(crate) cgroup: String,
}

/// Returns the services and containers among the `roots` of the selected trees, and those that belong to them by `config`.
pub fn find(roots: &[&ProcessFacts], config: Option<&Config>) -> io::Result<Vec<Member>> {
    let (mut members, mut targets) = (Vec::new(), Vec::new());
    for root in roots {
        if is_in_container(&root.cgroup) {
            targets.push(Target::Process(root.pid));
        } else if let Some(member) =
            service_of(root)?.filter(|member| !targets.contains(&member.target))
        {
            targets.push(member.target.clone());
            members.push(member);
        }
    }
    let mut in_pods = Vec::new();
    for linked in belonging_to(&targets, config)? {
        let is_known = in_pods.contains(&linked.pid)
            || members.iter().any(|member| member.target == linked.target);
        if !is_known
            && !matches!(&linked.target, Target::Unit(unit) if main_process(unit)?.is_none())
        {
            in_pods.extend(linked.pod);
            members.push(Member {
                name: linked.name,
                target: linked.target,
                pid: linked.pid,
                cgroup: linked.cgroup,
            });
        }
    }
    Ok(members)
}

/// Returns the names of the workloads that belong to `member`, and of the services that its unit wants or is ordered after:
/// an idle client has no connection to its server.
pub fn links(member: &Target, config: &Config) -> io::Result<Vec<String>> {
    let linked = belonging_to(std::slice::from_ref(member), Some(config))?;
    let mut names: Vec<String> = linked.into_iter().map(|linked| linked.name).collect();
    if let Target::Unit(unit) = member {
        let words = |unit: &str, wanted| {
            let found = properties(Some(unit), wanted)?;
            let all = found.values().flat_map(|list| list.split(' '));
            let services = all.filter(|name| name.ends_with(".service"));
            io::Result::Ok(Vec::from_iter(services.map(str::to_owned)))
        };
        // `postgresql.service` only stands for its clusters.
        for needed in words(unit, "Requires,Wants,After")? {
            names.extend(words(&needed, "Id,ConsistsOf")?);
        }
    }
    Ok(names)
}

/// Returns the service whose main process is `root`. One that is still starting counts, so that it holds the others back.
fn service_of(root: &ProcessFacts) -> io::Result<Option<Member>> {
    if let Some((_, cgroup)) = unit_name::user_service(&root.cgroup) {
        // A user's manager that does not answer must not end the drain. The check of the process as a job reports it.
        let found = service::among(&[root.pid]).unwrap_or_else(|error| {
            tracing::warn!(%error, pid = root.pid, "cannot tell whether it is a service");
            Vec::new()
        });
        let Some(Service { name, .. }) = found.into_iter().next() else {
            return Ok(None);
        };
        return Ok(main_process(&name)?.map(|_| Member {
            target: Target::Unit(name.clone()),
            name,
            pid: root.pid,
            cgroup: cgroup.to_owned(),
        }));
    }
    let cgroup = workload_cgroup(&root.cgroup).filter(|_| service::is_managed());
    let Some((cgroup, unit)) = cgroup.zip(service::name_of(&root.cgroup)) else {
        return Ok(None);
    };
    let is_main = |main: &u32| *main == 0 || lineage(*main).contains(&root.pid);
    Ok(main_process(unit)?.filter(is_main).map(|_| Member {
        name: unit.to_owned(),
        target: Target::Unit(unit.to_owned()),
        pid: root.pid,
        cgroup: cgroup.to_owned(),
    }))
}

/// Returns 0 for a service that starts or runs without one, and `None` for a transient unit, which is a job.
fn main_process(unit: &str) -> io::Result<Option<u32>> {
    Ok(main_process_in(&properties(
        Some(unit),
        "Transient,MainPID,ActiveState,SubState",
    )?))
}

fn main_process_in(unit: &Properties) -> Option<u32> {
    let is_up = word(unit, "SubState") == "running" || word(unit, "ActiveState") == "activating";
    let main = word(unit, "MainPID").parse().ok();
    main.filter(|main| word(unit, "Transient") != "yes" && (*main != 0 || is_up))
}

/// Drops the members that have an `excepted` process, and takes the processes of the others out of `choices`. Returns each
/// member with the number of its processes.
pub(super) fn extract(
    members: Vec<Member>,
    choices: &mut Vec<Choice>,
    processes: &[ProcessFacts],
    excepted: &HashSet<u32>,
) -> Vec<(Member, usize)> {
    let mut extracted = Vec::new();
    for member in members {
        let pod = pod_of(&member.cgroup);
        let is_inside = |process: &ProcessFacts| {
            is_below(&process.cgroup, &member.cgroup)
                || pod.is_some()
                    && pod_of(&process.cgroup) == pod
                    && is_in_container(&process.cgroup)
        };
        let pids: HashSet<u32> = processes
            .iter()
            .filter(|process| is_inside(process))
            .map(|process| process.pid)
            .collect();
        if !pids.is_disjoint(excepted) {
            continue;
        }
        // Its descendants go with it, whatever their cgroup.
        let pids = with_descendants(pids, processes);
        choices.retain(|choice| !matches!(choice, Choice::Selected(process) | Choice::Left(process, _) if pids.contains(&process.pid)));
        extracted.push((member, pids.len()));
    }
    extracted
}

fn with_descendants(mut pids: HashSet<u32>, processes: &[ProcessFacts]) -> HashSet<u32> {
    while let Some(child) = processes
        .iter()
        .find(|process| pids.contains(&process.parent) && !pids.contains(&process.pid))
    {
        pids.insert(child.pid);
    }
    pids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forking_service_is_a_member_while_it_starts() {
        for (active, sub, expected) in [
            ("activating", "start", Some(0)),
            ("active", "running", Some(0)),
            ("active", "exited", None),
        ] {
            let unit = [("MainPID", "0"), ("ActiveState", active), ("SubState", sub)];
            let unit =
                Properties::from(unit.map(|(name, value)| (name.to_owned(), value.to_owned())));
            assert_eq!(main_process_in(&unit), expected, "{sub}");
        }
    }
}
