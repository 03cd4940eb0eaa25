// SPDX-License-Identifier: GPL-2.0

//! Reads the locks that belong to an open file, and gives a lock a second owner.

use crate::kx::compat::container_of;
use crate::kx::file::FileRef;
use crate::kx::list;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::btf;
use core::ptr;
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

    /// Moves the lock that was taken through `file` to another inode. The locks of an owner stay adjacent and sorted, which
    /// `posix_lock_inode()` relies on.
    fn move_lock(&self, file: &FileRef, to: &Context<'_>) -> Result {
        let mut moving = bindings::list_head {
            next: ptr::null_mut(),
            prev: ptr::null_mut(),
        };
        let moving = &raw mut moving;
        let found = self.with_locks(|mut all| {
            let (kind, core) = Iterator::find(&mut all, |(_, core)| {
                read_once!(*core, flc_file) == file.as_ptr()
            })?;
            // SAFETY: `flc_lock` is held, and the walk ends here.
            unsafe {
                sys::pmig_INIT_LIST_HEAD(moving);
                sys::pmig_list_move_tail(&raw mut (*core.as_ptr()).flc_list, moving);
            }
            Some((kind, core.as_ptr()))
        });
        let ((kind, core), to) = (found.ok_or(ENOENT)?, to.0.as_ptr());
        // SAFETY: Nothing frees a lock that is in no inode's list. `flc_lock` protects the lists, and the entries of these two
        // are parts of a `struct file_lock`.
        unsafe {
            let _lock = SpinGuard::lock(&raw mut (*to).flc_lock);
            let head = match kind {
                LockKind::Whole => &raw mut (*to).flc_flock,
                _ => &raw mut (*to).flc_posix,
            };
            let start =
                |core: *mut btf::file_lock_core| (*container_of!(core, btf::file_lock, c)).fl_start;
            let mut next = head;
            for entry in list::entries(head) {
                let other = container_of!(entry, btf::file_lock_core, flc_list);
                if (*other).flc_owner != (*core).flc_owner {
                    continue;
                }
                if start(other) > start(core) {
                    next = entry;
                    break;
                }
                next = (*entry).next;
            }
            sys::pmig_list_move_tail(&raw mut (*core).flc_list, next);
        }
        Ok(())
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

/// Takes `lock` through `file`, although its present owner still holds it. No system call passes a lock on without freeing
/// it in between. A POSIX lock becomes that of `task`, which must have `file` open. It must not overlap another of its new owner.
///
/// fs/locks.c grants it on the inode of `scratch`, where nothing conflicts, and it is then moved to the list of `file`.
pub(crate) fn duplicate(
    task: &FrozenTask<'_>,
    file: &FileRef,
    lock: &FileLock,
    scratch: &FileRef,
) -> Result {
    // SAFETY: An open file keeps its operations.
    let operations = unsafe { &*read_once!(file.raw(), f_op) };
    // A file server would not know of the new owner.
    if operations.lock.is_some() || operations.flock.is_some() {
        return Err(EOPNOTSUPP);
    }
    // Closing an `O_PATH` file removes no locks.
    if file.mode() & sys::PMIG_FMODE_PATH != 0 || Context::of(scratch).is_some() {
        return Err(EINVAL);
    }
    let to = Context::of(file).ok_or(ENOENT)?;
    let task = task.task();
    let (flags, owner) = match LockKind::from_wire(lock.kind.get()) {
        Some(LockKind::Whole) => (sys::PMIG_FL_FLOCK, file.as_ptr().cast()),
        Some(LockKind::OpenFile) => (
            sys::PMIG_FL_POSIX | sys::PMIG_FL_OFDLCK,
            file.as_ptr().cast(),
        ),
        Some(LockKind::Process) if is_open_in(task, file) => {
            (sys::PMIG_FL_POSIX, read_once!(task.raw(), files).cast())
        }
        _ => return Err(EINVAL),
    };
    let last = i64::try_from(lock.last.get()).unwrap_or(i64::MAX);
    let start = i64::try_from(lock.start.get()).ok();
    let start = start.filter(|start| *start <= last).ok_or(EINVAL)?;
    let how = match lock.exclusive.get() {
        0 => bindings::F_RDLCK,
        _ => bindings::F_WRLCK,
    };
    // SAFETY: The request is ours, and without `FL_SLEEP` it is only copied. The copy refers to `file` without a reference.
    // It ends up in the list of that inode, from which closing the file removes it (`locks_remove_posix()`,
    // `locks_remove_file()`, fs/locks.c). The frozen task cannot close it meanwhile.
    let result = unsafe {
        let request = sys::locks_alloc_lock().cast::<btf::file_lock>();
        if request.is_null() {
            return Err(ENOMEM);
        }
        (*request).c.flc_file = file.as_ptr();
        (*request).c.flc_owner = owner;
        (*request).c.flc_pid = task.global_tgid() as c_int;
        (*request).c.flc_flags = flags;
        (*request).c.flc_type = how as u8;
        ((*request).fl_start, (*request).fl_end) = (start, last);
        let result = sys::locks_lock_inode_wait(scratch.raw_inode().as_ptr(), request.cast());
        sys::locks_free_lock(request.cast());
        result
    };
    if result != 0 {
        return Err(Error::from_errno(result));
    }
    Context::of(scratch).ok_or(ENOENT)?.move_lock(file, &to)
}

fn is_open_in(task: &Task, file: &FileRef) -> bool {
    let mut fd = 0;
    while let Some(other) = FileRef::next_of(task, &mut fd) {
        if other.key() == file.key() {
            return true;
        }
        fd = fd.saturating_add(1);
    }
    false
}
