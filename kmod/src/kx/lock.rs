// SPDX-License-Identifier: GPL-2.0

//! Locks that belong to an open file: `flock` and OFD locks.

use crate::kx::file::FileRef;
use crate::sys;
use kernel::bindings;
use kernel::prelude::*;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use zerocopy::FromZeros;

/// Maximum number of locks read for one open file. Their space is allocated before the spinlock is taken.
const MAX_LOCKS: usize = 1024;

/// Returns the locks of an open file, with the file ID left unset. Returns `None` if it has a lease or too many locks.
pub(crate) fn of_open_file(file: &FileRef) -> Result<Option<KVVec<FileLock>>> {
    if !file.may_have_locks() {
        return Ok(Some(KVVec::new()));
    }
    let mut locks = KVVec::with_capacity(MAX_LOCKS, GFP_KERNEL)?;
    let file = file.as_ptr();
    let mut is_whole = true;
    // SAFETY: The file keeps its inode. That has a lock context, as seen above with acquire ordering, and keeps it until it is
    // freed (locks_free_lock_context(), fs/locks.c). `flc_lock` protects the lists and their entries, which are
    // `struct file_lock` except on `flc_lease`.
    unsafe {
        let context: *mut sys::file_lock_context = (*(*file).f_inode).i_flctx.cast();
        let lists = [
            (&raw mut (*context).flc_flock, LockKind::Whole),
            (&raw mut (*context).flc_posix, LockKind::OpenFile),
            (&raw mut (*context).flc_lease, LockKind::Lease),
        ];
        bindings::spin_lock(&raw mut (*context).flc_lock);
        for (list, kind) in lists {
            let mut entry = (*list).next;
            while entry != list {
                let core = kernel::container_of!(entry, sys::file_lock_core, flc_list);
                entry = (*entry).next;
                // Process-associated POSIX locks are owned by a `files_struct`.
                let is_own = match kind {
                    LockKind::OpenFile => (*core).flc_owner == file.cast(),
                    _ => (*core).flc_file == file,
                };
                if is_own && kind == LockKind::Lease {
                    is_whole = false;
                } else if is_own {
                    let range = (sys::pmig_lock_start(core), sys::pmig_lock_end(core));
                    let lock = describe(kind, (*core).flc_type, range);
                    is_whole &= locks.push_within_capacity(lock).is_ok();
                }
            }
        }
        bindings::spin_unlock(&raw mut (*context).flc_lock);
    }
    Ok(is_whole.then_some(locks))
}

fn describe(kind: LockKind, how: u8, (start, end): (i64, i64)) -> FileLock {
    let mut lock = FileLock::new_zeroed();
    lock.kind.set(kind as u32);
    lock.exclusive
        .set(u32::from(u32::from(how) == bindings::F_WRLCK));
    lock.start.set(start.unsigned_abs());
    lock.last.set(match end {
        // OFFSET_MAX
        i64::MAX => u64::MAX,
        end => end.unsigned_abs(),
    });
    lock
}
