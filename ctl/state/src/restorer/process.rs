// SPDX-License-Identifier: GPL-2.0
//! Restores the core of one process in its vessel: memory, file descriptors, signals, limits and credentials.

use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::thread::ThreadImage;
use pmig_image::tree::Tree;
use pmig_memory::staging::huge_pages;
use pmig_memory::staging::mappings;
use pmig_memory::staging::reshape;
use pmig_resources::aio;
use pmig_resources::engine::fdstore::FdStore;
use pmig_resources::fdtable;
use pmig_resources::locks;
use pmig_resources::mempolicy;
use pmig_resources::mm;
use pmig_resources::mm::pkeys;
use pmig_resources::registry::stage;
use pmig_resources::threads;
use pmig_resources::threads::affinity;
use pmig_resources::timers;
use pmig_sys::process;
use pmig_sys::process::Scheduling;
use pmig_sys::procfs;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::syscall_list::What;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mm::Vma;
use pmig_wire::record::Kind;
use pmig_wire::thread::RESET_ON_FORK;
use std::fs;
use std::io;
use std::ops::Range;

/// Creates the mappings of `image`, except those that it inherits or that are `staged` or `premapped`.
pub(crate) fn fill(
    vessel: &Vessel,
    tree: &Tree,
    image: &Image,
    store: &FdStore,
    staged: &[Vma],
    premapped: Vec<Range<u64>>,
) -> Result<(), VesselError> {
    if image.sharing.memory.get() != 0 {
        return Ok(());
    }
    let parent = match image.inherited {
        Some(_) => tree
            .place_of(image.process.parent_pid.get())
            .and_then(|parent| tree.processes.get(tree.memory_of(parent))),
        None => None,
    };
    pkeys::take(vessel, tree, image)?;
    let common = |parent| pmig_image::cow::in_common(parent, image);
    let staged = mappings::kept(staged, &image.vmas);
    let kept = parent.map_or_else(
        || ranges::join([mappings::addresses(&staged), premapped].concat()),
        common,
    );
    let mut valid = ranges::from_wire(&image.sent_ahead);
    // Post-copy needs its pages to be missing.
    if image.left_behind.is_empty() {
        valid = ranges::join([huge_pages::zero_stale(vessel.pid, &staged, &valid), valid].concat());
    }
    let mut list = mm::restore::part(vessel, image, parent, &kept);
    match staged.is_empty() || image.left_behind.is_empty() {
        true => mm::restore::set_thp(&mut list, image),
        // khugepaged must not fill in the stale pages once they are dropped.
        false => mm::restore::hold_huge_pages(vessel)?,
    }
    reshape::madvise(&mut list, &mappings::addresses(&staged), libc::MADV_DOFORK);
    reshape::update(vessel, &mut list, &staged, &valid)?;
    let mut lists = list.split();
    let list = lists.pop().unwrap_or_default();
    lists
        .iter()
        .try_for_each(|list| vessel.run(list).map(drop))?;
    let executable = match image.process.executable.get() {
        0 => None,
        id if parent.is_some_and(|parent| parent.process.executable.get() == id) => None,
        id => Some(store.fd_of(id)?),
    };
    // Before anything is mapped: the executable cannot be replaced while the previous one, which may be the same
    // file, is mapped (replace_mm_exe_file(), kernel/fork.c).
    mm::restore::set_boundaries(vessel, list, image, parent, executable)?;
    mm::restore::map_all(vessel, image, store, &kept)?;
    reshape::merge(vessel, &image.vmas, &staged, &valid)?;
    mempolicy::restore::of_mappings(vessel, image)?;
    mm::restore::verify(vessel, image)
}

/// Restores the state that needs all processes and their pages: memory attributes, locks, signal actions, timers,
/// limits, credentials and scheduling.
pub(crate) fn finish(vessel: &Vessel, tree: &Tree, index: usize) -> Result<(), VesselError> {
    let Some(image) = tree.processes.get(index) else {
        return Err(VesselError::Incomplete(Kind::Process));
    };
    aio::restore::make(vessel, image)?;
    let mut list = List::new();
    mm::restore::finish(&mut list, image);
    vessel.run_long(list)?;
    mm::restore::segment(vessel, image)?;
    pkeys::finish(vessel, image)?;
    for table in image.tables() {
        locks::restore::take(&vessel.through(table.tid)?, tree, &table)?;
    }
    stage!(RestoreComplete).try_for_each(|run| run(vessel, tree, index))?;
    set_by_agent(vessel, image)?;
    let (mut list, (all, bounding)) = (actions(image), vessel.capabilities);
    match &image.threads[..] {
        // Most processes of a large tree are like this, and each list costs two context switches.
        [only] if !timers::restore::are_needed(image) => {
            set_limits(&mut list, image);
            threads::restore::finish(&mut list, image, only, all, bounding)?;
            discard_signals(vessel, list, tree)?;
        }
        _ => {
            discard_signals(vessel, list, tree)?;
            timers::restore::set(vessel, tree, image)?;
            finish_threads(vessel, image)?;
        }
    }
    let mut list = List::new();
    mm::restore::seal(&mut list, image);
    vessel.run_long(list)?;
    let limit = affinity::limit(tree).map_err(VesselError::agent("count the CPUs"))?;
    set_scheduling(vessel, image, limit)
}

/// Sets the limits, and then the credentials of all threads at once.
fn finish_threads(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let mut limits = List::new();
    set_limits(&mut limits, image);
    vessel.run(&limits)?;
    let (all, bounding) = vessel.capabilities;
    let mut lists = Vec::with_capacity(vessel.threads.len());
    for one in &image.threads {
        let slot = vessel.thread(one.tid());
        let slot = slot.ok_or(VesselError::Incomplete(Kind::Thread))?.slot;
        let mut list = List::new();
        threads::restore::finish(&mut list, image, one, all, bounding)?;
        lists.push((slot, list));
    }
    vessel
        .control
        .run_all(&lists, vessel.pidfd(), vessel.timeout)
}

/// Restores each `fs_struct` that this process is the first to have.
pub(crate) fn change_directories(
    vessel: &Vessel,
    tree: &Tree,
    index: usize,
    store: &FdStore,
) -> Result<(), VesselError> {
    let Some(image) = tree.processes.get(index) else {
        return Err(VesselError::Incomplete(Kind::Process));
    };
    for own in image.directories() {
        fdtable::restore::directories(&vessel.through(own.tid)?, tree, image, &own, store)?;
    }
    Ok(())
}

/// Returns the calls that restore signal actions, personality and the subreaper flag.
fn actions(image: &Image) -> List {
    const PR_SET_CHILD_SUBREAPER: u64 = libc::PR_SET_CHILD_SUBREAPER as u64;
    let mut list = List::new();
    for action in &image.actions {
        let parts = [action.handler, action.flags, action.restorer, action.mask];
        let address = list.words(&parts.map(|part| part.get()));
        let what = What::Argument("set the action of signal", 0);
        let arguments = args![action.signal.get(), address, 0, 8];
        list.call(what, libc::SYS_rt_sigaction, arguments);
    }
    let arguments = args![image.process.personality.get()];
    list.call("set the personality", libc::SYS_personality, arguments);
    let arguments = args![PR_SET_CHILD_SUBREAPER, u32::from(image.process.subreaper)];
    list.call("set PR_SET_CHILD_SUBREAPER", libc::SYS_prctl, arguments);
    list
}

/// Runs `list`, and discards the pending signals that creating children has caused. All signals are blocked.
fn discard_signals(vessel: &Vessel, mut list: List, tree: &Tree) -> Result<(), VesselError> {
    let mut set = u64::MAX;
    // In its deputy's place a job is sent signals meanwhile.
    if tree.ties.place.is_some() {
        let of_zombies = tree.zombies.iter().map(|one| one.exit_signal.get());
        let own = [libc::SIGCHLD, libc::SIGIO, libc::SIGURG].map(|number| number as u32);
        let all = of_zombies
            .chain(own)
            .filter(|number| (1..=64).contains(number));
        set = all.fold(0, |set, number| set | 1 << (number - 1));
    }
    loop {
        let all = list.words(&[set]);
        let none = list.words(&[0, 0]);
        let arguments = args![all, 0, none, 8];
        let taken = list.attempt("dequeue a signal", libc::SYS_rt_sigtimedwait, arguments);
        if vessel.run(&std::mem::take(&mut list))?.of(taken) < 0 {
            return Ok(());
        }
    }
}

/// Applies the settings that the agent writes through procfs, unless they are [preset](preset).
fn set_by_agent(vessel: &Vessel, image: &Image) -> Result<(), VesselError> {
    let all = procfs_settings(image).into_iter();
    all.filter(|one| !vessel.preset.contains(one))
        .try_for_each(|(name, value)| {
            let what = VesselError::agent(format!("set {name} to {value}"));
            fs::write(procfs::path::of(vessel.pid, name), &value).map_err(what)
        })
}

/// Applies those of the surveyed `image`. The vessel must have its final mm.
pub(crate) fn preset(vessel: &mut Vessel, image: &Image) -> Result<(), VesselError> {
    set_by_agent(vessel, image)?;
    vessel.preset = procfs_settings(image).into();
    Ok(())
}

/// Restores the scheduling of all threads. This comes last, since a low-priority thread is slow.
fn set_scheduling(
    vessel: &Vessel,
    image: &Image,
    cpu_limit: Option<u32>,
) -> Result<(), VesselError> {
    for one in &image.threads {
        let tid = one.tid();
        let host_tid = vessel
            .host_tid(tid)
            .ok_or(VesselError::Incomplete(Kind::Thread))?;
        let scheduling = Scheduling {
            policy: one.thread.policy.get(),
            reset_on_fork: one.thread.flags.get() & RESET_ON_FORK != 0,
            nice: one.thread.nice.get(),
            priority: one.thread.priority.get(),
            deadline: one.deadline,
        };
        let what = format!("set the scheduling of thread {tid}");
        process::set_scheduling(host_tid, scheduling).map_err(VesselError::agent(what))?;
        if one.placement.is_some() || cpu_limit.is_some() {
            set_placement(host_tid, one, cpu_limit).map_err(VesselError::agent(format!(
                "set the CPU affinity or I/O priority of thread {tid}"
            )))?;
        }
    }
    Ok(())
}

/// Appends the calls by which the vessel sets its own resource limits while it is still privileged.
fn set_limits(list: &mut List, image: &Image) {
    for (resource, limit) in image.limits.limits.iter().enumerate() {
        let address = list.words(&[limit.current.get(), limit.maximum.get()]);
        let what = What::Argument("set the resource limit", 1);
        list.call(what, libc::SYS_prlimit64, args![0, resource, address, 0]);
    }
}

fn set_placement(host_tid: u32, thread: &ThreadImage, cpu_limit: Option<u32>) -> io::Result<()> {
    let placement = thread.placement.as_ref();
    let priority = placement.map_or(0, |own| own.placement.io_priority.get());
    if priority != 0 {
        process::set_io_priority(host_tid, priority)?;
    }
    let cpus = affinity::effective(thread, cpu_limit)?;
    match cpus.is_empty() {
        true => Ok(()),
        false => process::set_cpus(host_tid, &cpus),
    }
}

fn procfs_settings(image: &Image) -> [(&'static str, String); 2] {
    let process = &image.process;
    [
        (
            "coredump_filter",
            format!("{:#x}", process.coredump_filter.get()),
        ),
        ("oom_score_adj", process.oom_score_adj.get().to_string()),
    ]
}
