// SPDX-License-Identifier: GPL-2.0
//! The staging vessels of one migration.
//!
//! They descend from a root of their own, so they outlive a restore helper that is replaced, and can serve a recalled
//! deputy. Their mappings are `MADV_DONTFORK`, since a fork would copy the page tables and write-protect the pages.

use crate::precopy::order::Layout;
use crate::precopy::receive::PrecopiedPages;
use crate::staging::mappings;
use crate::staging::reshape;
use pmig_host::error::VesselError;
use pmig_host::view;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_resources::mm;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::KernelError;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_vessels::abi;
use pmig_vessels::clone::share;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::control;
use pmig_vessels::control::Control;
use pmig_vessels::control::CODE_SIZE;
use pmig_vessels::distant_pids::DistantPids;
use pmig_vessels::layout;
use pmig_vessels::spawn;
use pmig_vessels::spawn::HelperNamespaces;
use pmig_vessels::spawn::Spawner;
use pmig_vessels::spawn_options::SpawnOptions;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::vma;
use pmig_wire::mm::Vma;
use std::collections::HashMap;
use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Room for processes that were forked after the survey, and for helpers.
const SPARE_TASKS: usize = 64;
/// How long to wait for a killed staging vessel to free its memory.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct StagingVessel {
    vessel: Vessel,
    vmas: Vec<Vma>,
    /// The real vessels' stub, once it is mapped here too.
    stub: Option<Arc<Control>>,
}

/// The staging vessels, by the PIDs of their processes on the source. They are killed on drop.
#[derive(Debug)]
pub struct StagingVessels {
    kernel: Box<dyn Kernel>,
    session: u32,
    control: Arc<Control>,
    spawner: Option<Spawner>,
    root: Vessel,
    pids: DistantPids,
    all: HashMap<u32, StagingVessel>,
    /// The processes whose mm a vessel has got.
    given: HashSet<u32>,
}

fn failed(error: KernelError) -> VesselError {
    VesselError::agent("stage pre-copied memory")(io::Error::other(error))
}

fn invalid(pid: u32) -> VesselError {
    let object = format!("the pre-copied memory of process {pid}");
    VesselError::Unsupported { object }
}

impl StagingVessels {
    /// Returns whether all memory of `tree` is to be charged to `cgroup`, and that has room for the additional tasks.
    pub fn suit(tree: &Tree, cgroup: Option<&Path>) -> bool {
        let mut v1 = tree.memberships.cgroups.iter().map(|member| &member.cgroup);
        let limit = cgroup
            .and_then(|path| procfs::read_to_string(view::on_host(&path.join("pids.max"))).ok());
        let limit = limit.and_then(|text| text.trim().parse().ok());
        // They get their files by `pidfd_getfd`, which Yama can deny to all.
        procfs::system::sysctl("kernel/yama/ptrace_scope") != Some(3)
            && tree.groups.len() <= 1
            && !v1.any(|cgroup| cgroup.hierarchy.contains("memory") && cgroup.path != b"/")
            && limit.is_none_or(|limit: usize| limit >= 2 * tree.thread_count() + SPARE_TASKS / 8)
    }

    /// Spawns their root for the surveyed `tree`. `session` is a destination session for them alone.
    pub fn new(
        tree: &Tree,
        cgroup: Option<PathBuf>,
        kernel: Box<dyn Kernel>,
        session: u32,
    ) -> Result<Self, VesselError> {
        let slots = 3 * tree.processes.len() + SPARE_TASKS;
        let size = control::stub_size(slots);
        let address = layout::staging_address(tree, size).ok_or(VesselError::NoGap { size })?;
        let options = SpawnOptions {
            cgroup,
            ..SpawnOptions::default()
        };
        let mut pids = DistantPids::new(tree);
        let spawned = spawn::spawn(
            slots,
            address,
            HelperNamespaces::default(),
            pids.take(),
            &options,
        )?;
        let (control, numbers) = (Arc::new(spawned.control), (spawned.pid, spawned.own_pid));
        let vessels = Self {
            kernel,
            session,
            root: Vessel::restore_helper(
                control.clone(),
                numbers,
                spawned.pidfd,
                false,
                options.timeout,
            ),
            control,
            spawner: spawned.spawner,
            pids,
            all: HashMap::new(),
            given: HashSet::new(),
        };
        vessels.root.relax_limits(0)?;
        // If memory runs out during pre-copy, the migration must fail before another job does.
        std::fs::write(
            procfs::path::of(vessels.root.pid(), "oom_score_adj"),
            "1000",
        )
        .map_err(VesselError::agent("set oom_score_adj of a staging vessel"))?;
        let mut list = List::new();
        let ignore = list.words(&[libc::SIG_IGN as u64, 0, 0, 0]);
        list.call(
            "ignore SIGCHLD",
            libc::SYS_rt_sigaction,
            args![libc::SIGCHLD, ignore, 0, 8],
        );
        vessels.root.run(&list)?;
        Ok(vessels)
    }

    /// Returns the session and the PID that receive the pages of a process, if it is staged.
    pub fn receiver(&self, pid: u32) -> Option<(u32, u32)> {
        Some((self.session, self.all.get(&pid)?.vessel.pid()))
    }

    /// Applies a layout. `survey` has the THP setting of its process, and `store` its stored pages.
    pub fn lay_out(
        &mut self,
        layout: &Layout,
        survey: &Tree,
        store: &mut PrecopiedPages,
    ) -> Result<(), VesselError> {
        let (pid, mut vmas) = (layout.pid, layout.vmas());
        for vma in &mut vmas {
            vma.flags
                .set(vma.flags.get() & mappings::STAGED | vma::DONTFORK);
        }
        let is_first = !self.all.contains_key(&pid);
        if is_first {
            let new = self.fork(layout)?;
            self.kernel
                .vessel(self.session, new.vessel.pid(), self.control.stub())
                .map_err(failed)?;
            let image = survey
                .processes
                .iter()
                .find(|image| image.host_pid() == pid);
            image.map_or(Ok(()), |image| mm::restore::choose(&new.vessel, image))?;
            self.all.insert(pid, new);
        }
        let staged = self.all.get_mut(&pid).ok_or_else(|| invalid(pid))?;
        reshape::reshape(&staged.vessel, &staged.vmas, &vmas, &layout.retained)?;
        staged.vmas = vmas;
        if !layout.stored.is_empty() {
            let given = store.give(pid, &ranges::to_wire(&layout.stored), |from| {
                self.kernel
                    .receive_pages(self.session, staged.vessel.pid(), from.as_fd(), u64::MAX)
            });
            given?.map_err(failed)?;
        }
        if is_first {
            let mappings = layout.mappings.iter().map(|(pages, _)| pages.clone());
            store.give_up(pid, mappings.collect());
        }
        Ok(())
    }

    /// Creates a staging vessel, with those mappings of its parent that have retained pages.
    fn fork(&mut self, layout: &Layout) -> Result<StagingVessel, VesselError> {
        let mut params = CloneParams {
            pid: self.pids.take(),
            ..CloneParams::default()
        };
        let Some(parent) = layout.parent else {
            params.exit_signal = libc::SIGCHLD as u32;
            return Ok(StagingVessel {
                vessel: self.root.spawn(params)?,
                vmas: Vec::new(),
                stub: None,
            });
        };
        let parent = self.all.get(&parent).ok_or_else(|| invalid(layout.pid))?;
        let mut vmas = parent.vmas.clone();
        vmas.retain(|vma| {
            ranges::clip(&layout.retained, &Image::range(vma))
                .next()
                .is_some()
        });
        let inherited = ranges::join(vmas.iter().map(Image::range).collect());
        let advise = |advice| {
            let mut list = List::new();
            reshape::madvise(&mut list, &inherited, advice);
            parent.vessel.run_long(list)
        };
        advise(libc::MADV_DOFORK)?;
        // A vessel dies with its parent.
        params.shares = share::PARENT;
        let vessel = parent.vessel.spawn(params)?;
        advise(libc::MADV_DONTFORK)?;
        Ok(StagingVessel {
            vessel,
            vmas,
            stub: None,
        })
    }

    /// Maps the real vessels' stub in advance, where that replaces nothing.
    pub fn map_stubs(&mut self, control: &Arc<Control>) -> Result<(), VesselError> {
        let mut free = self
            .all
            .values_mut()
            .filter(|staged| !staged.overlaps(control));
        free.try_for_each(|staged| staged.map_stub(control))
    }

    /// Kills those whose pages the frozen `tree` does not use, because their cgroup may need the memory.
    pub fn retain(&mut self, tree: &Tree) {
        let used = tree
            .processes
            .iter()
            .filter(|image| !image.sent_ahead.is_empty());
        let used: HashSet<u32> = used.map(Image::host_pid).collect();
        self.kill(|pid| !used.contains(&pid));
    }

    fn kill(&mut self, is_doomed: impl Fn(u32) -> bool) {
        let doomed = self.all.iter().filter(|(pid, _)| is_doomed(**pid));
        doomed.clone().for_each(|(_, staged)| staged.vessel.kill());
        for (_, staged) in doomed {
            process::pidfd_wait(staged.vessel.pidfd(), EXIT_TIMEOUT);
        }
        self.all.retain(|pid, _| !is_doomed(*pid));
    }

    /// Returns the staging vessel of a process, and its mappings.
    pub fn get(&self, pid: u32) -> Option<(&Vessel, &[Vma])> {
        self.all
            .get(&pid)
            .map(|staged| (&staged.vessel, &staged.vmas[..]))
    }

    /// Returns whether a process is staged, whichever vessel has its mm.
    pub(crate) fn holds(&self, pid: u32) -> bool {
        self.all.contains_key(&pid) || self.given.contains(&pid)
    }

    /// Gives the staged mm of a process, if it has one, to its new `vessel`. Returns the mappings.
    pub fn give(
        &mut self,
        pid: u32,
        vessel: &Vessel,
        control: &Arc<Control>,
    ) -> Result<Option<Vec<Vma>>, VesselError> {
        let Some(mut staged) = self.all.remove(&pid) else {
            return match self.given.contains(&pid) {
                true => Err(invalid(pid)),
                false => Ok(None),
            };
        };
        self.given.insert(pid);
        staged.map_stub(control)?;
        self.kernel
            .give_mm(self.session, staged.vessel.pid(), vessel.pid())
            .map_err(failed)?;
        Ok(Some(staged.vmas))
    }

    /// Undoes [`Self::give`] and kills `vessel`, which must have one thread and must still map the stub of the staging vessels.
    pub fn take_back(
        &mut self,
        pid: u32,
        vessel: &Vessel,
        vmas: Vec<Vma>,
    ) -> Result<(), VesselError> {
        let new = self.fork(&Layout::default())?;
        for member in [vessel, &new.vessel] {
            self.kernel
                .vessel(self.session, member.pid(), member.stub())
                .map_err(failed)?;
        }
        self.kernel
            .give_mm(self.session, vessel.pid(), new.vessel.pid())
            .map_err(failed)?;
        self.all.insert(pid, StagingVessel { vmas, ..new });
        self.forget(pid);
        Ok(())
    }

    /// Forgets that the mm of a process was given.
    pub fn forget(&mut self, pid: u32) {
        self.given.remove(&pid);
    }

    /// Returns whether a vessel has got an mm, which is lost if the vessels are replaced.
    pub(crate) fn has_given(&self) -> bool {
        !self.given.is_empty()
    }

    /// Kills their root without waiting, so that the processes do not find it in their cgroup.
    pub fn retire(&self) {
        self.root.kill();
    }
}

impl StagingVessel {
    /// Maps the stub in which the real vessel runs. It replaces only stale pages: no mapping of the frozen process is there.
    fn map_stub(&mut self, control: &Arc<Control>) -> Result<(), VesselError> {
        const WHAT: &str = "map the stub into staged memory";
        if self
            .stub
            .as_ref()
            .is_some_and(|mapped| Arc::ptr_eq(mapped, control))
        {
            return Ok(());
        }
        let (own, stub) = (self.vessel.stub(), control.stub());
        let code = stub.start..stub.start + CODE_SIZE;
        let prot = libc::PROT_READ | libc::PROT_WRITE;
        let mut list = List::new();
        let how = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
        list.call(
            WHAT,
            libc::SYS_mmap,
            args![code.start, CODE_SIZE, prot, how, -1, 0],
        );
        let agent = list.call(WHAT, libc::SYS_pidfd_open, args![std::process::id(), 0]);
        let file = list.call(
            WHAT,
            libc::SYS_pidfd_getfd,
            args![agent, control.file().as_raw_fd(), 0],
        );
        let how = libc::MAP_SHARED | libc::MAP_FIXED;
        list.call(
            WHAT,
            libc::SYS_mmap,
            args![code.end, stub.end - code.end, prot, how, file, 0],
        );
        self.vessel.run(&list)?;
        reshape::copy(&self.vessel, &[code], |_| own.start)?;
        let arguments = args![stub.start, CODE_SIZE, libc::PROT_READ | libc::PROT_EXEC];
        self.vessel.call(WHAT, libc::SYS_mprotect, arguments)?;
        self.stub = Some(control.clone());
        Ok(())
    }

    fn overlaps(&self, control: &Control) -> bool {
        let stub = control.stub();
        self.vmas
            .iter()
            .any(|vma| vma.start.get() < stub.end && stub.start < vma.end.get())
    }
}

impl Drop for StagingVessels {
    fn drop(&mut self) {
        self.kill(|_| true);
        if let Some(spawner) = self.spawner.take() {
            self.control.release(abi::DISCARD);
            spawner.finish();
        }
    }
}
