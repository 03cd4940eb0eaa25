// SPDX-License-Identifier: GPL-2.0
//! Splits a request into a plan for each member of its group.

use crate::config::Config;
use crate::host::machine::HostMachine;
use crate::host::source::workload::overrides_of;
use crate::membership::shared_data::assign_carriers;
use crate::membership::Linked;
use crate::membership::Search;
use crate::plan::MemberPlan;
use crate::plan::Plan;
use crate::siblings::MAX_MEMBERS;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_discovery::Discovery;
use pmig_discovery::Overrides;
use pmig_host::found::Found;
use pmig_host::workload::DataItem;
use pmig_host::workload::Member;
use pmig_host::workload::Treatment;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::Target;
use pmig_runtime::systemd::service;
use pmig_runtime::targets;
use std::iter;
use std::net::IpAddr;
use std::path::PathBuf;

fn refusal(text: String) -> Failure {
    Failure::new(FailureCode::NotMovable, text)
}

/// Fails for a service whose processes would move without their unit and data.
fn require_main_process(target: &Target) -> Result<(), Failure> {
    match target {
        Target::Unit(unit)
            if service::awaits_main_process(unit).map_err(system_error("the service"))? =>
        {
            let text = "it is still starting: try again once it is active";
            Err(Failure::new(FailureCode::Busy, text).of_member(unit))
        }
        _ => Ok(()),
    }
}

impl HostMachine {
    /// See [`crate::machine::Machine::members`].
    pub(crate) fn plan_members(&self, plan: &Plan) -> Result<Vec<Plan>, Failure> {
        let mut members = self.find_members(plan)?;
        let named = match &members[..] {
            [] | [_] => return Ok(Vec::new()),
            [first, ..] => first.pid,
        };
        if members.len() > MAX_MEMBERS {
            return Err(refusal(format!(
                "a group has at most {MAX_MEMBERS} members: name fewer, and add --only"
            )));
        }
        // The same order on the way back finds the same earlier copies. Containers take longest to create.
        members.sort_by_cached_key(|member| {
            (
                matches!(member.target, Target::Unit(_)),
                member.pod.iter().min().copied(),
                member.name.clone(),
            )
        });
        let discoveries = self.discover_together(plan, &members)?;
        let shares_data = items(&discoveries).any(|item| item.carrier.is_some());
        let addresses = addresses_of(&self.config.read()?, &members)?;
        // Services are prepared at once, so that they share systemd's reloads.
        let containers =
            members.partition_point(|member| !matches!(member.target, Target::Unit(_)));
        let of_containers = items(&discoveries[..containers]).map(|item| item.path.clone());
        let of_containers = Vec::from_iter(of_containers);
        let mut plans = Vec::new();
        for (index, (member, discovery)) in members.iter().zip(discoveries).enumerate() {
            let first_of_pod = members
                .iter()
                .position(|other| member.pod.contains(&other.pid));
            // Each container lists its pod in its own order, and that of the named one counts.
            let leader = members
                .iter()
                .filter(|other| member.pod.contains(&other.pid))
                .min_by_key(|other| other.pid != named)
                .and_then(|other| other.pod.first().copied())
                .unwrap_or(member.pid);
            let mut own = plan_for(plan, member);
            own.is_follower = leader != member.pid;
            own.request.addresses.extend(&addresses);
            let shares_with_container = items(std::slice::from_ref(&discovery)).any(|item| {
                let overlaps = |other: &PathBuf| item.covers(other) || item.path.starts_with(other);
                of_containers.iter().any(overlaps)
            });
            own.member = Some(MemberPlan {
                name: member.name.clone(),
                is_named: member.pid == named,
                reason: member.reason.clone(),
                targets: members.iter().map(|member| member.target.clone()).collect(),
                predecessors: first_of_pod
                    .filter(|_| !shares_data)
                    .unwrap_or(index.min(containers)),
                pod_size: member.pod.len().max(1),
                shares_data,
                shares_with_container,
                discovery,
            });
            plans.push(own);
        }
        Ok(plans)
    }

    fn find_members(&self, plan: &Plan) -> Result<Vec<Linked>, Failure> {
        let (mut search, failed) = (Search::default(), system_error("finding its group"));
        for target in iter::once(&plan.request.target).chain(&plan.request.companions) {
            require_main_process(target)?;
            if plan.user.is_some() || !search.add(target, None).map_err(&failed)? {
                return match plan.request.companions.is_empty() {
                    true => Ok(Vec::new()),
                    false => Err(refusal(format!("{target} cannot move in a group, which takes only the running services and containers of root"))),
                };
            }
        }
        if !plan.request.targets_only && !plan.is_unattended {
            let config = self.config.read()?;
            search
                .extend(&config, &plan.request.addresses, &|name| {
                    overrides_of(&config, plan, name)
                })
                .map_err(&failed)?;
        }
        let members = search.into_members();
        for added in members.iter().filter(|member| member.reason.is_some()) {
            require_main_process(&added.target)?;
        }
        Ok(members)
    }

    fn discover_together(
        &self,
        plan: &Plan,
        members: &[Linked],
    ) -> Result<Vec<Option<Discovery>>, Failure> {
        let discover = |member: &Linked, written: &[PathBuf], claimed: &[PathBuf]| {
            let found = self.discover_with(&plan_for(plan, member), |overrides| Overrides {
                group: members.iter().map(|member| member.cgroup.clone()).collect(),
                written_by_group: written.to_vec(),
                claimed_by_group: claimed.to_vec(),
                ..overrides
            });
            found.map_err(|failure| failure.of_member(&member.name))
        };
        let mut all = members
            .iter()
            .map(|member| discover(member, &[], &[]))
            .collect::<Result<Vec<_>, _>>()?;
        let moved = items(&all).filter(|item| item.treatment == Treatment::Moved);
        let written: Vec<PathBuf> = moved.map(|item| item.path.clone()).collect();
        let must_move = |item: &DataItem| {
            item.treatment == Treatment::Copied
                && !written.contains(&item.path)
                && written.iter().any(|path| item.covers(path))
        };
        let certain = items(&all).filter(|item| item.doubt.is_none());
        let claimed = Vec::from_iter(certain.map(|item| item.path.clone()));
        // Another member may carry all the files of such a directory.
        let may_be_claimed = |risk: &Found| {
            let holds_item = |path| claimed.iter().any(|item| item.starts_with(path));
            risk.obstacle == &DATA_UNCLAIMED && risk.path().is_some_and(holds_item)
        };
        for (member, discovery) in members.iter().zip(&mut all) {
            if discovery.as_ref().is_some_and(|own| {
                own.workload.items.iter().any(must_move) || own.found.iter().any(may_be_claimed)
            }) {
                *discovery = discover(member, &written, &claimed)?;
            }
        }
        pmig_discovery::reconcile_group(&mut all);
        pmig_discovery::join_surroundings(&mut all);
        assign_carriers(&mut Vec::from_iter(
            all.iter_mut().flatten().map(|found| &mut found.workload),
        ))
        .map_err(refusal)?;
        for Discovery {
            workload, found, ..
        } in all.iter_mut().flatten()
        {
            workload.group.extend(members.iter().map(|member| Member {
                name: member.name.clone(),
                cgroup: member.cgroup.clone(),
            }));
            // The carrier says what becomes of them.
            for item in workload.items.iter().filter(|item| item.carrier.is_some()) {
                found.retain(|note| note.refuses() || note.path() != Some(&item.path));
            }
        }
        Ok(all)
    }
}

fn plan_for(plan: &Plan, member: &Linked) -> Plan {
    let mut plan = plan.with_target(member.target.clone());
    plan.request.companions.clear();
    plan
}

fn items(all: &[Option<Discovery>]) -> impl Iterator<Item = &DataItem> {
    all.iter().flatten().flat_map(|found| &found.workload.items)
}

/// Returns the addresses that `config` gives to any member. The others may have sockets on them too.
fn addresses_of(config: &Config, members: &[Linked]) -> Result<Vec<IpAddr>, Failure> {
    let mut all = Vec::new();
    for (bearer, addresses) in config.addresses() {
        let pids = targets::roots(bearer).map_err(system_error("the owner of an address"))?;
        if members.iter().any(|member| pids.contains(&member.pid)) {
            all.extend(addresses);
        }
    }
    Ok(all)
}
