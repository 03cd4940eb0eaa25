// SPDX-License-Identifier: GPL-2.0
//! Restores file locks and leases, which each vessel takes itself. Closing any file descriptor of a file releases the
//! process's POSIX locks on it, so they are taken after the last close.

use crate::engine::fdstore::FdStore;
use libc::F_SETLEASE;
use pmig_host::error::VesselError;
use pmig_image::fdtable::FdTableView;
use pmig_image::tree::Tree;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use pmig_wire::record::Kind;
use std::collections::HashMap;

/// Number of locks taken by one list.
const BATCH: usize = 4096;

/// Takes all locks that belong to an fd table of `vessel`.
pub fn take(vessel: &Vessel, tree: &Tree, table: &FdTableView<'_>) -> Result<(), VesselError> {
    if table.locks.is_empty() {
        return Ok(());
    }
    let mut numbers: HashMap<u32, u32> = HashMap::new();
    for one in table.descriptors {
        numbers.entry(one.file.get()).or_insert(one.fd.get());
    }
    take_through(vessel, tree, table.locks, |id| {
        let fd = numbers.get(&id).copied();
        fd.ok_or(VesselError::Incomplete(Kind::Descriptor))
    })
}

/// Takes the locks of open files without a file descriptor that the process at index `place` is the first to map.
/// `vessel` still has the fdstore; the locks outlive it, as they belong to the open file.
pub fn take_detached(
    vessel: &Vessel,
    tree: &Tree,
    place: usize,
    store: &FdStore,
) -> Result<(), VesselError> {
    let mapping = |place: usize, id: u32| {
        let mut all = tree.processes.get(place)?.vmas.iter();
        all.find(|one| one.file.get() == id)
    };
    let is_own = |lock: &&FileLock| {
        let mut places = 0..tree.processes.len();
        let first = places.find(|place| mapping(*place, lock.file.get()).is_some());
        first.unwrap_or(0) == place
    };
    let locks: Vec<FileLock> = tree.detached_locks.iter().filter(is_own).copied().collect();
    take_through(vessel, tree, &locks, |id| match mapping(place, id) {
        Some(one) => store.fd_to_map(one),
        None => store.fd_of(id),
    })
}

/// Takes locks through the file descriptors that `descriptor` gives for their open files.
fn take_through(
    vessel: &Vessel,
    tree: &Tree,
    locks: &[FileLock],
    descriptor: impl Fn(u32) -> Result<u32, VesselError>,
) -> Result<(), VesselError> {
    for locks in locks.chunks(BATCH) {
        let mut list = List::new();
        for lock in locks {
            let id = lock.file.get();
            let fd = descriptor(id)?;
            let name = tree.file(id).map_or_else(String::new, |of| of.display());
            let what = format!("take a lock on {name}");
            let exclusive = lock.exclusive.get() != 0;
            let how = if exclusive {
                libc::F_WRLCK
            } else {
                libc::F_RDLCK
            };
            let command = match LockKind::from_wire(lock.kind.get()) {
                Some(LockKind::Process) => libc::F_SETLK,
                Some(LockKind::OpenFile) => libc::F_OFD_SETLK,
                Some(LockKind::Lease) => {
                    list.call(what, libc::SYS_fcntl, args![fd, F_SETLEASE, how]);
                    continue;
                }
                Some(LockKind::Whole) => {
                    let how = if exclusive {
                        libc::LOCK_EX
                    } else {
                        libc::LOCK_SH
                    };
                    list.call(what, libc::SYS_flock, args![fd, how | libc::LOCK_NB]);
                    continue;
                }
                _ => return Err(VesselError::Unsupported { object: what }),
            };
            let (start, last) = (lock.start.get(), lock.last.get());
            // A length of 0 extends to the end of the file.
            let length = match last {
                u64::MAX => 0,
                last => last.saturating_sub(start).saturating_add(1),
            };
            // struct flock: kind and whence, start, length, PID.
            let place = list.words(&[how as u64, start, length, 0]);
            list.call(what, libc::SYS_fcntl, args![fd, command, place]);
        }
        vessel.run(&list)?;
    }
    Ok(())
}
