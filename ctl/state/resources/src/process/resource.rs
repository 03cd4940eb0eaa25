// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for processes and zombies. The codec handles their records.

use crate::engine::demands::ALARMS;
use crate::engine::prelude::*;
use pmig_core::obstacle::destination;
use pmig_image::process::Image;
use pmig_image::thread::ThreadCredentials;
use pmig_image::thread::ThreadImage;
use pmig_sys::process::own_capabilities;
use pmig_sys::procfs::system;
use pmig_vessels::plan;
use pmig_vessels::tids;
use pmig_wire::file::LockKind;
use pmig_wire::ptrace::OPTION_SUSPEND_SECCOMP;
use pmig_wire::thread::NO_NEW_PRIVS;

pub(crate) struct ProcessResource;

impl Resource for ProcessResource {
    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        for image in &tree.processes {
            found.extend(
                of_process(user, tree, image).map(|what| format!("{what} {}", image.pid())),
            );
        }
        let ended = tree.zombies.iter().filter(|one| !user.is(one.uid, one.gid));
        found.extend(ended.map(|one| format!("process {}", one.pid)));
    }

    fn stages(&self) -> &'static [Stage] {
        &[CheckHost(check_pids)]
    }
}

/// Reports IDs that exceed `pid_max` or are in use.
fn check_pids(tree: &Tree, check: &mut Check<'_>) {
    let last = |tree: &Tree| plan::numbers(tree).last().copied().unwrap_or(0).into();
    if check.mode == CaptureMode::Frozen && !check.has_grown(tree, last) {
        return;
    }
    let pids = plan::numbers(tree);
    let limit = system::sysctl("kernel/pid_max").unwrap_or(u64::MAX);
    if let Some(large) = pids.iter().find(|pid| u64::from(**pid) >= limit) {
        check.report.add(&destination::PID_LIMIT, large.to_string());
    } else if check.mode == CaptureMode::Running && !pids.contains(&1) {
        // After the freeze the PID namespace has already been chosen. A tree that includes PID 1 gets its own.
        // The restore asks again, and fails on an error.
        if let Ok(Some(taken)) = tids::first_taken(pids) {
            check.report.add(&destination::PID_TAKEN, taken.to_string());
        }
    }
}

/// Priorities of the class `IOPRIO_CLASS_RT` (include/uapi/linux/ioprio.h).
const REAL_TIME_IO: std::ops::Range<u32> = 1 << 13..2 << 13;

/// Returns the names whose condition is true.
fn named<const N: usize>(all: [(&'static str, bool); N]) -> impl Iterator<Item = &'static str> {
    all.into_iter()
        .filter_map(|(name, is_there)| is_there.then_some(name))
}

fn of_process(
    user: &User,
    tree: &Tree,
    image: &Image,
) -> impl Iterator<Item = &'static str> + use<> {
    let all = |is_fine: &dyn Fn(&ThreadImage) -> bool| image.threads.iter().all(is_fine);
    let is_owned = all(&|one| {
        image
            .credentials_of(one)
            .is_some_and(|own| covers(user, own))
    });
    let is_top = |id| tree.file(id).is_none_or(|of| of.path == b"/");
    let mut locks = image.tables().flat_map(|table| table.locks);
    let mut clocks = image
        .posix_timers
        .iter()
        .map(|one| i64::from(one.clock.get()));
    named([
        // The user must also be allowed to ptrace it (`__ptrace_may_access()`, kernel/ptrace.c).
        (
            "process",
            !is_owned || image.process.dumpable != 1 && !user.is_in_container(),
        ),
        (
            "the priority of process",
            !all(&has_normal_priority) || image.process.oom_score_adj.get() < 0,
        ),
        (
            "the root directory of process",
            !image.directories().all(|own| is_top(own.root)),
        ),
        (
            "the sandbox of process",
            !all(&|one| cannot_subvert_setuid(user, image, one)),
        ),
        (
            "a lease of process",
            locks.any(|one| LockKind::from_wire(one.kind.get()) == Some(LockKind::Lease)),
        ),
        (
            "an alarm of process",
            clocks.any(|clock| ALARMS.contains(&clock)),
        ),
    ])
}

/// Returns whether these credentials grant no more than the user has.
fn covers(user: &User, own: &ThreadCredentials) -> bool {
    let one = &own.credentials;
    let capabilities = [one.inheritable, one.permitted, one.effective, one.ambient];
    let names = [
        (one.uid, one.gid),
        (one.euid, one.egid),
        (one.suid, one.sgid),
        (one.fsuid, one.fsgid),
    ];
    (user.is_in_container() || capabilities.iter().all(|set| set.get() == 0))
        && names.iter().all(|(uid, gid)| user.is(*uid, *gid))
        && own.groups.iter().all(|gid| user.has_gid(*gid))
}

fn has_normal_priority(one: &ThreadImage) -> bool {
    let usual = [libc::SCHED_OTHER, libc::SCHED_BATCH, libc::SCHED_IDLE];
    let io = one
        .placement
        .as_ref()
        .map_or(0, |own| own.placement.io_priority.get());
    usual.contains(&(one.thread.policy.get() as i32))
        && one.thread.nice.get() >= 0
        && !REAL_TIME_IO.contains(&(io & 0xffff))
}

/// Returns whether the thread cannot subvert a set-user-ID program. A seccomp filter, securebits or a reduced bounding
/// set can keep such a program from dropping its privileges.
fn cannot_subvert_setuid(user: &User, image: &Image, one: &ThreadImage) -> bool {
    let is_whole = |own: &ThreadCredentials| {
        let own = &own.credentials;
        own.securebits.get() & !(libc::SECBIT_KEEP_CAPS as u32) == 0
            && own_capabilities().1 & !own.bounding.get() == 0
    };
    let is_free = one.seccomp.is_none_or(|own| own.filter == 0)
        && image.credentials_of(one).is_some_and(is_whole);
    // In his user namespace a setuid program gets only IDs of his.
    (is_free || user.is_in_container() || one.thread.flags.get() & NO_NEW_PRIVS != 0)
        && one
            .trace
            .is_none_or(|own| own.options.get() & OPTION_SUSPEND_SECCOMP == 0)
}
