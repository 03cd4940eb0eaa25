// SPDX-License-Identifier: GPL-2.0
//! Passes open files to vessels with `pidfd_getfd`. This serves files that depend on the processes, and so are opened
//! too late to be inherited, and vessels that have [borrowed](FdStore::borrowers) the fdstore.

use crate::engine::fdstore::FdStore;
use crate::vessels::batch::BATCH;
use crate::vessels::syscall_list::args;
use crate::vessels::syscall_list::Call;
use crate::vessels::syscall_list::List;
use crate::vessels::vessel::Vessel;
use pmig_host::error::VesselError;
use pmig_sys::procfs;
use pmig_wire::record::Kind;
use std::collections::BTreeSet;
use std::io;

/// Gives `vessel` those of the open files `ids` that it has not inherited.
pub(crate) fn fetch(
    vessel: &Vessel,
    restore_helper: &Vessel,
    ids: impl Iterator<Item = u32>,
    store: &FdStore,
) -> Result<(), VesselError> {
    let has_none = store.is_borrowed_by(vessel);
    if store.late.is_empty() && !has_none {
        return Ok(());
    }
    let needed: BTreeSet<u32> = ids
        .filter(|id| has_none || store.late.contains(id))
        .collect();
    let fds: Result<Vec<u32>, VesselError> = needed.into_iter().map(|id| store.fd_of(id)).collect();
    take_from_helper(vessel, restore_helper, &fds?, store)
}

/// Gives the whole fdstore to a vessel that was forked before it was filled.
pub(crate) fn take_all(
    vessel: &Vessel,
    restore_helper: &Vessel,
    store: &FdStore,
) -> Result<(), VesselError> {
    let fds = procfs::tasks::fds(restore_helper.pid())
        .and_then(Iterator::collect::<io::Result<Vec<u32>>>);
    let fds = fds.map_err(VesselError::agent("list the fdstore"))?;
    take_from_helper(vessel, restore_helper, &fds, store)
}

fn take_from_helper(
    vessel: &Vessel,
    restore_helper: &Vessel,
    fds: &[u32],
    store: &FdStore,
) -> Result<(), VesselError> {
    fds.chunks(BATCH).try_for_each(|some| {
        take(
            vessel,
            restore_helper.own_pid(),
            some.iter().copied(),
            (restore_helper, store),
        )
    })
}

/// Copies the fds `numbers` of the process `from` to the same fds in `vessel`.
pub(crate) fn take(
    vessel: &Vessel,
    from: u32,
    numbers: impl IntoIterator<Item = u32>,
    by: (&Vessel, &FdStore),
) -> Result<(), VesselError> {
    with_process(vessel, from, by, |list, from| {
        for number in numbers {
            let what = "get a file descriptor of another vessel";
            let copy = list.call(what, libc::SYS_pidfd_getfd, args![from, number, 0]);
            let arguments = args![copy, number, libc::O_CLOEXEC];
            let what = "move a file descriptor";
            list.expect(what, libc::SYS_dup3, arguments, number.into());
            list.call("close a file descriptor", libc::SYS_close, args![copy]);
        }
    })
}

/// Runs `work` in `vessel` with a pidfd of the process `pid`. A vessel in a nested PID namespace cannot name that
/// process, and gets the pidfd from the restore helper.
pub(crate) fn with_process(
    vessel: &Vessel,
    pid: u32,
    (restore_helper, store): (&Vessel, &FdStore),
    work: impl FnOnce(&mut List, Call),
) -> Result<(), VesselError> {
    const WHAT: &str = "open a pidfd of a vessel";
    let mut list = List::new();
    let held = match vessel.inner().is_empty() {
        true => None,
        false => Some(restore_helper.call(WHAT, libc::SYS_pidfd_open, args![pid, 0])?),
    };
    let found = match held {
        None => list.call(WHAT, libc::SYS_pidfd_open, args![pid, 0]),
        Some(number) => {
            let missing = VesselError::Incomplete(Kind::InnerNumbers);
            let arguments = args![store.restore_helper.ok_or(missing)?, number, 0];
            list.call(WHAT, libc::SYS_pidfd_getfd, arguments)
        }
    };
    work(&mut list, found);
    list.call("close a file descriptor", libc::SYS_close, args![found]);
    vessel.privileged(|| vessel.run(&list))?;
    if let Some(number) = held {
        restore_helper.call("close a file descriptor", libc::SYS_close, args![number])?;
    }
    Ok(())
}
