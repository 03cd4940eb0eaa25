// SPDX-License-Identifier: GPL-2.0
//! Finds the workload that a target is, and its data.

use crate::config::Config;
use crate::host::common::members;
use crate::host::machine::HostMachine;
use crate::machine::Machine;
use crate::plan::Plan;
use pmig_discovery::Discovery;
use pmig_discovery::Overrides;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_runtime::container;
use pmig_runtime::runtime::Supervised;
use pmig_runtime::runtime::RUNTIMES;
use pmig_switchover::Workloads;

/// Returns what the administrator has said about the data of `name`.
pub(super) fn overrides_of(config: &Config, plan: &Plan, name: &str) -> Overrides {
    let mut overrides = config.data(name);
    // A flag overrules the setting.
    overrides
        .added
        .retain(|path| !plan.left_dirs.contains(path));
    overrides
        .excluded
        .retain(|path| !plan.options.copy_dirs.contains(path));
    overrides.added.extend_from_slice(&plan.options.copy_dirs);
    overrides.excluded.extend_from_slice(&plan.left_dirs);
    overrides
}

impl HostMachine {
    /// Returns the service or container that root has named, with its data. That walks directories, so the processes must be running.
    pub(crate) fn discover(&self, plan: &Plan) -> Result<Option<Discovery>, Failure> {
        match plan.grouped() {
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
        if plan.user.is_some() {
            return Ok(None);
        }
        let (pids, mut supervised) = (members(&plan.target)?, Supervised::default());
        for runtime in RUNTIMES {
            runtime.survey(&pids, &mut supervised)?;
        }
        let failed = system_error("finding its data");
        let overrides =
            |name: &str| Ok::<_, Failure>(adjust(overrides_of(&self.config.read()?, plan, name)));
        let mut discovery = match (&supervised.container, &supervised.services[..]) {
            (Some(container), _) if plan.replicates && container.image.odd.is_none() => {
                let has_maintenance = plan.has_maintenance && !plan.options.is_checkpoint;
                let candidates = container::data::candidates(container, pids[0], has_maintenance)
                    .map_err(&failed)?;
                let Some((items, notes)) = candidates else {
                    return Ok(None);
                };
                let name = container::data::workload_name(&container.image);
                // Root places no data for a rootless container.
                let overrides = match container.image.engine.user() {
                    None => overrides(&name)?,
                    Some(_) => Default::default(),
                };
                pmig_discovery::of_container(&name, &pids, items, &overrides).and_then(
                    |mut discovery| {
                        discovery.found.extend(notes);
                        if has_maintenance {
                            discovery.workload.networks =
                                container::networks::of(&container.image)?;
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
        if let Some(workloads) = self
            .state_directory()
            .filter(|_| plan.replicates && !plan.options.is_checkpoint)
            .map(Workloads::new)
        {
            workloads
                .identify(&mut discovery.workload)
                .map_err(&failed)?;
            discovery.found.extend(
                workloads
                    .check_departure(&discovery.workload)
                    .map_err(&failed)?,
            );
        }
        Ok(Some(discovery))
    }
}
