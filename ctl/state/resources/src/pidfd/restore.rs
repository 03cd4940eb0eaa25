// SPDX-License-Identifier: GPL-2.0
//! Restores pidfds. A pidfd of a reaped task is opened on a temporary process that exits with the same status. The
//! others are opened once their processes exist.

use crate::engine::fdstore::FdStore;
use crate::engine::fdstore::FileRestorer;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_vessels::clone::share;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::pidfd::End;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::Target;
use pmig_wire::pidfd::PIDFD_THREAD;
use pmig_wire::record::Kind;
use std::collections::BTreeMap;

/// As the kernel defines `PIDFD_THREAD` (include/uapi/linux/pidfd.h).
const THREAD: i32 = libc::O_EXCL;

/// Returns the pidfds with one kind of target, and their open files.
fn of_target(tree: &Tree, target: Target) -> impl Iterator<Item = (&OpenFile, &Pidfd)> {
    let is_target = move |one: &&Pidfd| one.target.get() == target as u32;
    let all = tree.pidfds.iter().filter(is_target);
    all.filter_map(|one| Some((tree.file(one.file.get())?, one)))
}

/// Groups the pidfds of reaped tasks by inode and exit status, since tasks of different hosts may have the same inode
/// number.
fn of_gone(tree: &Tree) -> BTreeMap<(u64, u32), Vec<(&OpenFile, &Pidfd)>> {
    let mut gone: BTreeMap<(u64, u32), Vec<_>> = BTreeMap::new();
    for (of, one) in of_target(tree, Target::Gone) {
        let name = (of.file.inode.get(), one.number.get());
        gone.entry(name).or_default().push((of, one));
    }
    gone
}

/// Returns the number of helpers needed.
pub(crate) fn helpers(tree: &Tree) -> usize {
    of_gone(tree).len()
}

/// Creates the pidfds of reaped tasks.
pub(crate) fn gone(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    for pidfds in of_gone(restorer.tree).into_values() {
        let end = pidfds.first().and_then(|(_, one)| one.end());
        let end = end.ok_or(VesselError::Incomplete(Kind::Pidfd))?;
        let params = CloneParams {
            exit_signal: libc::SIGCHLD as u32,
            shares: share::DESCRIPTORS,
            ..CloneParams::default()
        };
        let helper = restorer.restore_helper.spawn(params)?;
        for (of, one) in pidfds {
            let number = open_one(
                restorer.restore_helper,
                restorer.scratch,
                of,
                one,
                helper.own_pid(),
            )?;
            restorer.keep(of.id(), number);
        }
        end_like(&helper, end)?;
        restorer.restore_helper.reap(&helper)?;
    }
    Ok(())
}

/// Terminates a helper with the given exit code or signal.
fn end_like(helper: &Vessel, end: End) -> Result<(), VesselError> {
    const PR_SET_DUMPABLE: u64 = libc::PR_SET_DUMPABLE as u64;
    let mut list = List::new();
    match end {
        End::Code(code) => {
            list.call("exit", libc::SYS_exit_group, args![code]);
        }
        End::Signal(signal) => {
            // The recorded status has no core dump flag.
            list.call(
                "disable core dumps",
                libc::SYS_prctl,
                args![PR_SET_DUMPABLE, 0],
            );
            let arguments = args![helper.own_pid(), signal];
            list.call("send itself a signal", libc::SYS_kill, arguments);
            let all = list.words(&[u64::MAX]);
            let arguments = args![libc::SIG_UNBLOCK, all, 0, 8];
            list.call("unblock the signal", libc::SYS_rt_sigprocmask, arguments);
        }
    }
    helper.run_last(&list)
}

/// Opens a pidfd in the restore helper and returns its fd.
fn open_one(
    restore_helper: &Vessel,
    scratch: u32,
    of: &OpenFile,
    one: &Pidfd,
    pid: u32,
) -> Result<u32, VesselError> {
    let is_thread = one.flags.get() & PIDFD_THREAD != 0;
    let how = if is_thread { THREAD } else { 0 };
    let mut list = List::new();
    let what = format!("open a pidfd of {pid}");
    let fresh = list.call(what, libc::SYS_pidfd_open, args![pid, how]);
    let arguments = args![fresh, libc::F_DUPFD_CLOEXEC, scratch];
    let lifted = list.call("move a file descriptor", libc::SYS_fcntl, arguments);
    list.call("close a file descriptor", libc::SYS_close, args![fresh]);
    let arguments = args![lifted, libc::F_SETFL, status_flags(of)];
    list.call("set flags of a pidfd", libc::SYS_fcntl, arguments);
    Ok(restore_helper.run(&list)?.of(lifted) as u32)
}

/// Opens the pidfds of the tree's tasks in the restore helper. All tasks must exist, and none may have exited.
pub(crate) fn open(
    restore_helper: &Vessel,
    tree: &Tree,
    store: &mut FdStore,
) -> Result<(), VesselError> {
    for (of, one) in of_target(tree, Target::Task) {
        let number = open_one(restore_helper, store.scratch, of, one, one.number.get())?;
        store.keep_late(of.id(), number);
    }
    Ok(())
}
