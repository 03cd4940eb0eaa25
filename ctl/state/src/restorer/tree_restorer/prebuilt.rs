// SPDX-License-Identifier: GPL-2.0
//! [Prebuilds](crate::restorer::prebuild) vessels, and reconciles them with the frozen tree.

use crate::restorer::prebuild::files::PreopenedFiles;
use crate::restorer::prebuild::forks;
use crate::restorer::prebuild::forks::Fork;
use crate::restorer::prebuild::mappings;
use crate::restorer::process;
use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::parallel;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_resources::registry;
use pmig_resources::registry::stage;
use pmig_vessels::clone::share;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::distant_pids::DistantPids;
use pmig_vessels::fork_planner::model::Plan;
use pmig_vessels::restore_plan::RestorePlan;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::Vma;
use pmig_wire::record::Kind;
use std::collections::HashMap;
use std::collections::HashSet;
use std::thread;
use std::thread::JoinHandle;

/// Fewer files of the home node do not pay for a thread that opens them.
const FILES_PER_OPENER: usize = 4;

/// A vessel, with the mappings of its staged address space if it has one.
pub(super) type NewVessel = (Vessel, Option<Vec<Vma>>);

#[derive(Debug)]
pub(super) struct PrebuiltVessel {
    pub(super) vessel: Vessel,
    fork: Fork,
    /// The mappings that came with its staged address space.
    staged: Option<Vec<Vma>>,
}

/// What a tree restorer has prebuilt.
#[derive(Debug, Default)]
pub(super) struct Prebuilt {
    /// By PID, until the fork plan reaches them.
    pub(super) vessels: HashMap<u32, PrebuiltVessel>,
    /// Their PIDs, parents first.
    order: Vec<u32>,
    /// The PIDs of those that have called `setsid`.
    pub(super) leaders: HashSet<u32>,
    pub(super) files: PreopenedFiles,
    /// The thread that is opening them. It has the restore helper to itself.
    preopener: Option<JoinHandle<Result<PreopenedFiles, VesselError>>>,
    /// The file IDs of the frozen tree by those of the survey.
    pub(super) file_ids: HashMap<u32, u32>,
    /// The file mappings, by PID on the source.
    pub(super) mappings: HashMap<u32, Vec<Vma>>,
}

impl Prebuilt {
    /// Returns the TIDs that the vessels hold.
    pub(super) fn tids(&self) -> HashSet<u32> {
        let all = self
            .vessels
            .values()
            .flat_map(|one| one.vessel.threads.keys());
        all.copied().collect()
    }
}

/// Returns whether a process may have pages of its parent.
fn runs_parents_program(tree: &Tree, image: &Image) -> bool {
    let parent = tree.place_of(image.process.parent_pid.get());
    parent.is_some_and(|index| tree.processes[index].process.executable == image.process.executable)
}

/// Makes room in the fd table of `vessel`. Once that is shared, growing it waits for an RCU grace period (`expand_fdtable()`,
/// fs/file.c).
fn grow_fd_table(vessel: &Vessel, size: u64) -> Result<(), VesselError> {
    const WHAT: &str = "grow the fd table";
    let mut list = List::new();
    let low = list.call(WHAT, libc::SYS_eventfd2, args![0, 0]);
    let high = list.call(WHAT, libc::SYS_dup3, args![low, size - 1, 0]);
    for fd in [low, high] {
        list.call(WHAT, libc::SYS_close, args![fd]);
    }
    vessel.run(&list).map(drop)
}

impl TreeRestorer {
    /// Opens the read-only files of `survey`. It comes before the last round of pre-copy, since on a file server each takes
    /// round trips, during which the processes would dirty pages.
    pub fn preopen(&mut self, survey: &Tree) -> Result<(), VesselError> {
        let threads = self.add_openers(survey)?;
        self.prebuilt.files =
            PreopenedFiles::open((&self.restore_helper, &threads), survey, &self.needs)?;
        self.restore_helper.retain_threads(&HashSet::new())
    }

    /// Readies the restore helper for preopening. Returns its new threads if many files are the home node's, whose round trips then overlap.
    fn add_openers(&mut self, survey: &Tree) -> Result<Vec<Vessel>, VesselError> {
        let is_served = |of: &&OpenFile| !of.is_writable() && survey.homefs.serves(&of.path);
        let count = survey.files.iter().filter(is_served).count() / FILES_PER_OPENER;
        let count = count.min(parallel::MAX_WORKERS).saturating_sub(1);
        self.needs = registry::needs(survey);
        // Each has a directory and a file open that are not in the fdstore yet.
        self.restore_helper
            .relax_limits(self.needs.limit() + 2 * count as u64)?;
        if count == 0 {
            return Ok(Vec::new());
        }
        let mut distant = DistantPids::new(survey);
        let tids = Vec::from_iter((0..count).map(|_| distant.take()).filter(|tid| *tid != 0));
        grow_fd_table(&self.restore_helper, self.needs.limit())?;
        // The job's `pids.max` may have no room for them.
        if let Err(error) = self
            .restore_helper
            .add_threads(survey, tids.clone(), |_| true)
        {
            tracing::warn!(%error, "fewer threads open the files of the home node");
        }
        let helper = &self.restore_helper;
        let made = tids
            .into_iter()
            .filter(|tid| helper.threads.contains_key(tid));
        made.map(|tid| helper.through(tid)).collect()
    }

    /// Like [`Self::preopen`], on a thread. Until [`Self::end_preopen`], only private memory may be staged.
    pub fn begin_preopen(&mut self, survey: &Tree) -> Result<(), VesselError> {
        let threads = self.add_openers(survey)?;
        let (helper, survey) = (self.restore_helper.through(0)?, survey.clone());
        let open =
            move || PreopenedFiles::open((&helper, &threads), &survey, &registry::needs(&survey));
        let preopener = thread::Builder::new()
            .name("preopen".to_owned())
            .spawn(open);
        self.prebuilt.preopener = Some(preopener.map_err(VesselError::agent("start a thread"))?);
        Ok(())
    }

    /// Waits for the thread of [`Self::begin_preopen`], if there is one.
    pub fn end_preopen(&mut self) -> Result<(), VesselError> {
        if let Some(preopener) = self.prebuilt.preopener.take() {
            self.prebuilt.files = preopener
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            self.restore_helper.retain_threads(&HashSet::new())?;
        }
        Ok(())
    }

    /// Prebuilds `survey`, after [`Self::preopen`]. After a failure the staged memory may be incomplete, and must be discarded.
    pub fn prebuild_processes(&mut self, survey: &Tree) -> Result<(), VesselError> {
        if let Err(error) = self.prebuild_vessels(survey) {
            self.dismantle(&HashSet::new(), &HashSet::new())?;
            return Err(error);
        }
        let (fds, mut failure) = (self.prebuilt.files.fds(), None);
        for image in &survey.processes {
            let staging = self
                .staged
                .vessels
                .as_ref()
                .and_then(|all| all.get(image.host_pid()));
            let ((vessel, staged), helper) =
                match (self.prebuilt.vessels.get(&image.pid()), staging) {
                    (Some(one), _) => (
                        (&one.vessel, one.staged.as_deref().unwrap_or_default()),
                        None,
                    ),
                    (None, Some(staging)) => (staging, Some(self.restore_helper.pid())),
                    (None, None) => continue,
                };
            match mappings::map(vessel, image, staged, (helper, &fds)) {
                Ok(vmas) => drop(self.prebuilt.mappings.insert(image.host_pid(), vmas)),
                Err(error) => failure = Some(error),
            }
            if let Some(one) = self.prebuilt.vessels.get_mut(&image.pid()) {
                process::preset(&mut one.vessel, image)?;
            }
        }
        if let Some(error) = failure {
            tracing::warn!(%error, "cannot map libraries before the freeze");
            self.notes
                .push(format!("libraries were mapped during the pause: {error}"));
        }
        Ok(())
    }

    fn prebuild_vessels(&mut self, survey: &Tree) -> Result<(), VesselError> {
        // A survey is not atomic, and may have no plan.
        let plan = RestorePlan::of(survey)
            .map(|all| all.plan)
            .unwrap_or_default();
        let forks = forks::early(survey, &plan, |fork, image| {
            self.staged.holds(fork.source_pid) || !runs_parents_program(survey, image)
        });
        let Some((first, _)) = forks.first() else {
            return Ok(());
        };
        // An init forks the restore helper, which forks the others.
        if self.is_helper_init() != (first.pid == 1)
            || (!self.own.pid_namespace && Self::taken(survey)?.is_some())
        {
            return Ok(());
        }
        grow_fd_table(&self.restore_helper, self.needs.limit())?;
        stage!(RestorePrebuild).try_for_each(|run| run(survey, &mut self.context()))?;
        forks
            .into_iter()
            .try_for_each(|(fork, image)| self.prebuild_vessel(survey, fork, image))
    }

    fn prebuild_vessel(
        &mut self,
        survey: &Tree,
        fork: Fork,
        image: &Image,
    ) -> Result<(), VesselError> {
        let tid = fork.parent.map_or(0, |(_, tid)| tid);
        // Its parent, or the thread that has forked it, waits for the freeze.
        let Some(parent) = self
            .parent_of(&fork)
            .filter(|parent| tid == 0 || parent.host_tid(tid).is_some())
        else {
            return Ok(());
        };
        let is_init = self.is_helper_init();
        let params = CloneParams {
            pid: fork.pid,
            keeps_host_pid: fork.pid == self.own.outer_child,
            exit_signal: fork.exit_signal,
            shares: share::DESCRIPTORS,
            tid,
            inner: &[],
        };
        let vessel = match is_init {
            true => self.fork_helper(DistantPids::new(survey).take())?,
            false if params.keeps_host_pid => parent.spawn_outer_child(params)?,
            false => parent.spawn(params)?,
        };
        self.prebuilt.order.push(fork.pid);
        let new = PrebuiltVessel {
            vessel,
            fork,
            staged: None,
        };
        let new = self.prebuilt.vessels.entry(fork.pid).or_insert(new);
        if is_init {
            new.vessel.leave_restore_helper()?;
        }
        if let Some(staging) = &mut self.staged.vessels {
            new.staged = staging.give(fork.source_pid, &new.vessel, &self.control)?;
        }
        if fork.leads {
            if !(is_init && new.vessel.leads_session()) {
                new.vessel
                    .call("create a session", libc::SYS_setsid, args![])?;
            }
            self.prebuilt.leaders.insert(fork.pid);
        }
        new.vessel.make_threads(survey, image)
    }

    fn parent_of(&self, fork: &Fork) -> Option<&Vessel> {
        match fork.parent {
            Some((pid, _)) => Some(&self.prebuilt.vessels.get(&pid)?.vessel),
            None => Some(&self.restore_helper),
        }
    }

    /// Ends the prebuilt vessels and threads that the frozen `tree` does not have. Fails if this restorer does not
    /// [suit](Self::suits) the tree; another can then take over the staged memory.
    pub(super) fn reconcile(&mut self, tree: &Tree, plan: &Plan) -> Result<(), VesselError> {
        let suits = self.suits(tree);
        if self.prebuilt.vessels.is_empty() {
            return suits;
        }
        let kept = forks::early(tree, plan, |fork, _| {
            suits.is_ok()
                && self
                    .prebuilt
                    .vessels
                    .get(&fork.pid)
                    .is_some_and(|one| one.fork == *fork)
        });
        tracing::info!(
            prebuilt = self.prebuilt.vessels.len(),
            kept = kept.len(),
            "vessels from before the freeze"
        );
        let precopied = tree
            .processes
            .iter()
            .filter(|image| !image.sent_ahead.is_empty());
        self.dismantle(
            &kept.iter().map(|(fork, _)| fork.pid).collect(),
            &precopied.map(Image::host_pid).collect(),
        )?;
        for (fork, image) in kept {
            if let Some(one) = self.prebuilt.vessels.get_mut(&fork.pid) {
                one.vessel
                    .retain_threads(&image.threads.iter().map(|thread| thread.tid()).collect())?;
            }
        }
        for one in self.prebuilt.vessels.values() {
            one.vessel.raise_fd_limit(self.needs.limit())?;
        }
        suits
    }

    /// Ends all prebuilt vessels but the `kept`. The address spaces of `precopied`, PIDs on the source, go back to staging vessels.
    fn dismantle(
        &mut self,
        kept: &HashSet<u32>,
        precopied: &HashSet<u32>,
    ) -> Result<(), VesselError> {
        // The order stays, so that after a failure the rest is dismantled at the freeze.
        for pid in self
            .prebuilt
            .order
            .clone()
            .iter()
            .rev()
            .filter(|pid| !kept.contains(pid))
        {
            // An init cannot be replaced. It has inherited nothing that could be stale, but its threads have.
            if let Some(init) = self.prebuilt.vessels.get_mut(pid).filter(|_| *pid == 1) {
                init.vessel.retain_threads(&HashSet::new())?;
                continue;
            }
            let Some(PrebuiltVessel {
                mut vessel,
                fork,
                staged,
                ..
            }) = self.prebuilt.vessels.remove(pid)
            else {
                continue;
            };
            self.prebuilt.leaders.remove(pid);
            self.prebuilt.mappings.remove(&fork.source_pid);
            match staged.zip(self.staged.vessels.as_mut()) {
                Some((vmas, staging)) if precopied.contains(&fork.source_pid) => {
                    vessel.retain_threads(&HashSet::new())?;
                    staging.take_back(fork.source_pid, &vessel, vmas)?;
                }
                Some((_, staging)) => staging.forget(fork.source_pid),
                None => {}
            }
            vessel.kill();
            let parent = self
                .parent_of(&fork)
                .ok_or(VesselError::Incomplete(Kind::Process))?;
            parent.reap(&vessel)?;
        }
        Ok(())
    }

    /// Returns the host PID of the prebuilt vessel that has `pid`.
    pub fn prebuilt_pid(&self, pid: u32) -> Option<u32> {
        Some(self.prebuilt.vessels.get(&pid)?.vessel.pid())
    }

    /// Returns the prebuilt vessel with this PID.
    pub(super) fn claim(&mut self, pid: u32) -> Option<NewVessel> {
        let one = self.prebuilt.vessels.remove(&pid)?;
        Some((one.vessel, one.staged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restorer::testing::*;
    use pmig_fixtures::*;
    use pmig_vessels::spawn_options::SpawnOptions;

    #[test]
    #[ignore = "needs root"]
    fn threads_from_before_a_failure_are_ended() {
        require_root();
        let pid = free_pid(3);
        let mut tree = image(pid);
        let mut restorer = vessel(&tree, &SpawnOptions::default()).0;
        let (vessel, taken) = (&mut restorer.restore_helper, std::process::id());
        add_threads(
            &mut tree.processes[0],
            [pid + 1, taken, pid + 2].into_iter(),
        );
        let error = vessel
            .make_threads(&tree, &tree.processes[0])
            .expect_err("taken");
        assert!(matches!(error, VesselError::PidTaken { tid } if tid == taken));
        assert_eq!(status(vessel.pid(), "Threads:"), "2");
        vessel.retain_threads(&HashSet::new()).expect("ended");
        assert_eq!(status(vessel.pid(), "Threads:"), "1");
    }

    #[test]
    #[ignore = "needs root"]
    fn the_tids_of_a_dismantled_vessel_are_free_at_once() {
        require_root();
        let pid = free_pid(3);
        let mut tree = image(pid);
        add_threads(&mut tree.processes[0], pid + 1..pid + 3);
        // It is a race with the last thread's exit.
        for round in 0..300 {
            let mut restorer = vessel(&tree, &SpawnOptions::default()).0;
            restorer.preopen(&tree).expect("preopened");
            restorer.prebuild_processes(&tree).expect("prebuilt");
            // A thread has to flush its dentries in procfs before it frees its TID.
            for tid in pid..pid + 3 {
                let entries = std::fs::read_dir(format!("/proc/{pid}/task/{tid}"));
                assert!(entries.expect("a thread").count() > 10);
            }
            let none = HashSet::new();
            restorer.dismantle(&none, &none).expect("dismantled");
            let held = (pid..pid + 3).find(|tid| pmig_sys::process::is_pid_allocated(*tid));
            assert_eq!(held, None, "round {round}");
        }
    }
}
