// SPDX-License-Identifier: GPL-2.0
//! Validates processes and the relations between them.

use pmig_core::validate::dumpable;
use pmig_core::validate::end_status;
use pmig_core::validate::job_stop;
use pmig_image::error::ImageError;
use pmig_image::process::Image;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::references::unresolved;
use pmig_image::tree::Tree;
use pmig_wire::process::Sharing;
use pmig_wire::record::Kind;
use pmig_wire::signal::SIGNAL_COUNT;
use std::collections::HashMap;
use std::collections::HashSet;

/// Checks that TIDs are unique, that parents precede their children, and that shared state is recorded by an earlier
/// process.
pub(crate) fn kin(tree: &Tree) -> Result<(), ImageError> {
    let mut numbers = HashSet::new();
    if let Some(number) = tree.numbers().find(|number| !numbers.insert(*number)) {
        return Err(ImageError::Duplicate(Kind::Thread, number.into()));
    }
    // The processes checked so far, by PID.
    let mut seen: HashMap<u32, &Image> = HashMap::new();
    let members: HashSet<u32> = tree.processes.iter().map(Image::pid).collect();
    let has_thread = |parent: &Image, tid: u32| parent.threads.iter().any(|one| one.tid() == tid);
    for image in &tree.processes {
        let pid = image.pid();
        let parent = image.process.parent_pid.get();
        match seen.get(&parent) {
            Some(parent) if image.is_alive() => {
                let tid = image.process.parent_tid.get();
                // A child is reparented when its parent thread exits, which cannot happen in a frozen process.
                if tid != 0 && !has_thread(parent, tid) {
                    return unresolved(Kind::Process, pid, Kind::Thread, tid);
                }
            }
            None if members.contains(&parent) => {
                return invalid(Kind::Process, pid.into(), "it comes before its parent")
            }
            _ => {}
        }
        let own = |sharing: &Sharing| {
            [
                sharing.memory.get(),
                sharing.descriptors.get(),
                sharing.directories.get(),
                sharing.actions.get(),
                sharing.undo.get(),
            ]
        };
        for (index, first) in own(&image.sharing).into_iter().enumerate() {
            let Some(first) = Some(first).filter(|first| *first != 0) else {
                continue;
            };
            let Some(other) = seen.get(&first) else {
                return unresolved(Kind::Sharing, pid, Kind::Process, first);
            };
            if own(&other.sharing).get(index) != Some(&0) {
                return invalid(
                    Kind::Sharing,
                    pid.into(),
                    "the named process does not record the shared state",
                );
            }
        }
        let has_memory = !image.vmas.is_empty() || image.keys.is_some();
        let is_twice = (image.sharing.memory.get() != 0 && has_memory)
            || (image.sharing.descriptors.get() != 0 && !image.descriptors.is_empty())
            || (image.sharing.actions.get() != 0 && !image.actions.is_empty());
        if is_twice {
            return invalid(Kind::Sharing, pid.into(), "shared state is recorded twice");
        }
        seen.insert(pid, image);
    }
    for zombie in &tree.zombies {
        let (pid, parent) = (zombie.pid.get(), zombie.parent_pid.get());
        if pid == 0 || pid > i32::MAX as u32 {
            return invalid(Kind::Zombie, pid.into(), "invalid PID");
        }
        if zombie.exit_signal.get() > SIGNAL_COUNT {
            return invalid(Kind::Zombie, pid.into(), "invalid signal");
        }
        if end_status(zombie).is_err() {
            return invalid(Kind::Zombie, pid.into(), "invalid exit status");
        }
        if !members.contains(&parent) {
            return unresolved(Kind::Zombie, pid, Kind::Process, parent);
        }
    }
    Ok(())
}

pub(crate) fn process(tree: &Tree, image: &Image) -> Result<(), ImageError> {
    let process = &image.process;
    let pid = u64::from(process.pid.get());
    if process.pid.get() == 0 || process.host_pid.get() == 0 {
        return invalid(Kind::Process, pid, "no process has the PID 0");
    }
    if process.pid.get() > i32::MAX as u32 {
        return invalid(Kind::Process, pid, "the PID is too large");
    }
    if process.exit_signal.get() > SIGNAL_COUNT {
        return invalid(Kind::Process, pid, "invalid signal");
    }
    if let Err(reason) = job_stop(process).and_then(|_| dumpable(process)) {
        return invalid(Kind::Process, pid, reason.message());
    }
    if process.umask.get() & !0o777 != 0 {
        return invalid(Kind::Process, pid, "invalid umask");
    }
    if process.subreaper > 1 {
        return invalid(Kind::Process, pid, "the subreaper flag must be 0 or 1");
    }
    if process.chooses_timer_ids > 1 {
        return invalid(Kind::Process, pid, "the timer ID flag must be 0 or 1");
    }
    if !(-1000..=1000).contains(&process.oom_score_adj.get()) {
        return invalid(
            Kind::Process,
            pid,
            "oom_score_adj is not between -1000 and 1000",
        );
    }
    if image.is_alive() {
        for id in [
            process.executable,
            process.working_directory,
            process.root_directory,
        ] {
            if id.get() != 0 {
                resolve(tree, Kind::Process, pid, id.get())?;
            }
        }
    }
    Ok(())
}
