// SPDX-License-Identifier: GPL-2.0

//! The lease set of a file server ([`pmig_wire::lease`]): fsnotify groups behind a file.
//!
//! A lease of `fcntl` would fail an `open` with `O_NONBLOCK`, and ignores renames, unlinks and directories.
//!
//! The set owns a reference to each mark, and each mark one to the [`Term`]. fsnotify frees marks from a workqueue, after
//! its readers (fs/notify/mark.c), so the term pins the module. [`drain`] waits for the last instructions of that, and
//! [`crate::kx::park::drain`] for those of a task work.

use crate::kx::compat;
use crate::kx::file::FileRef;
use crate::kx::module::ModuleRef;
use crate::kx::park::new_completion;
use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::kx::time;
use crate::sys;
use core::mem;
use core::ptr;
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::error::to_result;
use kernel::ffi;
use kernel::new_mutex;
use kernel::new_spinlock;
use kernel::sync::Arc;
use kernel::sync::Mutex;
use kernel::sync::SpinLock;
use kernel::time::msecs_to_jiffies;
use kernel::types::ForeignOwnable;
use kernel::types::Opaque;
use pmig_wire::lease;

/// Each pins an inode.
const MAX_MARKS: usize = 8192;
const NSEC_PER_MSEC: i64 = 1_000_000;
/// An unlink is reported as a new link count (`fsnotify_link_count()`, include/linux/fsnotify.h).
const OF_ANY: u32 = sys::FS_ATTRIB | sys::FS_MOVE_SELF;
const OF_REGULAR: u32 = OF_ANY | sys::FS_OPEN | sys::FS_MODIFY;
const OF_ENTRIES: u32 = sys::FS_CREATE | sys::FS_DELETE | sys::FS_MOVED_FROM | sys::FS_MOVED_TO;

struct State {
    /// In `CLOCK_MONOTONIC`.
    ends_at: i64,
    is_broken: bool,
    is_disowned: bool,
}

/// What the tasks that change an inode share with the file.
#[pin_data]
struct Term {
    #[pin]
    state: SpinLock<State>,
    #[pin]
    closed: Opaque<bindings::completion>,
    #[pin]
    pollers: Opaque<bindings::wait_queue_head>,
    owner: Task,
    _module: ModuleRef,
}

// SAFETY: Completions and wait queues are made to be shared; the rest is `Sync` by itself.
unsafe impl Sync for Term {}
// SAFETY: As above.
unsafe impl Send for Term {}

impl Term {
    /// Breaks the set. Returns whether the current task has to wait for its end.
    fn recall(&self) -> bool {
        let (ends_at, is_disowned) = {
            let mut state = self.state.lock();
            state.is_broken = true;
            (state.ends_at, state.is_disowned)
        };
        let queue = self.pollers.get();
        // SAFETY: The queue was initialized, and lives as long as the term.
        unsafe { bindings::__wake_up(queue, bindings::TASK_NORMAL, 0, ptr::null_mut()) };
        ends_at > time::monotonic() && (is_disowned || !self.owner.is_in_current_process())
    }

    /// Waits until the set is closed, or the term has ended. That of a broken set is final.
    fn wait(&self) {
        let left = self.state.lock().ends_at.saturating_sub(time::monotonic());
        if let Ok(left @ 1..) = u32::try_from(left / NSEC_PER_MSEC) {
            let (closed, left) = (self.closed.get(), msecs_to_jiffies(left));
            // SAFETY: The completion was initialized, and lives as long as the term. Task works and the callers of fsnotify may sleep.
            unsafe { bindings::wait_for_completion_killable_timeout(closed, left) };
        }
    }

    fn renew(&self) -> Result {
        let length = i64::from(lease::TERM_MS).saturating_mul(NSEC_PER_MSEC);
        let mut state = self.state.lock();
        if state.is_broken {
            return Err(ESTALE);
        }
        state.ends_at = time::monotonic().saturating_add(length);
        Ok(())
    }
}

/// A wait on the way to user mode. The event comes under the locks of directories, which the server may need before it
/// reads its client's answer.
#[repr(C)]
struct Wait {
    head: bindings::callback_head,
    term: Arc<Term>,
}

impl Wait {
    /// Fails for a task that does not return to user mode.
    fn queue(term: &Arc<Term>) -> Result {
        // SAFETY: May be called in any task context.
        let task = unsafe { bindings::get_current() };
        // SAFETY: The current task is alive, and only it changes its flags.
        if unsafe { (*task).flags } & (bindings::PF_KTHREAD | bindings::PF_USER_WORKER) != 0 {
            return Err(ESRCH);
        }
        let head = bindings::callback_head {
            next: ptr::null_mut(),
            func: Some(Self::run),
        };
        let term = term.clone();
        let wait = KBox::into_raw(KBox::new(Self { head, term }, GFP_NOWAIT)?);
        let mode = bindings::task_work_notify_mode_TWA_RESUME;
        // SAFETY: `head` is the first field of an allocation that only `run` frees, and its term pins the module.
        to_result(unsafe { bindings::task_work_add(task, wait.cast(), mode) }).inspect_err(|_| {
            // SAFETY: It was not queued, so it is ours again.
            drop(unsafe { KBox::from_raw(wait) });
        })
    }

    /// # Safety
    ///
    /// `head` must have been queued by [`Self::queue`], and is not used again.
    unsafe extern "C" fn run(head: *mut bindings::callback_head) {
        // SAFETY: It is the first field of the box that `queue` has given up.
        unsafe { KBox::from_raw(head.cast::<Self>()) }.term.wait();
    }
}

#[repr(C)]
struct Mark {
    raw: Opaque<sys::fsnotify_mark>,
    term: Arc<Term>,
}

/// A counted reference to a [`Mark`].
struct MarkRef(*mut sys::fsnotify_mark);

// SAFETY: fsnotify locks its marks itself.
unsafe impl Send for MarkRef {}

impl Drop for MarkRef {
    fn drop(&mut self) {
        // SAFETY: This reference keeps the mark, and that its group. A mark that is not attached is left alone.
        unsafe {
            sys::fsnotify_destroy_mark(self.0, (*self.0).group);
            sys::fsnotify_put_mark(self.0);
        }
    }
}

/// A counted reference to a group.
struct GroupRef(*mut sys::fsnotify_group);

// SAFETY: fsnotify locks its groups itself.
unsafe impl Send for GroupRef {}
// SAFETY: As above.
unsafe impl Sync for GroupRef {}

impl GroupRef {
    fn new() -> Result<Self> {
        // SAFETY: The operations are static, and the file or a mark pins the module for as long as the group lives.
        from_err_ptr(unsafe { sys::fsnotify_alloc_group(NOTIFY_OPERATIONS, 0) }).map(Self)
    }
}

impl Drop for GroupRef {
    fn drop(&mut self) {
        // SAFETY: Gives back the reference of `fsnotify_alloc_group`. Each mark has its own.
        unsafe { sys::fsnotify_put_group(self.0) };
    }
}

#[pin_data]
struct LeaseSet {
    #[pin]
    marks: Mutex<KVVec<MarkRef>>,
    group: GroupRef,
    /// A group has one mark for an inode, and a directory may be added before its entries are.
    entries_group: GroupRef,
    term: Arc<Term>,
}

impl LeaseSet {
    fn add(&self, file: &FileRef) -> Result {
        let is_regular = file.file_type() == bindings::S_IFREG;
        // SAFETY: The file keeps its inode.
        if is_regular && unsafe { sys::pmig_inode_is_open_for_write(file.raw_inode().as_ptr()) } {
            return Err(ETXTBSY);
        }
        let mask = if is_regular { OF_REGULAR } else { OF_ANY };
        self.mark(file, &self.group, mask)
    }

    fn mark(&self, file: &FileRef, group: &GroupRef, mask: u32) -> Result {
        let inode = file.raw_inode().as_ptr();
        let mut marks = self.marks.lock();
        if marks.len() >= MAX_MARKS {
            return Err(ENOSPC);
        }
        let mark = Mark {
            raw: Opaque::uninit(),
            term: self.term.clone(),
        };
        let raw = KBox::into_raw(KBox::new(mark, GFP_KERNEL)?).cast::<sys::fsnotify_mark>();
        // SAFETY: `raw` is the first field of a new allocation, which `free_mark` frees. `group` is a reference.
        let mark = unsafe {
            sys::fsnotify_init_mark(raw, group.0);
            (*raw).mask = mask;
            MarkRef(raw)
        };
        // SAFETY: The mark is initialized, and the file keeps its inode.
        match to_result(unsafe { sys::pmig_fsnotify_add_inode_mark(raw, inode) }) {
            Ok(()) => Ok(marks.push(mark, GFP_KERNEL)?),
            // By another mount or name.
            Err(error) if error == EEXIST => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn request(&self, number: u32, argument: ffi::c_ulong) -> Result {
        let file = || FileRef::of_caller(u32::try_from(argument)?);
        match number {
            lease::ADD => self.add(&file()?),
            lease::ADD_ENTRIES => self.mark(&file()?, &self.entries_group, OF_ENTRIES),
            lease::RENEW => self.term.renew(),
            lease::DISOWN => {
                self.term.state.lock().is_disowned = true;
                Ok(())
            }
            _ => Err(ENOTTY),
        }
    }
}

const NOTIFY_OPERATIONS: &sys::fsnotify_ops = &sys::fsnotify_ops {
    handle_inode_event: Some(handle_event),
    free_mark: Some(free_mark),
    // SAFETY: The other fields are optional functions.
    ..unsafe { mem::zeroed() }
};

const FILE_OPERATIONS: &bindings::file_operations = &bindings::file_operations {
    owner: compat::this_module(),
    unlocked_ioctl: Some(ioctl),
    poll: Some(poll),
    release: Some(release),
    // SAFETY: The other fields are optional functions and flags.
    ..unsafe { mem::zeroed() }
};

/// Creates an empty set, whose term has ended.
pub(crate) fn open() -> Result<FileRef> {
    let (owner, module) = (
        Task::find(Task::current_tgid()).ok_or(ESRCH)?,
        ModuleRef::new()?,
    );
    let state = State {
        ends_at: 0,
        is_broken: false,
        is_disowned: false,
    };
    let term = pin_init!(Term {
        state <- new_spinlock!(state),
        closed <- new_completion(),
        // SAFETY: `slot` is valid for writes and stays where it is, as `ffi_init` guarantees.
        pollers <- Opaque::ffi_init(|slot| unsafe { sys::pmig_init_waitqueue_head(slot) }),
        owner,
        _module: module,
    });
    let term = Arc::pin_init(term, GFP_KERNEL)?;
    let (group, entries_group) = (GroupRef::new()?, GroupRef::new()?);
    let set = pin_init!(LeaseSet {
        marks <- new_mutex!(KVVec::new()),
        group,
        entries_group,
        term,
    });
    let set: Pin<KBox<LeaseSet>> = KBox::pin_init(set, GFP_KERNEL)?;
    // SAFETY: The operations take the private data for this type.
    unsafe { super::anonymous_file(c"[pmig-leases]", FILE_OPERATIONS, set) }
}

/// Waits until the workqueue that has freed the last mark has left this module.
pub(crate) fn drain() {
    // SAFETY: The caller may sleep.
    unsafe { sys::fsnotify_wait_marks_destroyed() };
}

/// # Safety
///
/// `mark` must be a live mark that [`LeaseSet::mark`] has created, and `inode` null or valid.
unsafe extern "C" fn handle_event(
    mark: *mut sys::fsnotify_mark,
    mask: u32,
    inode: *mut bindings::inode,
    _: *mut bindings::inode,
    _: *const bindings::qstr,
    _: u32,
) -> ffi::c_int {
    // SAFETY: By the safety requirement. An open has its write access before its event (`do_dentry_open()`, fs/open.c).
    let is_written = || inode.is_null() || unsafe { sys::pmig_inode_is_open_for_write(inode) };
    // SAFETY: `mark` is the first field of a `Mark`, which is freed only after this reader.
    let term = unsafe { &(*mark.cast::<Mark>()).term };
    if (mask & sys::FS_OPEN == 0 || is_written()) && term.recall() && Wait::queue(term).is_err() {
        term.wait();
    }
    0
}

/// # Safety
///
/// `mark` must be a mark that [`LeaseSet::mark`] has created, and is not used again.
unsafe extern "C" fn free_mark(mark: *mut sys::fsnotify_mark) {
    // SAFETY: It is the first field of the box that `LeaseSet::mark` has given up.
    drop(unsafe { KBox::from_raw(mark.cast::<Mark>()) });
}

/// # Safety
///
/// `file` must be a live file that [`open`] has created.
unsafe extern "C" fn ioctl(
    file: *mut bindings::file,
    number: ffi::c_uint,
    argument: ffi::c_ulong,
) -> ffi::c_long {
    // SAFETY: `open` has put the set there, and only `release` takes it away.
    let set = unsafe { Pin::<KBox<LeaseSet>>::borrow((*file).private_data) };
    match set.request(number, argument) {
        Ok(()) => 0,
        Err(error) => error.to_errno() as ffi::c_long,
    }
}

/// # Safety
///
/// `file` must be a live file that [`open`] has created, and `table` null or valid.
unsafe extern "C" fn poll(
    file: *mut bindings::file,
    table: *mut bindings::poll_table_struct,
) -> bindings::__poll_t {
    // SAFETY: `open` has put the set there, and only `release` takes it away.
    let set = unsafe { Pin::<KBox<LeaseSet>>::borrow((*file).private_data) };
    // SAFETY: The queue outlives the file, and so its pollers.
    unsafe { sys::pmig_poll_wait(file, set.term.pollers.get(), table) };
    let is_broken = set.term.state.lock().is_broken;
    if is_broken {
        sys::PMIG_EPOLLIN
    } else {
        0
    }
}

/// # Safety
///
/// `file` must be a file that [`open`] has created, and is not used again.
unsafe extern "C" fn release(_: *mut bindings::inode, file: *mut bindings::file) -> ffi::c_int {
    // SAFETY: `open` has put the set there, and this is its last use.
    let set = unsafe { Pin::<KBox<LeaseSet>>::from_foreign((*file).private_data) };
    // SAFETY: The completion was initialized, and lives as long as the term.
    unsafe { bindings::complete_all(set.term.closed.get()) };
    0
}
