// SPDX-License-Identifier: GPL-2.0
//! Executes the steps of the fork plan.

use crate::restorer::tree_restorer::prebuilt::NewVessel;
use crate::restorer::tree_restorer::TreeRestorer;
use crate::restorer::tree_restorer::Unregistered;
use nix::unistd::getpgid;
use nix::unistd::Pid;
use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_memory::staging::mappings;
use pmig_resources::engine::stage::Forked;
use pmig_resources::fdtable;
use pmig_resources::pidns;
use pmig_resources::registry::stage;
use pmig_vessels::clone::share;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::clone_flags;
use pmig_vessels::fork_planner::model::PlanProcess;
use pmig_vessels::fork_planner::model::Step;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::process::Zombie;
use pmig_wire::record::Kind;

impl TreeRestorer {
    pub(crate) fn do_step(&mut self, tree: &Tree, step: Step) -> Result<(), VesselError> {
        match step {
            Step::Make { who, by, pid } => self.make(tree, who, by, pid),
            Step::Lead(who) => {
                let vessel = self.vessel(who)?;
                let pid = Some(vessel.pid());
                let leads = pid == self.recalled
                    || (pid == self.converted && vessel.leads_session())
                    || self.prebuilt.leaders.contains(&vessel.own_pid());
                if !leads {
                    vessel.call("create a session", libc::SYS_setsid, args![])?;
                }
                match who {
                    PlanProcess::Node(index) if index < tree.processes.len() => {
                        stage!(RestoreSessionLeader)
                            .try_for_each(|run| run(tree, &mut self.context(), index))
                    }
                    _ => Ok(()),
                }
            }
            Step::Adopt {
                helper,
                child,
                adopter,
            } => self.adopt(helper, child, adopter),
            Step::Group { who, number } => {
                let vessel = self.vessel(who)?;
                let what = "join a process group";
                let deputy = tree.ties.place.as_ref().filter(|own| own.pid == number);
                let number = vessel.name_of(tree, deputy.map_or(number, |own| own.group))?;
                // Most have inherited it. In a PID namespace the agent would see another number.
                let shares_numbers = !self.own.pid_namespace
                    && self.converted.is_none()
                    && vessel.inner().is_empty();
                let group = || getpgid(Some(Pid::from_raw(vessel.pid() as i32)));
                if !shares_numbers || group() != Ok(Pid::from_raw(number as i32)) {
                    vessel.call(what, libc::SYS_setpgid, args![0, number])?;
                }
                Ok(())
            }
            Step::Fill(_) => Ok(()),
        }
    }

    /// Returns whether the process at `index` has yet to fork others, which inherit its pages.
    pub fn is_maker(&self, index: usize) -> bool {
        let mut steps = self.steps.iter();
        steps.any(|step| matches!(step, Step::Make { by, .. } if *by == PlanProcess::Node(index)))
    }

    fn make(
        &mut self,
        tree: &Tree,
        who: PlanProcess,
        by: PlanProcess,
        pid: u32,
    ) -> Result<(), VesselError> {
        let mut params = CloneParams {
            pid,
            inner: tree.inner_numbers(pid),
            exit_signal: libc::SIGCHLD as u32,
            ..CloneParams::default()
        };
        let image = match who {
            PlanProcess::Node(index) => {
                match (tree.processes.get(index), zombie(tree, index)) {
                    (Some(image), _) => {
                        params.exit_signal = image.process.exit_signal.get();
                        params.tid = image.process.parent_tid.get();
                    }
                    (None, Some(zombie)) => {
                        params.exit_signal = zombie.exit_signal.get();
                        params.tid = zombie.parent_tid.get();
                    }
                    (None, None) => return Err(VesselError::Incomplete(Kind::Process)),
                }
                tree.processes.get(index)
            }
            _ => None,
        };
        params.shares = match (who, image) {
            (PlanProcess::Node(index), Some(image)) => {
                clone_flags::shares(image, self.unshared_mm.contains(&index))
            }
            _ => clone_flags::HELPER_CLONE_FLAGS,
        };
        if !matches!(by, PlanProcess::Node(_)) {
            params.tid = 0;
        }
        let (mut vessel, staged) = match self.claim(pid) {
            Some(prebuilt) => prebuilt,
            None => self.fork(tree, (who, by), params, image)?,
        };
        if let (PlanProcess::Node(index), Some(image), Some(vmas)) = (who, image, staged) {
            if !mappings::serve(&vmas, image) {
                let object = format!("the pre-copied memory of process {pid}");
                return Err(VesselError::Unsupported { object });
            }
            self.staged_vmas.insert(index, vmas);
        }
        if tree.is_init(pid) && !vessel.inner().is_empty() {
            pidns::restore::begin(&vessel, tree)?;
        }
        let is_new = ![self.recalled, self.converted].contains(&Some(vessel.pid()));
        self.unlisted
            .extend(image.filter(|_| is_new).map(|_| Unregistered {
                pid: vessel.pid(),
                depth: vessel.inner().len(),
            }));
        if let Some(image) = image {
            let creator = match by {
                PlanProcess::Node(creator) => tree.processes.get(creator),
                _ => None,
            };
            let new = Forked {
                vessel: &vessel,
                image,
                creator,
                by_temporary_helper: matches!(by, PlanProcess::Helper(_)),
            };
            stage!(RestoreForked).try_for_each(|run| run(tree, &mut self.context(), &new))?;
        }
        match image {
            Some(image) => vessel.make_threads(tree, image)?,
            None => {
                if let PlanProcess::Node(index) = who {
                    set_zombie_name(&vessel, zombie(tree, index))?;
                }
            }
        }
        match who {
            PlanProcess::Node(index) => drop(self.nodes.insert(index, vessel)),
            PlanProcess::Helper(helper) => drop(self.helpers.insert(helper, vessel)),
            PlanProcess::RestoreHelper => {}
        }
        Ok(())
    }

    /// Creates a vessel, and gives it the staged address space of `image`.
    fn fork(
        &mut self,
        tree: &Tree,
        (who, by): (PlanProcess, PlanProcess),
        params: CloneParams<'_>,
        image: Option<&Image>,
    ) -> Result<NewVessel, VesselError> {
        let vessel = match self.init.take_if(|init| params.pid == init.own_pid()) {
            Some(init) => {
                init.leave_restore_helper()?;
                init
            }
            None if self.outer_children.contains(&who) => {
                self.vessel(by)?.spawn_outer_child(CloneParams {
                    keeps_host_pid: image.is_some(),
                    ..params
                })?
            }
            None => pidns::restore::spawn(self.vessel(by)?, tree, params)?,
        };
        let Some((image, staging)) = image.zip(self.staged.vessels.as_mut()) else {
            return Ok((vessel, None));
        };
        // Before it has threads or children, which would keep the old mm.
        let staged = staging.give(image.host_pid(), &vessel, &self.control)?;
        if staged.is_none() {
            self.prebuilt.mappings.remove(&image.host_pid());
        }
        Ok((vessel, staged))
    }

    /// Prepares the next process that shares its address space with a process other than its creator. All processes
    /// must exist. For each of its threads, the owner of the address space (and of the signal handlers, if shared)
    /// clones a helper that shares them. Returns the records for the module, or `None` when no such process is left.
    pub(super) fn share_next_mm(&mut self, tree: &Tree) -> Result<Option<Vec<u8>>, VesselError> {
        let Some(index) = self.unshared_mm.pop_first() else {
            return Ok(None);
        };
        let missing = || VesselError::Incomplete(Kind::Process);
        let image = tree.processes.get(index).ok_or_else(missing)?;
        let mut params = CloneParams {
            shares: clone_flags::HELPER_CLONE_FLAGS | share::MEMORY,
            ..CloneParams::default()
        };
        let owner = match image.sharing.actions.get() {
            0 => image.sharing.memory.get(),
            owner => {
                params.shares |= share::ACTIONS;
                owner
            }
        };
        let owner = tree.place_of(owner).ok_or_else(missing)?;
        let mut helpers = Vec::new();
        for one in &image.threads {
            let vessel = self.node(owner)?.spawn(params)?;
            let tid = self.host_tid(index, one.tid()).ok_or_else(missing)?;
            helpers.push((tid, vessel.pid()));
            let number = self.plan.helpers.last_key_value();
            let number = number.map_or(0, |(last, _)| last + 1);
            self.plan.helpers.insert(number, PlanProcess::Node(owner));
            self.helpers.insert(number, vessel);
        }
        Ok(Some(fdtable::codec::mm_swap_records(&helpers)))
    }

    /// Makes a helper exit so that its child is reparented to `adopter`.
    fn adopt(
        &mut self,
        helper: usize,
        child: usize,
        adopter: Option<usize>,
    ) -> Result<(), VesselError> {
        const PR_SET_CHILD_SUBREAPER: u64 = libc::PR_SET_CHILD_SUBREAPER as u64;
        let set = |vessel: &Vessel, on: u32| {
            let arguments = args![PR_SET_CHILD_SUBREAPER, on];
            vessel.call("set PR_SET_CHILD_SUBREAPER", libc::SYS_prctl, arguments)
        };
        self.node(child)?.clear_pdeathsig()?;
        let adopter = adopter.map(|index| self.node(index)).transpose()?;
        if let Some(adopter) = adopter {
            set(adopter, 1)?;
        }
        let who = PlanProcess::Helper(helper);
        let vessel = self.vessel(who)?;
        vessel.exit()?;
        let mut steps = self.plan.steps.iter();
        let restorer = steps.find_map(|step| match *step {
            Step::Make {
                who: created, by, ..
            } if created == who => Some(by),
            _ => None,
        });
        if let Some(restorer) = restorer {
            self.vessel(restorer)?.reap(vessel)?;
        }
        if let Some(adopter) = adopter {
            set(adopter, 0)?;
        }
        self.helpers.remove(&helper);
        Ok(())
    }
}

/// Returns the zombie at `index`. Zombies are indexed after the processes.
fn zombie(tree: &Tree, index: usize) -> Option<&Zombie> {
    let index = index.checked_sub(tree.processes.len())?;
    tree.zombies.get(index)
}

/// Sets the `comm` of a future zombie.
fn set_zombie_name(vessel: &Vessel, zombie: Option<&Zombie>) -> Result<(), VesselError> {
    const PR_SET_NAME: u64 = libc::PR_SET_NAME as u64;
    let Some(zombie) = zombie else { return Ok(()) };
    let mut list = List::new();
    let mut comm = zombie.comm.to_vec();
    comm.push(0);
    let comm = list.data(&comm);
    list.call("set the name", libc::SYS_prctl, args![PR_SET_NAME, comm]);
    vessel.run(&list)?;
    Ok(())
}
