// SPDX-License-Identifier: GPL-2.0

//! Freezes all threads of a set of processes.
//!
//! The freeze rescans until every thread is parked. If one misses the deadline, it is named and the others resume. A
//! thread in a job-control stop counts as frozen. A thread that is killed while the module reads it stays parked until
//! the read ends. A signal, a stop or a new tracer during the freeze is detected at the commit, and rolls the migration
//! back.

use crate::kx::arch;
use crate::kx::fault;
use crate::kx::netlink::Failure;
use crate::kx::park::Park;
use crate::kx::park::ParkState;
use crate::kx::prelude::*;
use crate::kx::ring;
use crate::kx::task::Task;
use crate::kx::time;
use crate::thaw;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;
use kernel::time::Msecs;

/// The parks of one process. The leader's is first, unless the leader has exited while other threads run.
pub(crate) type Parks = KVVec<Arc<Park>>;

fn milliseconds_left(deadline: i64) -> Msecs {
    let left = deadline.saturating_sub(time::monotonic()) / 1_000_000;
    Msecs::try_from(left.max(1)).unwrap_or(1)
}

/// One process that is being frozen.
pub(crate) struct Subject {
    pub(crate) leader: Task,
    pub(crate) parks: Parks,
    /// How many of the parks have been waited for.
    arrived: usize,
}

impl Subject {
    /// Starts with no thread frozen.
    pub(crate) fn new(leader: Task) -> Self {
        Self {
            leader,
            parks: Parks::new(),
            arrived: 0,
        }
    }

    /// Queues a park on each thread that has none. Returns whether there was such a thread.
    fn queue(&mut self, known: &mut RBTree<usize, ()>) -> Result<bool, Failure> {
        let first = self.parks.len();
        for thread in self.leader.threads()? {
            if known.get(&thread.key()).is_some() || thread.is_exiting() {
                continue;
            }
            let key = thread.key();
            fault::point(format_args!("parking a thread"))?;
            // Reserve first: nobody would release a park that could not be stored.
            self.parks.reserve(1, GFP_KERNEL)?;
            match Park::queue(thread) {
                Ok(park) => self.parks.push(park, GFP_KERNEL)?,
                // It exited meanwhile. Do not record its address, which a new thread may reuse.
                Err(error) if error == ESRCH => continue,
                Err(error) => return Err(error.into()),
            }
            known.try_create_and_insert(key, (), GFP_KERNEL)?;
        }
        Ok(self.parks.len() > first)
    }

    /// Lets new parks run on until they are outside the vDSO. Its code reads the time namespace's page outside the
    /// sequence count, and would combine the values of two hosts (`do_hres_timens()`, lib/vdso/gettimeofday.c).
    fn leave_vdso(&mut self, deadline: i64) -> Result<(), Failure> {
        /// In nanoseconds. A thread may be unable to run, as in a frozen cgroup.
        const LIMIT: i64 = 50_000_000;
        let is_inside = |park: &Park| {
            park.state() == ParkState::Parked
                && !park.task().is_traced()
                && park.hold().is_ok_and(|held| arch::is_in_vdso(&held))
        };
        let now = time::monotonic();
        let end = now.saturating_add(LIMIT.min(deadline.saturating_sub(now) / 2));
        for park in self.parks.iter_mut().skip(self.arrived) {
            while is_inside(park) && time::monotonic() < end {
                park.release();
                crate::kx::time::sleep_microseconds(50);
                match Park::queue(park.task().clone()) {
                    Ok(next) => *park = next,
                    Err(error) if error == ESRCH => break,
                    Err(error) => return Err(error.into()),
                }
                wait_for(park, deadline)?;
            }
        }
        Ok(())
    }

    /// Waits for the parks that were queued.
    fn wait(&mut self, deadline: i64) -> Result<(), Failure> {
        const PAUSE: Msecs = 1;
        for park in self.parks.get(self.arrived..).unwrap_or(&[]) {
            wait_for(park, deadline)?;
        }
        self.leave_vdso(deadline)?;
        self.arrived = self.parks.len();
        // A leader that is exiting alone is still dropping its references to what it shares with the other threads.
        while self.leader.is_half_gone() && self.parks.iter().any(|park| park.is_frozen()) {
            if time::monotonic() >= deadline {
                return Err(cannot_end(&self.leader));
            }
            time::sleep(PAUSE);
        }
        Ok(())
    }
}

/// Waits until a task is frozen. A task that was heading for a ptrace stop is checked again there.
fn wait_for(park: &Arc<Park>, deadline: i64) -> Result<(), Failure> {
    loop {
        if time::monotonic() >= deadline && park.state() == ParkState::Queued {
            return Err(cannot_park(park));
        }
        match park.wait_parked(milliseconds_left(deadline)) {
            Ok(()) if park.state() != ParkState::Passed => return Ok(()),
            Ok(()) if time::monotonic() >= deadline => return Err(cannot_park(park)),
            Ok(()) => match Park::requeue(park) {
                Err(error) if error != ESRCH => return Err(error.into()),
                // An exiting task counts as dead.
                _ => {}
            },
            Err(error) if error == ETIMEDOUT => return Err(cannot_park(park)),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Parks threads until a scan finds none that is not parked. This ends, because a parked thread creates no new ones.
///
/// All parks are queued before any is waited for, so the time does not grow with their number. A `vfork` child runs
/// until it calls `execve` or exits, because its parent cannot be parked before that.
fn park_all(subjects: &mut [Subject], deadline: i64) -> Result<(), Failure> {
    const PAUSE: Msecs = 1;
    let mut known: RBTree<usize, ()> = RBTree::new();
    // Tracers first, outermost first, so that their tracees stay in their stops.
    let mut tracers = KVVec::new();
    for (place, subject) in subjects.iter().enumerate() {
        let threads = subject.leader.threads()?;
        let own = threads.iter().filter(|thread| thread.is_tracer());
        if let Some(depth) = own.map(Task::trace_depth).max() {
            tracers.push((depth, place), GFP_KERNEL)?;
        }
    }
    let deepest = tracers.iter().map(|(depth, _)| *depth).max();
    for depth in 0..=deepest.unwrap_or(0) {
        for (_, place) in tracers.iter().filter(|(own, _)| *own == depth) {
            let subject = subjects.get_mut(*place).ok_or(EINVAL)?;
            subject.queue(&mut known)?;
            subject.wait(deadline)?;
        }
    }
    loop {
        let mut is_new = false;
        let mut late = None;
        for (place, subject) in subjects.iter_mut().enumerate() {
            match subject.leader.is_vfork_child() && subject.parks.is_empty() {
                true => late = Some(place),
                false => is_new |= subject.queue(&mut known)?,
            }
        }
        for subject in subjects.iter_mut() {
            subject.wait(deadline)?;
        }
        match late.and_then(|place| subjects.get(place)) {
            None if !is_new => return Ok(()),
            None => {}
            Some(subject) if time::monotonic() >= deadline => {
                return Err(cannot_wait(&subject.leader))
            }
            Some(_) => time::sleep(PAUSE),
        }
    }
}

fn cannot_end(leader: &Task) -> Failure {
    Failure::new(
        EBUSY,
        format_args!(
            "the leader of process {} does not finish exiting",
            leader.host_tgid()
        ),
    )
}

fn cannot_wait(leader: &Task) -> Failure {
    Failure::new(
        EBUSY,
        format_args!(
            "process {} is a vfork child that has not called execve yet",
            leader.host_tgid()
        ),
    )
}

fn cannot_park(park: &Park) -> Failure {
    let comm = park.task().comm();
    let end = comm
        .iter()
        .position(|byte| *byte == 0)
        .unwrap_or(comm.len());
    let name = comm
        .get(..end)
        .and_then(|name| core::str::from_utf8(name).ok())
        .unwrap_or("?");
    Failure::new(
        EBUSY,
        format_args!(
            "thread {} ({name}) cannot be frozen where it is now",
            park.task().host_tid()
        ),
    )
}

fn ended(leader: &Task) -> Failure {
    let pid = leader.host_tgid();
    Failure::new(ESRCH, format_args!("process {pid} exited or called execve"))
}

/// Releases the vessels and fails if one of their threads is stopped. Such a thread counts as frozen, but could be
/// killed at any point of the restore.
pub(crate) fn refuse_stopped(subjects: &[Subject]) -> Result<(), Failure> {
    let parks = || subjects.iter().flat_map(|subject| subject.parks.iter());
    match parks().find(|park| park.state() == ParkState::Queued) {
        None => Ok(()),
        Some(park) => {
            let tid = park.task().host_tid();
            thaw::release(parks());
            Err(Failure::new(
                EBUSY,
                format_args!("thread {tid} was stopped while it was being restored"),
            ))
        }
    }
}

/// Freezes all threads of all `subjects` within `milliseconds`. A process that has exited meanwhile ends up with no
/// parks.
///
/// Fails if all have exited. On failure none is left frozen.
pub(crate) fn freeze(subjects: &mut [Subject], milliseconds: u32) -> Result<(), Failure> {
    const PAUSE: Msecs = 2;
    // io_uring requests complete when their threads run. Those that wait for something else are left to admission.
    let mut retries = 100;
    let deadline =
        time::monotonic().saturating_add(i64::from(milliseconds).saturating_mul(1_000_000));
    loop {
        let result = park_all(subjects, deadline).and_then(|()| retain(subjects));
        let parks = || subjects.iter().flat_map(|subject| subject.parks.iter());
        let unsettled = parks().find(|park| !thaw::is_settled(park));
        match (result, unsettled) {
            (Ok(()), None)
                if retries > 0 && time::monotonic() < deadline && parks().any(has_requests) =>
            {
                retries -= 1;
                thaw::release(parks());
            }
            (Ok(()), None) => return Ok(()),
            (Ok(()), Some(park)) if time::monotonic() >= deadline => {
                let failure = cannot_park(park);
                thaw::release(parks());
                return Err(failure);
            }
            (Ok(()), Some(_)) => thaw::release(parks()),
            (Err(failure), _) => {
                thaw::release(parks());
                return Err(failure);
            }
        }
        // Give tracers time to handle their tracees.
        time::sleep(PAUSE);
        for subject in subjects.iter_mut() {
            subject.parks.clear();
            subject.arrived = 0;
        }
    }
}

fn has_requests(park: &Arc<Park>) -> bool {
    // A stopped task would not complete its requests, and drops its rings when it is killed, even while it is held.
    park.state() == ParkState::Parked && park.hold().is_ok_and(|held| ring::has_requests(&held))
}

/// Drops the parks of threads that died meanwhile.
fn retain(subjects: &mut [Subject]) -> Result<(), Failure> {
    for subject in subjects.iter_mut() {
        subject.parks.retain(|park| park.is_frozen());
        match subject.parks.first() {
            None => {}
            Some(park) if *park.task() == subject.leader => {}
            Some(park) if park.task().ended_leader().as_ref() == Some(&subject.leader) => {}
            Some(_) => return Err(ended(&subject.leader)),
        }
    }
    match subjects.first() {
        Some(first) if subjects.iter().all(|subject| subject.parks.is_empty()) => {
            Err(ended(&first.leader))
        }
        _ => Ok(()),
    }
}
