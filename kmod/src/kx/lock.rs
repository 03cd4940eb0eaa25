// SPDX-License-Identifier: GPL-2.0

//! Locks that belong to an open file: `flock` and OFD locks.

use crate::kx::compat::container_of;
use crate::kx::file::FileRef;
use crate::kx::list;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use kernel::bindings;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use zerocopy::FromZeros;

/// Maximum number of locks read for one open file. Their space is allocated before the spinlock is taken.
const MAX_LOCKS: usize = 1024;

type Core<'a> = Live<'a, btf::file_lock_core>;

/// The lock context of an inode.
struct Context<'a>(Live<'a, btf::file_lock_context>);

impl<'a> Context<'a> {
    /// Returns `None` if the inode was never locked.
    fn of(file: &'a FileRef) -> Option<Self> {
        // SAFETY: The file keeps its inode, and that its context (`locks_free_lock_context()`, fs/locks.c).
        unsafe { Live::from_ptr(sys::pmig_locks_inode_context(file.raw_inode().as_ptr()).cast()) }
            .map(Self)
    }

    /// Runs `body` under the spinlock with all locks and leases. POSIX locks count as [`LockKind::OpenFile`].
    fn with_locks<T>(
        &self,
        body: impl FnOnce(&mut dyn Iterator<Item = (LockKind, Core<'_>)>) -> T,
    ) -> T {
        let context = self.0.as_ptr();
        // SAFETY: `flc_lock` protects the lists and keeps their entries, which do not outlive `body`.
        unsafe {
            let _lock = SpinGuard::lock(&raw mut (*context).flc_lock);
            let lists = [
                (LockKind::Whole, &raw mut (*context).flc_flock),
                (LockKind::OpenFile, &raw mut (*context).flc_posix),
                (LockKind::Lease, &raw mut (*context).flc_lease),
            ];
            body(&mut lists.into_iter().flat_map(|(kind, head)| {
                list::entries(head).filter_map(move |entry| {
                    Some((
                        kind,
                        Live::from_ptr(container_of!(entry, btf::file_lock_core, flc_list))?,
                    ))
                })
            }))
        }
    }
}

/// Returns whether a lock belongs to `file`. Process-associated POSIX locks are owned by a `files_struct` instead.
fn is_through(file: &FileRef, kind: LockKind, core: Core<'_>) -> bool {
    match kind {
        LockKind::OpenFile => read_once!(core, flc_owner) == file.as_ptr().cast(),
        _ => read_once!(core, flc_file) == file.as_ptr(),
    }
}

impl FileRef {
    fn has_lock(&self, test: impl Fn(LockKind, Core<'_>) -> bool) -> bool {
        Context::of(self).is_some_and(|context| {
            context.with_locks(|mut all| Iterator::any(&mut all, |(kind, core)| test(kind, core)))
        })
    }

    /// Returns whether the inode has a lock context, that is, whether it was ever locked.
    pub(crate) fn may_have_locks(&self) -> bool {
        Context::of(self).is_some()
    }

    /// Returns whether `task` holds a lock or lease through it.
    pub(crate) fn has_locks(&self, task: &Task) -> bool {
        let table = read_once!(task.raw(), files);
        self.has_lock(|kind, core| {
            is_through(self, kind, core)
                || (kind == LockKind::OpenFile && read_once!(core, flc_owner) == table.cast())
        })
    }

    /// Returns whether a write lease was taken through it.
    pub(crate) fn has_write_lease(&self) -> bool {
        self.has_lock(|kind, core| {
            kind == LockKind::Lease
                && is_through(self, kind, core)
                && u32::from(read_once!(core, flc_type)) == bindings::F_WRLCK
        })
    }
}

/// Returns the locks of an open file, with the file ID left unset. Returns `None` if it has a lease or too many locks.
pub(crate) fn of_open_file(file: &FileRef) -> Result<Option<KVVec<FileLock>>> {
    let Some(context) = Context::of(file) else {
        return Ok(Some(KVVec::new()));
    };
    let mut locks = KVVec::with_capacity(MAX_LOCKS, GFP_KERNEL)?;
    let is_whole = context.with_locks(|mut all| {
        Iterator::all(&mut all, |(kind, core)| {
            if !is_through(file, kind, core) {
                return true;
            }
            if kind == LockKind::Lease {
                return false;
            }
            // SAFETY: Except for leases, the core is part of a `struct file_lock`.
            let range = unsafe {
                let lock = container_of!(core.as_ptr(), btf::file_lock, c);
                ((*lock).fl_start, (*lock).fl_end)
            };
            locks
                .push_within_capacity(describe(kind, read_once!(core, flc_type), range))
                .is_ok()
        })
    });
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
