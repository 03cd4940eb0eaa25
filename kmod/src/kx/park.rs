// SPDX-License-Identifier: GPL-2.0

//! Parking a task: it stops at the point where it would go back to user mode, and waits there.
//!
//! A [`Park`] is queued on a task with `task_work_add(TWA_SIGNAL)` (kernel/task_work.c). The task runs the callback at
//! the top of `get_signal()`, before a signal is dequeued, with its complete user frame saved. Nothing of this is visible
//! to the program or its parent: no signal is sent and no job-control state changes.
//!
//! # Who owns a park
//!
//! The session holds one reference, the queued work another. `task_work_cancel` is not exported, so a work that was queued
//! stays queued until the task runs it; [`Park::release`] before that makes the callback return at once. The work's
//! reference, and the reference to the module that goes with it, are dropped by the callback. The callback's last
//! instructions run after that: [`drain`] waits for them before the module goes away.
//!
//! A task that job control has stopped may not run for days. When it is released, its work becomes one that only frees
//! itself, with a function of the kernel, and both references are dropped at once.

use crate::kx::aio;
use crate::kx::call;
use crate::kx::deadline;
use crate::kx::mm;
use crate::kx::restart;
use crate::kx::ring;
use crate::kx::share::Share;
use crate::kx::signal;
use crate::kx::task::Task;
use crate::kx::time;
use crate::kx::trace;
use crate::kx::trace::Course;
use crate::kx::trace::Goal;
use crate::kx::trace::Trip;
use crate::kx::watch::Watch;
use crate::sys;
use core::sync::atomic::AtomicBool;
use core::sync::atomic::AtomicI64;
use core::sync::atomic::AtomicPtr;
use core::sync::atomic::AtomicU32;
use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering;
use kernel::bindings;
use kernel::new_mutex;
use kernel::prelude::*;
use kernel::sync::lock::mutex::MutexGuard;
use kernel::sync::Arc;
use kernel::sync::Mutex;
use kernel::time::msecs_to_jiffies;
use kernel::time::Msecs;
use kernel::types::Opaque;
use pmig_wire::thread::RestartKind;

/// How far a park is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum ParkState {
    /// The task has not come to the callback yet.
    Queued = 0,
    /// The task waits in the callback, or is about to.
    Parked = 1,
    /// The task has left the callback and runs.
    Released = 2,
    /// The task was killed or exits.
    Dead = 3,
    /// The task is on its way to a stop for its tracer, to another program or to its end, and needs another work
    /// ([`Park::requeue`]).
    Passed = 4,
}

/// What a parked task is told to do.
#[repr(u32)]
enum Command {
    None = 0,
    Release = 1,
    Errand = 2,
}

/// What a parked task can do in its own context.
pub(crate) enum Errand {
    /// Unmaps the addresses from the first up to the second.
    Unmap(u64, u64),
    /// Lets a fresh context of asynchronous I/O, by its place, go on where another was.
    PlaceAio(u32, aio::Facts),
    /// Has something in common with another task from here on.
    Take(Share, Task),
    /// Makes what notices who writes to its memory.
    Watch(Arc<Watch>),
}

impl Errand {
    fn run(&self) -> Result {
        match self {
            Self::Unmap(start, end) => mm::unmap_own(*start, *end),
            Self::PlaceAio(index, from) => aio::place_own(*index, from),
            Self::Take(what, first) => what.take(first),
            Self::Watch(watch) => watch.make(),
        }
    }

    /// Whether it relies on what its sender holds frozen: the other task's tables, or the other threads that use its descriptors.
    /// These wait for no program. The others may wait for a userfaultfd, and own all that they use.
    fn needs_sender(&self) -> bool {
        matches!(self, Self::Take(..) | Self::Watch(_))
    }
}

/// How long a task that was stopped and is continued may take to come to the callback, milliseconds.
const CONTINUED: Msecs = 1000;

/// A completion of C. That of the `kernel` crate has no killable wait.
fn new_completion() -> impl PinInit<Opaque<bindings::completion>> {
    Opaque::ffi_init(|slot: *mut bindings::completion| {
        // SAFETY: `slot` is valid for writes and stays where it is, as `ffi_init` guarantees.
        unsafe { bindings::init_completion(slot) };
    })
}

/// What is queued on a task. It is its own allocation, because a stopped task keeps it for longer than the park lives.
#[repr(C)]
struct Work {
    head: bindings::callback_head,
    /// A counted reference.
    park: *const Park,
}

/// One task that is or will be parked.
#[pin_data]
pub(crate) struct Park {
    /// The [`Work`], null once it was taken back. Looked at only while the task cannot run it, because running frees it.
    work: AtomicPtr<Work>,
    task: Task,
    state: AtomicU32,
    command: AtomicU32,
    /// The task becomes another process when it is released.
    restored: AtomicBool,
    /// When the task went to sleep before it was woken for this: `CLOCK_MONOTONIC`, nanoseconds. 0 if it did not sleep.
    slept_since: AtomicI64,
    /// How often it had gone to sleep then. It may have woken by itself since, and be in another call.
    sleeps: AtomicU64,
    /// When the interrupted call ends, if it starts anew: likewise, 0 for none.
    deadline: AtomicI64,
    /// The [`RestartKind`] of the call that the park has woken the task from; `None` if that is not certain.
    interrupted: AtomicU32,
    robust_list: AtomicU64,
    clear_child_tid: AtomicU64,
    /// Whether the work has been queued with all that belongs to it.
    armed: AtomicBool,
    /// Whether the task has to wait with its end, because what it traces is on its way.
    awaited: AtomicBool,
    /// Where a tracee has to come to when it is released, and of a tracer whether it hears of that.
    #[pin]
    pub(crate) trip: Trip,
    /// What the parked task is to do, until that is done.
    #[pin]
    errand: Mutex<Option<Errand>>,
    #[pin]
    wake: Opaque<bindings::completion>,
    #[pin]
    arrived: Opaque<bindings::completion>,
    /// Locked while the frozen task is read or written, and by the task before it dies.
    #[pin]
    access: Mutex<()>,
}

// SAFETY: Completions are made to be shared; the rest is `Sync` by itself.
unsafe impl Sync for Park {}
// SAFETY: Nothing in a park is bound to the task that made it.
unsafe impl Send for Park {}

/// By less than this part the scheduler's clock runs faster than `CLOCK_MONOTONIC`.
const DRIFT: i64 = 1000;

/// By less than this those of two CPUs differ, nanoseconds: a tick, if the hardware has no good clock (kernel/sched/clock.c).
const SKEW: i64 = 1_000_000_000 / bindings::CONFIG_HZ as i64;

/// By how much it may be less that a task has slept than the scheduler's clock says, nanoseconds.
pub(super) fn uncertainty(slept: i64) -> i64 {
    (slept / DRIFT).saturating_add(SKEW)
}

/// When a sleeping task went to sleep: `CLOCK_MONOTONIC`, nanoseconds. A wait may end a little late, and never too early.
fn slept_since(task: &Task) -> Option<i64> {
    let since = task.sleeps_since()?;
    let slept = i64::try_from(time::scheduler().saturating_sub(since)).ok()?;
    let surely = slept.saturating_sub(uncertainty(slept));
    Some(time::monotonic().saturating_sub(surely.max(0)))
}

impl Park {
    /// Queues a park on `task`.
    ///
    /// Fails with `ESRCH` if the task is exiting.
    pub(crate) fn queue(task: Task) -> Result<Arc<Self>> {
        let park = Arc::pin_init(
            try_pin_init!(Self {
                work: AtomicPtr::new(core::ptr::null_mut()),
                task,
                state: AtomicU32::new(ParkState::Queued as u32),
                command: AtomicU32::new(Command::None as u32),
                restored: AtomicBool::new(false),
                slept_since: AtomicI64::new(0),
                sleeps: AtomicU64::new(0),
                deadline: AtomicI64::new(0),
                interrupted: AtomicU32::new(RestartKind::None as u32),
                robust_list: AtomicU64::new(0),
                clear_child_tid: AtomicU64::new(0),
                armed: AtomicBool::new(false),
                awaited: AtomicBool::new(false),
                trip <- Trip::new(),
                errand <- new_mutex!(None),
                wake <- new_completion(),
                arrived <- new_completion(),
                access <- new_mutex!(()),
            }),
            GFP_KERNEL,
        )?;
        Self::add_work(&park)?;
        Ok(park)
    }

    /// Queues another work for a task that has gone on to a stop. Fails with `ESRCH` if the task is exiting.
    pub(crate) fn requeue(park: &Arc<Self>) -> Result {
        park.state
            .store(ParkState::Queued as u32, Ordering::Release);
        // SAFETY: The completion was initialised, and nobody waits for it: the caller holds the session.
        unsafe { sys::pmig_reinit_completion(park.arrived.get()) };
        Self::add_work(park).inspect_err(|_| park.arrive(ParkState::Dead))
    }

    fn add_work(park: &Arc<Self>) -> Result {
        park.armed.store(false, Ordering::Release);
        park.note_sleep();
        let work = KBox::new(
            Work {
                head: bindings::callback_head {
                    next: core::ptr::null_mut(),
                    func: Some(park_callback),
                },
                park: core::ptr::null(),
            },
            GFP_KERNEL,
        )?;
        let work = KBox::into_raw(work);
        park.work.store(work, Ordering::Release);
        // SAFETY: The session that this is done for has a reference, so there is one to add to.
        unsafe { sys::pmig_module_get() };
        // SAFETY: The work is not queued yet, so it is ours. The task is kept by `Task`. The work stays valid until its
        // function has run, because only that, or `take_back` through the function that it leaves there, frees it.
        let result = unsafe {
            (*work).park = Arc::into_raw(park.clone());
            bindings::task_work_add(
                park.task.as_ptr(),
                &raw mut (*work).head,
                bindings::task_work_notify_mode_TWA_SIGNAL,
            )
        };
        if result != 0 {
            // SAFETY: The work was not queued, so it and both references are ours again.
            unsafe {
                drop(Self::from_work(work));
                sys::pmig_module_put();
            }
            return Err(ESRCH);
        }
        park.armed.store(true, Ordering::Release);
        Ok(())
    }

    /// Remembers when the task went to sleep, before it is woken.
    fn note_sleep(&self) {
        self.sleeps.store(self.task.sleeps(), Ordering::Relaxed);
        let since = slept_since(&self.task).unwrap_or(0);
        self.slept_since.store(since, Ordering::Relaxed);
    }

    /// When the current task went to sleep in the call that the park has interrupted: `CLOCK_MONOTONIC`, nanoseconds. None if it
    /// did not sleep, or has slept or stopped again since.
    fn waits_since(&self) -> Option<i64> {
        let since = self.slept_since.load(Ordering::Relaxed);
        let is_same = self.task.sleeps() == self.sleeps.load(Ordering::Relaxed);
        (is_same && since != 0).then_some(since)
    }

    /// Frees a work and gives its reference.
    ///
    /// # Safety
    ///
    /// `work` must be one that `queue` has made, and nobody may use it any more.
    unsafe fn from_work(work: *mut Work) -> Arc<Self> {
        // SAFETY: As the caller says; `queue` has made it a box and counted the reference.
        unsafe { Arc::from_raw(KBox::from_raw(work).park) }
    }

    /// The task.
    pub(crate) fn task(&self) -> &Task {
        &self.task
    }

    /// How far the park is.
    pub(crate) fn state(&self) -> ParkState {
        match self.state.load(Ordering::Acquire) {
            0 => ParkState::Queued,
            1 => ParkState::Parked,
            2 => ParkState::Released,
            4 => ParkState::Passed,
            _ => ParkState::Dead,
        }
    }

    fn arrive(&self, state: ParkState) {
        self.state.store(state as u32, Ordering::Release);
        // SAFETY: The completion was initialised and lives as long as the park.
        unsafe { bindings::complete_all(self.arrived.get()) };
    }

    /// Waits until the task is parked, is stopped by job control or its tracer, needs another work, or is dead.
    ///
    /// A stopped task does not run the callback before it continues, and runs it then before anything else: it counts as
    /// parked. Returns `ETIMEDOUT` if none of this happens within `timeout` milliseconds, `EINTR` if the caller is killed.
    pub(crate) fn wait_parked(&self, timeout: Msecs) -> Result {
        let mut left = msecs_to_jiffies(timeout).max(1);
        loop {
            if self.state() != ParkState::Queued || self.task.is_halted() {
                return Ok(());
            }
            // A stopped task sends no event, so look again from time to time.
            let pause = if self.task.is_traced() { 1 } else { 20 };
            let slice = left.min(msecs_to_jiffies(pause).max(1));
            // SAFETY: The completion was initialised and lives as long as the park.
            let result = unsafe {
                bindings::wait_for_completion_killable_timeout(self.arrived.get(), slice)
            };
            if result < 0 {
                return Err(EINTR);
            }
            if result == 0 {
                left = left.saturating_sub(slice);
                if left == 0 {
                    return Err(ETIMEDOUT);
                }
            }
        }
    }

    /// Whether the task can be captured: it is parked or stopped.
    pub(crate) fn is_frozen(&self) -> bool {
        match self.state() {
            ParkState::Parked => true,
            ParkState::Queued => self.task.is_halted(),
            ParkState::Released | ParkState::Dead | ParkState::Passed => false,
        }
    }

    /// Keeps the frozen task from going away. Fails with `ESRCH` if it was killed.
    pub(crate) fn hold(&self) -> Result<Held<'_>> {
        let access = self.access.lock();
        while !self.is_frozen() {
            if self.state() != ParkState::Queued {
                return Err(ESRCH);
            }
            // It was stopped and is continued just now, so it comes to the callback.
            self.wait_parked(CONTINUED)?;
        }
        self.task.wait_off_cpu(|| true);
        Ok(Held {
            park: self,
            _access: access,
        })
    }

    /// The last step of the callback of a task that was killed.
    fn die(&self) {
        self.arrive(ParkState::Dead);
        // Whoever holds the task found it frozen, and needs its stack and its signal handlers for a moment.
        drop(self.access.lock());
        while self.awaited.load(Ordering::Acquire) {
            time::sleep(1);
        }
    }

    /// Lets the task wait with its end, if it is killed, until [`Park::dismiss`]. False if it is ending already.
    pub(crate) fn detain(&self) -> bool {
        let _access = self.access.lock();
        let is_there = self.state() != ParkState::Dead;
        self.awaited.store(is_there, Ordering::Release);
        is_there
    }

    /// Undoes [`Park::detain`].
    pub(crate) fn dismiss(&self) {
        self.awaited.store(false, Ordering::Release);
    }

    /// The last step of the callback of a task that needs another work. One that was killed may die before it gets that.
    fn pass(&self) {
        self.arrive(ParkState::Passed);
        drop(self.access.lock());
    }

    fn tell(&self, command: Command) {
        self.command.store(command as u32, Ordering::Release);
        // SAFETY: The completion was initialised and lives as long as the park.
        unsafe { bindings::complete(self.wake.get()) };
    }

    /// Lets the task run, whether it has come to the callback already or not.
    pub(crate) fn release(&self) {
        if !self.take_back() {
            self.tell(Command::Release);
        }
    }

    /// Makes the work of a stopped task one that has nothing to do with this module. Says whether it could.
    fn take_back(&self) -> bool {
        if self.state() != ParkState::Queued || !self.task.is_halted() {
            return false;
        }
        let Ok(held) = self.hold() else {
            return false;
        };
        let taken = signal::while_stopped(&held, || {
            let work = match self.state() {
                ParkState::Queued => self.work.swap(core::ptr::null_mut(), Ordering::AcqRel),
                _ => core::ptr::null_mut(),
            };
            if work.is_null() {
                return None;
            }
            // SAFETY: The task has not run the work, and cannot before this returns.
            let (head, park) = unsafe { (&raw mut (*work).head, (*work).park) };
            // SAFETY: The two types are called alike, with one pointer. The work is a box of its own and begins with
            // `head`, so the kernel frees all of it.
            unsafe {
                (*head).func = Some(core::mem::transmute::<
                    unsafe extern "C" fn(*const core::ffi::c_void),
                    unsafe extern "C" fn(*mut bindings::callback_head),
                >(bindings::kfree));
            }
            signal::forget_works(&held);
            Some(park)
        });
        drop(held);
        let Some(park) = taken.flatten() else {
            return false;
        };
        // SAFETY: Both references were the callback's, which does not run any more. The session has another of each.
        unsafe {
            drop(Arc::from_raw(park));
            sys::pmig_module_put();
        }
        true
    }

    /// Makes the release one into another life: user state was replaced while the task was parked.
    pub(crate) fn mark_restored(&self) {
        self.restored.store(true, Ordering::Release);
    }

    /// Sets the addresses that the kernel writes to when the thread ends. They take effect with the release.
    pub(crate) fn set_exit_addresses(&self, robust_list: u64, clear_child_tid: u64) {
        self.robust_list.store(robust_list, Ordering::Relaxed);
        self.clear_child_tid
            .store(clear_child_tid, Ordering::Relaxed);
    }

    /// Makes the parked task do something and wait again. If the wait fails, an errand that has not begun is withdrawn, and one
    /// that [needs its sender](Errand::needs_sender) is awaited.
    pub(crate) fn send_on(&self, errand: Errand) -> Result {
        // One that was killed just now does not come back.
        let is_parked = self.state.compare_exchange(
            ParkState::Parked as u32,
            ParkState::Queued as u32,
            Ordering::AcqRel,
            Ordering::Relaxed,
        );
        if is_parked.is_err() {
            return Err(ESRCH);
        }
        let needs_sender = errand.needs_sender();
        *self.errand.lock() = Some(errand);
        // SAFETY: The completion was initialised, and nobody waits for it: the caller holds the session.
        unsafe { sys::pmig_reinit_completion(self.arrived.get()) };
        self.tell(Command::Errand);
        if let Err(error) = self.wait_parked(10_000) {
            // The task holds this lock while it runs the errand.
            let pending = match needs_sender {
                true => Some(self.errand.lock()),
                false => self.errand.try_lock(),
            };
            if let Some(mut pending) = pending {
                *pending = None;
            }
            return Err(error);
        }
        match (self.state(), self.errand.lock().take()) {
            (ParkState::Parked, None) => Ok(()),
            (ParkState::Parked, Some(_)) => Err(EFAULT),
            _ => Err(ESRCH),
        }
    }

    /// Waits in the parked task's own context until it is released or killed.
    fn wait(&self) {
        loop {
            self.arrive(ParkState::Parked);
            // Killable, so that SIGKILL ends a frozen process at once; not counted as load; does not hold up suspend.
            let state = bindings::TASK_KILLABLE | bindings::TASK_NOLOAD | bindings::TASK_FREEZABLE;
            // SAFETY: The completion was initialised and lives as long as the park; this is process context.
            if unsafe { bindings::wait_for_completion_state(self.wake.get(), state) } != 0 {
                self.die();
                return;
            }
            let command = self.command.swap(Command::None as u32, Ordering::AcqRel);
            if command == Command::Release as u32 {
                break;
            }
            if command == Command::Errand as u32 {
                let mut errand = self.errand.lock();
                if errand.as_ref().is_some_and(|errand| errand.run().is_ok()) {
                    *errand = None;
                }
            }
        }
        if self.restored.load(Ordering::Acquire) {
            Task::refresh_restored_current(
                self.robust_list.load(Ordering::Relaxed),
                self.clear_child_tid.load(Ordering::Relaxed),
            );
        }
        self.leave();
    }

    /// The last step of the callback of a task that goes on.
    fn leave(&self) {
        match self.deadline() {
            0 => {}
            ends => deadline::arm(&self.task, ends),
        }
        self.arrive(ParkState::Released);
    }

    /// When the interrupted call ends, if it is one that starts anew: `CLOCK_MONOTONIC`, nanoseconds; 0 for none.
    pub(crate) fn deadline(&self) -> i64 {
        self.deadline.load(Ordering::Acquire)
    }

    /// Sets when the call ends that starts anew with the release.
    pub(crate) fn set_deadline(&self, ends: i64) {
        self.deadline.store(ends, Ordering::Release);
    }

    /// The callback's work, in the context of the task.
    fn run(&self) {
        if self.task.is_exiting() {
            self.die();
            return;
        }
        let waits_since = self.waits_since();
        // Only then can no tracer have changed the registers that name the call.
        let kind = waits_since.map_or(RestartKind::None, |_| restart::of_call(&self.task));
        self.interrupted.store(kind as u32, Ordering::Release);
        let waits_since = waits_since.unwrap_or_else(time::monotonic);
        let is_anew = deadline::unmark();
        if self.task.is_traced() {
            match trace::course(&self.task, || self.armed.load(Ordering::Acquire)) {
                Course::GoesOn => {
                    self.pass();
                    return;
                }
                Course::Interrupted => self.trip.set_goal(Goal::Again, None),
                Course::Parks => {}
            }
        }
        // It takes no kill any more, which would wake it here.
        if self.task.is_ending() {
            self.die();
            return;
        }
        if call::is_leaving() {
            self.pass();
            return;
        }
        // Also if the freeze was given up meanwhile: it is what has interrupted the call.
        if call::restart() || aio::put_back() || ring::is_in_wait() {
            let ends = deadline::of_interrupted_call(&self.task, waits_since, is_anew);
            self.deadline.store(ends.unwrap_or(0), Ordering::Release);
        }
        if self.task.is_traced() && trace::is_asked_again(&self.task) {
            self.trip.set_goal(Goal::Again, None);
        }
        if self.command.load(Ordering::Acquire) != Command::Release as u32 {
            self.wait();
        } else {
            self.leave();
        }
    }
}

/// A frozen task that does not go away as long as this lives, even if it is killed: its registers, its stack and its signal
/// handlers stay what they are.
///
/// A killed task runs the callback before it gives any of them up, also one that was stopped by job control: at the latest
/// in `exit_task_work()` (kernel/exit.c).
pub(crate) struct Held<'a> {
    park: &'a Park,
    _access: MutexGuard<'a, ()>,
}

impl Held<'_> {
    /// The task.
    pub(crate) fn task(&self) -> &Task {
        &self.park.task
    }

    /// The kind of call that the freeze has certainly interrupted.
    pub(super) fn interrupted(&self) -> Option<RestartKind> {
        RestartKind::from_wire(self.park.interrupted.load(Ordering::Acquire))
    }
}

/// What the kernel calls in the context of the task.
///
/// # Safety
///
/// Only as the function of a work that `Park::queue` has queued.
unsafe extern "C" fn park_callback(head: *mut bindings::callback_head) {
    // SAFETY: `head` is the first field of a work that `queue` gave away for this call.
    let park = unsafe { Park::from_work(head.cast()) };
    park.work.store(core::ptr::null_mut(), Ordering::Release);
    park.run();
    drop(park);
    // SAFETY: Gives back the reference that `queue` took. `drain` keeps the code here until this task has left it.
    unsafe { sys::pmig_module_put() };
}

/// Waits until no task is in the last instructions of the callback. For the module's exit.
pub(crate) fn drain() {
    // SAFETY: May sleep here. Every task that was in the callback has switched voluntarily or gone to user mode after
    // this (kernel/rcu/tasks.h), so none is in the callback, which does neither after dropping its reference.
    unsafe { bindings::synchronize_rcu_tasks() };
}
