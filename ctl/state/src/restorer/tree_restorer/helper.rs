// SPDX-License-Identifier: GPL-2.0
//! Spawns the restore helper for a survey, and checks that it still suits the frozen processes.

use crate::restorer::tree_restorer::index_of_init;
use crate::restorer::tree_restorer::prebuilt::Prebuilt;
use crate::restorer::tree_restorer::TreeRestorer;
use crate::restorer::tree_restorer::EXIT_TIMEOUT;
use pmig_host::error::VesselError;
use pmig_image::tree::Tree;
use pmig_memory::staged::StagedMemory;
use pmig_resources::engine::fdstore::FdStore;
use pmig_resources::engine::needs::Needs;
use pmig_resources::namespaces::users::PreparedUserNamespace;
use pmig_resources::registry;
use pmig_resources::registry::stage;
use pmig_resources::threads;
use pmig_runtime::systemd::scope::is_for_arrival;
use pmig_sys::deadline::Deadline;
use pmig_vessels::clone_flags;
use pmig_vessels::control;
use pmig_vessels::fork_planner::model::Plan;
use pmig_vessels::layout;
use pmig_vessels::plan;
use pmig_vessels::spawn;
use pmig_vessels::spawn::HelperNamespaces;
use pmig_vessels::spawn::Spawned;
use pmig_vessels::spawn_options::PidNamespaceMode;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_vessels::tids::first_taken;
use pmig_vessels::vessel::Vessel;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Minimum number of attempts to place the stub.
const ATTEMPTS: usize = 16;
/// Slots reserved for temporary helper processes.
const HELPERS: usize = 64;

fn outgrown(reason: &str) -> VesselError {
    VesselError::Outgrown {
        reason: reason.to_owned(),
    }
}

/// Returns the number of tasks to create, including zombies and the helpers for pidfds and `CLONE_VM` sharing.
fn count(tree: &Tree, needs: &Needs) -> usize {
    let helpers = needs.helpers + clone_flags::helpers(tree);
    tree.thread_count() + tree.zombies.len() + helpers
}

/// Returns the number of slots, with room for prebuilt threads that are replaced, and for new ones.
pub(super) fn slots(tree: &Tree, needs: &Needs) -> usize {
    let count = count(tree, needs);
    2 * count + count / 4 + 64 + HELPERS + count.min(1024)
}

impl TreeRestorer {
    /// Spawns the restore helper. The tree may be a survey; see [`TreeRestorer::suits`].
    pub fn spawn(tree: &Tree, options: &SpawnOptions) -> Result<Self, VesselError> {
        if index_of_init(tree).is_some() {
            return Self::spawn_at(tree, options, true);
        }
        let inside = match (options.place, Self::taken(tree)?) {
            (PidNamespaceMode::Namespace, _) => true,
            (PidNamespaceMode::Auto, taken) => taken.is_some(),
            (PidNamespaceMode::Host, Some(tid)) => return Err(VesselError::PidTaken { tid }),
            (PidNamespaceMode::Host, None) => false,
        };
        let inside = match registry::needs(tree).taken_pty() {
            Some(index) if !inside && options.place == PidNamespaceMode::Host => {
                return Err(VesselError::TerminalTaken { index });
            }
            taken => inside || taken.is_some(),
        };
        Self::spawn_at(tree, options, inside)
    }

    /// Returns an ID of the tree that is in use on this host. Waits for tasks that are about to exit, such as earlier
    /// vessels.
    pub(super) fn taken(tree: &Tree) -> Result<Option<u32>, VesselError> {
        let deadline = Deadline::after(EXIT_TIMEOUT);
        let numbers = plan::numbers(tree);
        for number in &numbers {
            while threads::restore::is_ending(*number) && deadline.pause(Duration::from_millis(1)) {
            }
        }
        first_taken(numbers)
    }

    /// Notes that this restorer has replaced another during the freeze.
    pub fn note_replacement(&mut self, reason: &VesselError) {
        let namespace = if self.own.pid_namespace {
            ", in a new PID namespace"
        } else {
            ""
        };
        self.notes.push(format!(
            "the processes were created again during the pause{namespace}: {reason}"
        ));
    }

    fn spawn_at(tree: &Tree, options: &SpawnOptions, inside: bool) -> Result<Self, VesselError> {
        let needs = registry::needs(tree);
        let slots = slots(tree, &needs);
        let size = control::stub_size(slots);
        let places = layout::places(tree, size);
        let pid = needs.proxy.map_or(0, |proxy| proxy.pid);
        let mut last = VesselError::NoGap { size };
        for address in places.iter().cycle().take(places.len().max(ATTEMPTS)) {
            let own = HelperNamespaces {
                pid_namespace: inside,
                devpts: inside && !needs.ptys.is_empty(),
                is_init: index_of_init(tree).is_some(),
                outer_child: if inside { plan::outer_child(tree) } else { 0 },
            };
            match spawn::spawn(slots, *address, own, pid, options) {
                Ok(spawned) => {
                    let mut restorer = Self::from_spawned(spawned, own, options);
                    if needs.proxy.is_some() {
                        restorer.start_proxy(tree, &needs, options)?;
                    }
                    for run in stage!(RestoreSpawned) {
                        run(tree, &mut restorer.context(), options, inside)?;
                    }
                    restorer.users = PreparedUserNamespace::of(None, tree)?;
                    return Ok(restorer);
                }
                // The new process has a mapping of its own at this address.
                Err(error) if error.errno() == Some(libc::EEXIST) => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }

    pub(super) fn from_spawned(
        spawned: Spawned,
        own: HelperNamespaces,
        options: &SpawnOptions,
    ) -> Self {
        let control = Arc::new(spawned.control);
        let numbers = (spawned.pid, spawned.own_pid);
        let restore_helper = Vessel::restore_helper(
            control.clone(),
            numbers,
            spawned.pidfd,
            own.pid_namespace,
            options.timeout,
        );
        Self {
            control,
            spawner: spawned.spawner,
            restore_helper,
            own,
            init: None,
            recalled: None,
            converted: None,
            steps: VecDeque::new(),
            nodes: HashMap::new(),
            helpers: HashMap::new(),
            plan: Plan::default(),
            outer_children: Vec::new(),
            unshared_mm: BTreeSet::new(),
            sharing: Default::default(),
            staged: StagedMemory::default(),
            staged_vmas: HashMap::new(),
            prebuilt: Prebuilt::default(),
            mapped: BTreeSet::new(),
            store: FdStore::default(),
            needs: Needs::default(),
            group: options.cgroup.clone().filter(|own| !is_for_arrival(own)),
            proxy: None,
            has_terminal: false,
            deferred_close: None,
            users: None,
            unlisted: Vec::new(),
            notes: Vec::new(),
            released: false,
        }
    }

    /// Checks that the restore helper, spawned for an earlier survey, can restore this tree. If not, drop it and spawn
    /// another.
    pub(crate) fn suits(&self, tree: &Tree) -> Result<(), VesselError> {
        let (prebuilt, needs) = (self.prebuilt.tids(), registry::needs(tree));
        if !layout::is_free(tree, &self.stub()) {
            return Err(outgrown("it has mapped memory at the address of the stub"));
        }
        if count(tree, &needs) + HELPERS > self.control.free_slots() {
            return Err(outgrown("its thread count has grown too much"));
        }
        if self.own.pid_namespace && self.own.outer_child != plan::outer_child(tree) {
            return Err(outgrown("its service has another main process"));
        }
        if self.own.pid_namespace && !self.own.devpts && !needs.ptys.is_empty() {
            return Err(outgrown("it has opened terminals"));
        }
        if !self.own.pid_namespace && needs.taken_pty().is_some() {
            return Err(outgrown("a new pty has an index that is in use here"));
        }
        if self.proxy.as_ref().map(|_| self.has_terminal) != needs.proxy.map(|own| own.has_terminal)
        {
            return Err(outgrown(
                "its ties or its controlling terminal have changed",
            ));
        }
        let needed = plan::numbers(tree)
            .into_iter()
            .filter(|number| !self.own.pid_namespace && !prebuilt.contains(number));
        match first_taken(needed)? {
            Some(tid) => Err(outgrown(&format!("its TID {tid} is in use here"))),
            None => Ok(()),
        }
    }
}
