// SPDX-License-Identifier: GPL-2.0
//! Finds the workload that a target is, and its data.

use crate::config::Config;
use crate::host::common::members;
use crate::host::machine::HostMachine;
use crate::machine::Machine;
use crate::plan::Plan;
use nix::unistd::geteuid;
use pmig_core::obstacle::surroundings::LOCAL_CLIENTS;
use pmig_discovery::surroundings;
use pmig_discovery::Discovery;
use pmig_discovery::Overrides;
use pmig_host::found::Found;
use pmig_host::view::on_host;
use pmig_host::workload::Workload;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_runtime::adapters::RUNTIMES;
use pmig_runtime::lifecycle;
use pmig_runtime::lifecycle::unit::ContainerUnit;
use pmig_runtime::runtime::Supervised;
use pmig_runtime::systemd::obstacles::missing_manager_at_home;
use pmig_runtime::systemd::triggers;
use pmig_switchover::Workloads;

/// Returns what the administrator has said about the data of `name`.
pub(super) fn overrides_of(config: &Config, plan: &Plan, name: &str) -> Overrides {
    let mut overrides = config.data(name);
    // A flag overrules the setting.
    overrides
        .added
        .retain(|path| !plan.request.left_dirs.contains(path));
    overrides
        .excluded
        .retain(|path| !plan.request.copy_dirs.contains(path));
    overrides.added.extend_from_slice(&plan.request.copy_dirs);
    overrides
        .excluded
        .extend_from_slice(&plan.request.left_dirs);
    overrides
}

/// Adds the choices of the host that has `drained` a workload, so that it gets the same data back.
fn inherit(overrides: &mut Overrides, drained: Workload) {
    let named = [&overrides.added[..], &overrides.excluded[..]].concat();
    // The workload may have deleted one.
    let added = drained
        .added
        .into_iter()
        .filter(|path| on_host(path).try_exists().unwrap_or(true));
    overrides
        .added
        .extend(added.filter(|path| !named.contains(path)));
    overrides.excluded.extend(
        drained
            .left
            .into_iter()
            .filter(|path| !named.contains(path)),
    );
}

impl HostMachine {
    /// Returns the service or container that root has named, with its data. That walks directories, so the processes must be running.
    pub(crate) fn discover(&self, plan: &Plan) -> Result<Option<Discovery>, Failure> {
        match &plan.member {
            Some(member) => Ok(member.discovery.clone()),
            None => self.discover_with(plan, |overrides| overrides),
        }
    }

    /// Like [`Self::discover`], with the overrides that `adjust` returns.
    pub(super) fn discover_with(
        &self,
        plan: &Plan,
        adjust: impl Fn(Overrides) -> Overrides,
    ) -> Result<Option<Discovery>, Failure> {
        let discovery = self.apply_rules(plan, &adjust)?;
        let (Some(found), Some(state), true) =
            (&discovery, self.state_directory(), geteuid().is_root())
        else {
            return Ok(discovery);
        };
        let missed = Workloads::new(state)
            .missed_by(&found.workload)
            .map_err(system_error("finding its data"))?;
        if missed.is_empty() {
            return Ok(discovery);
        }
        self.apply_rules(plan, |mut overrides| {
            overrides.added.extend_from_slice(&missed);
            adjust(overrides)
        })
    }

    fn apply_rules(
        &self,
        plan: &Plan,
        adjust: impl Fn(Overrides) -> Overrides,
    ) -> Result<Option<Discovery>, Failure> {
        if plan.user.is_some() {
            return Ok(None);
        }
        let (pids, mut supervised) = (members(&plan.request.target)?, Supervised::default());
        for runtime in RUNTIMES {
            runtime.survey(&pids, &mut supervised)?;
        }
        let failed = system_error("finding its data");
        let overrides = |name: &str| {
            let mut overrides = overrides_of(&self.config.read()?, plan, name);
            overrides.watches = plan.takes_data() && geteuid().is_root();
            if let Some(state) = self.state_directory().filter(|_| geteuid().is_root()) {
                let arrived = Workloads::new(state).resident(name).map_err(&failed)?;
                if let Some(drained) = arrived.filter(|arrived| arrived.returns_to.is_some()) {
                    inherit(&mut overrides, drained);
                    overrides.visits_since =
                        Some(Workloads::new(state).recorded_at(name).map_err(&failed)?);
                }
            }
            Ok::<_, Failure>(adjust(overrides))
        };
        let is_migration = !plan.is_checkpoint();
        let mut container_unit = None;
        let mut discovery = match (&supervised.container, &supervised.services[..]) {
            (Some(container), _) if container.image.odd.is_none() => {
                let candidates = lifecycle::data::candidates(container, pids[0], is_migration)
                    .map_err(&failed)?;
                let Some((mut items, notes)) = candidates else {
                    return Ok(None);
                };
                let name = lifecycle::data::workload_name(&container.image);
                if is_migration && container.image.engine.user().is_none() {
                    container_unit = Some(
                        ContainerUnit::of(container, plan.protects_parent(), &mut items)
                            .map_err(&failed)?,
                    );
                }
                // Root places no data for a rootless container.
                let overrides = match container.image.engine.user() {
                    None => overrides(&name)?,
                    Some(_) => Default::default(),
                };
                pmig_discovery::of_container(&name, &pids, items, &overrides).and_then(
                    |mut discovery| {
                        discovery.found.extend(notes);
                        if is_migration {
                            discovery.workload.networks =
                                lifecycle::data::networks(&container.image)?;
                        }
                        Ok(discovery)
                    },
                )
            }
            (None, [service]) if !service.is_parted => {
                pmig_discovery::of_service(&service.name, &pids, &overrides(&service.name)?)
            }
            _ => return Ok(None),
        }
        .map_err(&failed)?;
        if let Some(unit) = container_unit {
            discovery.found.extend(unit.assign(&mut discovery.workload));
        }
        if let Some(workloads) = self
            .state_directory()
            .filter(|_| is_migration)
            .map(Workloads::new)
        {
            workloads
                .identify(&mut discovery.workload)
                .map_err(&failed)?;

            // It returns to the first node that has drained it.
            if discovery.workload.returns_to.is_none() {
                discovery.workload.returns_to.clone_from(&plan.returns_to);
                if plan.returns_to.is_some() {
                    let missing = missing_manager_at_home(&discovery.workload.name);
                    discovery.found.extend(missing.map_err(&failed)?);
                }
            }
            discovery.found.extend(
                workloads
                    .check_departure(&discovery.workload)
                    .map_err(&failed)?,
            );
        }
        if is_migration {
            triggers::describe(&mut discovery.workload, &pids).map_err(&failed)?;
        } else {
            discovery.found.extend(discovery.references.uncompared());
        }
        let image = supervised.container.as_ref().map(|own| &own.image);
        if is_migration && geteuid().is_root() {
            let published = image.map_or(&[][..], |own| &own.ports);
            self.inhabitants()
                .and_then(|others| {
                    surroundings::describe(
                        &mut discovery.workload,
                        discovery.references.clone(),
                        &pids,
                        published,
                        &others,
                    )
                })
                .map_err(system_error("its surroundings"))?;
            // The agent has no key with which it could log in there later.
            if plan.request.is_by_ssh() && !discovery.workload.maildrops.is_empty() {
                let object = "the command sendmail, whose mail is passed on only within a cluster, and not over ssh";
                discovery.found.push(Found::new(&LOCAL_CLIENTS, object));
            }
        }
        Ok(Some(discovery))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn a_drained_workload_keeps_its_data_settings_unless_they_are_overruled() {
        let drained = Workload {
            added: ["/usr", "/etc", "/deleted"].map(Into::into).into(),
            left: vec!["/cache".into()],
            ..Workload::default()
        };
        let mut overrides = Overrides {
            excluded: vec!["/etc".into()],
            ..Overrides::default()
        };
        inherit(&mut overrides, drained);
        assert_eq!(overrides.added, [Path::new("/usr")]);
        assert_eq!(overrides.excluded, ["/etc", "/cache"].map(Path::new));
    }
}
