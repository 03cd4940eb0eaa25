// SPDX-License-Identifier: GPL-2.0
//! Separates the restore helper from a first vessel that becomes another process: an init, a recalled deputy, or the proxy.

use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;
use pmig_host::process::cgroup_directory;
use pmig_image::tree::Tree;
use pmig_resources::engine::needs::Needs;
use pmig_resources::engine::proxy::Proxy;
use pmig_resources::engine::proxy::ProxyTerminal;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::clone_flags;
use pmig_vessels::distant_pids::DistantPids;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_vessels::vessel::Vessel;

impl TreeRestorer {
    /// Returns whether the restore helper is still the init of the PID namespace.
    pub(super) fn is_helper_init(&self) -> bool {
        self.own.is_init && self.restore_helper.own_pid() == 1
    }

    /// Has the first vessel fork the restore helper, with `pid` unless that is 0. Returns the first vessel, which shares its fd
    /// table and its `fs_struct` with the helper.
    pub(super) fn fork_helper(&mut self, pid: u32) -> Result<Vessel, VesselError> {
        self.separate(pid, clone_flags::HELPER_CLONE_FLAGS)
    }

    /// Turns the first vessel into the proxy. The restore helper inherits its session, process group and terminal.
    pub(super) fn start_proxy(
        &mut self,
        tree: &Tree,
        needs: &Needs,
        options: &SpawnOptions,
    ) -> Result<(), VesselError> {
        *self.store.states.get_mut() = ProxyTerminal::open(&self.restore_helper, needs)?;
        self.has_terminal = needs.proxy.is_some_and(|proxy| proxy.has_terminal);
        self.restore_helper.relax_limits(needs.limit())?;
        // The cgroup of the processes is theirs alone.
        let agents = || cgroup_directory(std::process::id());
        let cgroup = || options.proxy_cgroup.clone().map_or_else(agents, Ok);
        let cgroup = self.group.is_some().then(cgroup).transpose();
        let cgroup = cgroup.map_err(VesselError::agent("read the cgroup of the agent"))?;
        let pid = DistantPids::new(tree).last(self.restore_helper.own_pid());
        let first = self.separate(pid, 0)?;
        self.proxy = Some(Proxy::execute(first, cgroup.as_deref())?);
        Ok(())
    }

    fn separate(&mut self, pid: u32, shares: u64) -> Result<Vessel, VesselError> {
        let helper = self.restore_helper.spawn(CloneParams {
            pid,
            shares,
            exit_signal: libc::SIGCHLD as u32,
            ..CloneParams::default()
        })?;
        Ok(std::mem::replace(&mut self.restore_helper, helper))
    }
}
