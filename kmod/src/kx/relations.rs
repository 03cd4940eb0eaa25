// SPDX-License-Identifier: GPL-2.0

//! Relations of a set of processes: what they share (`CLONE_VM`, `CLONE_FILES`, ...) with each other and with processes
//! outside, who traces them, and their zombie children.

use super::io_context::IoContexts;
use super::live::read_once;
use super::live::Live;
use super::task::list;
use super::task::list::Threads;
use super::task::PidType;
use super::task::Task;
use crate::kx::base::rcu;
use crate::kx::compat;
use crate::kx::prelude::*;
use core::ptr;
use kernel::bindings;
use kernel::rbtree::RBTree;
use pmig_wire::process::facts;
use pmig_wire::process::Process;
use pmig_wire::process::Sharing;
use pmig_wire::process::Zombie;
use pmig_wire::process::GROUP_OUTSIDE;
use pmig_wire::process::SESSION_OUTSIDE;
use zerocopy::little_endian::U32;
use zerocopy::FromZeros;

type Raw = bindings::task_struct;

/// What processes can share, in the order of [`FACTS`].
const KINDS: usize = 5;
const MEMORY: usize = 0;
const DESCRIPTORS: usize = 1;
const DIRECTORIES: usize = 2;
const ACTIONS: usize = 3;
const UNDO: usize = 4;

/// The fact that is reported for each kind when it is shared with a process outside the set.
const FACTS: [u64; KINDS] = [
    facts::MEMORY_SHARED,
    facts::FILES_SHARED,
    facts::FS_SHARED,
    facts::SIGHAND_SHARED,
    facts::SEM_UNDO,
];

/// Returns the addresses of the task's shareable structures, for identity comparisons.
fn shareables(task: Live<'_, Raw>) -> [usize; KINDS] {
    [
        read_once!(task, mm) as usize,
        read_once!(task, files) as usize,
        compat::task::real_fs(task) as usize,
        read_once!(task, sighand) as usize,
        read_once!(task, sysvsem.undo_list) as usize,
    ]
}

/// What is known of one process.
#[derive(Clone, Copy, Default)]
struct Relation {
    facts: u64,
    /// For each kind, the index of the first process that shares it.
    first: [usize; KINDS],
}

/// The relations of some processes.
pub(crate) struct Relations<'a> {
    leaders: &'a [&'a Task],
    places: RBTree<usize, usize>,
    relations: KVVec<Relation>,
    zombies: KVVec<Task>,
    io_contexts: IoContexts,
}

/// Capacity for zombie children, in addition to one for each process.
const SPARE: usize = 4096;

impl<'a> Relations<'a> {
    /// Scans all tasks of the host. For running processes the result may be slightly stale.
    pub(crate) fn of(leaders: &'a [&'a Task]) -> Result<Self> {
        let mut places = RBTree::new();
        let mut relations: KVVec<Relation> = KVVec::with_capacity(leaders.len(), GFP_KERNEL)?;
        let mut firsts: RBTree<(usize, usize), usize> = RBTree::new();
        for (place, leader) in leaders.iter().enumerate() {
            places.try_create_and_insert(leader.key(), place, GFP_KERNEL)?;
            let mut relation = Relation::default();
            let first = leader.first_alive();
            let owned = shareables(first.raw()).into_iter().enumerate();
            for ((kind, address), first) in owned.zip(&mut relation.first) {
                *first = match firsts.get(&(kind, address)) {
                    Some(first) if address != 0 => *first,
                    _ => {
                        firsts.try_create_and_insert((kind, address), place, GFP_KERNEL)?;
                        place
                    }
                };
            }
            relations.push(relation, GFP_KERNEL)?;
        }
        for (place, leader) in leaders.iter().enumerate() {
            scan_threads(leader, place, &mut firsts)?;
        }
        let zombies = KVVec::with_capacity(leaders.len().saturating_add(SPARE), GFP_KERNEL)?;
        let mut relations = Self {
            leaders,
            places,
            relations,
            zombies,
            io_contexts: IoContexts::of(leaders)?,
        };
        relations.scan(&firsts)?;
        Ok(relations)
    }

    fn place(&self, task: *const Raw) -> Option<usize> {
        self.places.get(&(task as usize)).copied()
    }

    fn add_fact(&mut self, place: usize, fact: u64) {
        if let Some(relation) = self.relations.get_mut(place) {
            relation.facts |= fact;
        }
    }

    fn scan(&mut self, firsts: &RBTree<(usize, usize), usize>) -> Result {
        // What is shared with a process outside, as kind and index of its first holder.
        let mut shared_outside: KVVec<(usize, usize)> =
            KVVec::with_capacity(self.leaders.len().saturating_mul(KINDS), GFP_KERNEL)?;
        {
            let guard = rcu::read_lock();
            for process in list::processes(&guard) {
                // SAFETY: The process was in the list during this RCU section, so it had not been released when that began.
                let threads = || unsafe { Threads::starting_at(process, &guard) };
                self.scan_tracers(process, threads());
                if self.place(process.as_ptr()).is_none() {
                    scan_outsider(threads(), firsts, &mut shared_outside);
                    self.scan_child(process, &guard)?;
                }
            }
        }
        for (kind, first) in shared_outside {
            self.add_fact_to_sharers(kind, first);
        }
        Ok(())
    }

    /// Sets the fact for `kind` on all processes that share it with the process at index `first`, or with one of its
    /// threads.
    fn add_fact_to_sharers(&mut self, kind: usize, first: usize) {
        let fact = FACTS.get(kind).copied().unwrap_or(0);
        self.add_fact(first, fact);
        for relation in self.relations.iter_mut() {
            if relation.first.get(kind) == Some(&first) {
                relation.facts |= fact;
            }
        }
    }

    /// Finds threads of `process` whose tracer is on the other side of the set's boundary, and exited threads that wait
    /// for a tracer to reap them.
    fn scan_tracers(&mut self, process: Live<'_, Raw>, threads: Threads<'_>) {
        let own = self.place(process.as_ptr());
        for task in threads {
            if read_once!(task, ptrace) != 0 {
                let (tracer, parent) = (read_once!(task, parent), read_once!(task, real_parent));
                // SAFETY: The threads come from an RCU section, in which a parent or tracer outlives its child or tracee.
                let (tracer, parent) = unsafe { (leader_of(tracer), leader_of(parent)) };
                // A zombie that is traced by its own parent is an ordinary zombie.
                let is_alive = read_once!(task, exit_state) == 0;
                let is_child = tracer == parent && is_zombie(task);
                match (own, self.place(tracer)) {
                    (Some(place), None) => self.add_fact(place, facts::TRACED),
                    (Some(_), Some(_)) if is_alive => {}
                    (_, Some(place)) if !is_child => self.add_fact(place, facts::TRACER),
                    _ => {}
                }
            }
        }
    }

    /// Returns whether the process of `task` is in the set.
    pub(crate) fn has_process_of(&self, task: &Task) -> bool {
        self.place(read_once!(task.raw(), group_leader)).is_some()
    }

    /// Handles a child that is outside the set: a zombie is collected, a live one is an obstacle.
    fn scan_child(&mut self, child: Live<'_, Raw>, _guard: &rcu::Guard) -> Result {
        // SAFETY: Under RCU a parent outlives its child.
        let Some(place) = self.place(unsafe { leader_of(read_once!(child, real_parent)) }) else {
            return Ok(());
        };
        if !is_zombie(child) {
            self.add_fact(place, facts::CHILDREN);
            return Ok(());
        }
        let first = self.leaders.first().ok_or(EINVAL)?;
        self.zombies
            .push_within_capacity(first.beside(child))
            .map_err(|_| E2BIG)
    }

    /// Returns the shared I/O contexts of their threads.
    pub(crate) fn io_contexts(&self) -> &IoContexts {
        &self.io_contexts
    }

    /// Returns the facts that the process at index `place` has because of other processes.
    pub(crate) fn facts(&self, place: usize) -> u64 {
        self.relations
            .get(place)
            .map_or(0, |relation| relation.facts)
    }

    /// Returns the first earlier process that shares `kind` with the one at index `place`, if any.
    fn first(&self, place: usize, kind: usize) -> Option<&'a Task> {
        let first = *self.relations.get(place)?.first.get(kind)?;
        self.leaders.get(first).copied().filter(|_| first != place)
    }

    /// Returns whether the mm is captured with an earlier process.
    pub(crate) fn shares_memory(&self, place: usize) -> bool {
        self.first(place, MEMORY).is_some()
    }

    /// Returns whether the file descriptor table is captured with an earlier process.
    pub(crate) fn shares_descriptors(&self, place: usize) -> bool {
        self.first(place, DESCRIPTORS).is_some()
    }

    /// Returns whether the signal handlers are captured with an earlier process.
    pub(crate) fn shares_actions(&self, place: usize) -> bool {
        self.first(place, ACTIONS).is_some()
    }

    /// Returns what the process at index `place` shares with earlier ones.
    pub(crate) fn sharing(&self, place: usize) -> Sharing {
        let pid = |kind| self.first(place, kind).map_or(0, Task::own_tgid).into();
        Sharing {
            memory: pid(MEMORY),
            descriptors: pid(DESCRIPTORS),
            directories: pid(DIRECTORIES),
            actions: pid(ACTIONS),
            undo: pid(UNDO),
        }
    }

    /// Returns whether the leader of the process group or session of `task` is alive and outside the set.
    fn is_outside(&self, task: &Task, of: PidType) -> bool {
        let _guard = rcu::read_lock();
        // SAFETY: RCU keeps the tasks and their `struct pid` alive; null is accepted everywhere.
        unsafe {
            let pids = read_once!(task.signal(), pids);
            let pid = pids.get(of as usize).copied().unwrap_or(ptr::null_mut());
            match Live::from_ptr(bindings::pid_task(pid, bindings::pid_type_PIDTYPE_TGID)) {
                None => false,
                Some(leader) => {
                    let parent = leader_of(read_once!(leader, real_parent));
                    let is_inside = self.place(leader.as_ptr()).is_some()
                        || (is_zombie(leader) && self.place(parent).is_some());
                    !is_inside
                }
            }
        }
    }

    /// Returns the PGID and SID of a thread group leader, and flags for whether their leaders are outside the set.
    fn numbers(&self, task: &Task) -> (U32, U32, u8) {
        let mut outside = 0;
        for (of, bit) in [
            (PidType::Session, SESSION_OUTSIDE),
            (PidType::Group, GROUP_OUTSIDE),
        ] {
            if self.is_outside(task, of) {
                outside |= bit;
            }
        }
        let number = |of| U32::new(task.number(of));
        (number(PidType::Group), number(PidType::Session), outside)
    }

    /// Fills in the parent, process group and session of the process that `task` leads.
    pub(crate) fn place_in_tree(&self, task: &Task, process: &mut Process) {
        let [parent_pid, parent_tid] = task.own_parent();
        process.parent_pid.set(parent_pid);
        process.parent_tid.set(parent_tid);
        (process.group, process.session, process.outside) = self.numbers(task);
    }

    /// Returns the zombie children.
    pub(crate) fn ended(&self) -> &[Task] {
        &self.zombies
    }

    /// Returns the records of the zombie children.
    pub(crate) fn zombies(&self) -> impl Iterator<Item = Zombie> + '_ {
        self.zombies.iter().filter_map(|task| {
            let mut zombie = Zombie::new_zeroed();
            let [parent_pid, parent_tid] = task.own_parent();
            zombie.pid.set(task.own_tgid());
            zombie.host_pid.set(task.host_tgid());
            zombie.parent_pid.set(parent_pid);
            zombie.parent_tid.set(parent_tid);
            (zombie.group, zombie.session, zombie.outside) = self.numbers(task);
            task.describe_end(&mut zombie);
            // A zombie that was reaped meanwhile has no PID.
            (task.own_tgid() != 0).then_some(zombie)
        })
    }
}

/// Adds to `firsts` the structures that threads have unshared from their leader, unless they are already known.
fn scan_threads(leader: &Task, place: usize, firsts: &mut RBTree<(usize, usize), usize>) -> Result {
    let guard = rcu::read_lock();
    for thread in leader.raw_threads(&guard).skip(1) {
        if read_once!(thread, flags) & bindings::PF_EXITING != 0 {
            continue;
        }
        for own in shareables(thread).into_iter().enumerate() {
            if firsts.get(&own).is_none() {
                firsts.try_create_and_insert(own, place, GFP_ATOMIC)?;
            }
        }
    }
    Ok(())
}

/// Records what the threads of a process outside the set share with one inside.
fn scan_outsider(
    threads: Threads<'_>,
    firsts: &RBTree<(usize, usize), usize>,
    shared_outside: &mut KVVec<(usize, usize)>,
) {
    for task in threads {
        if read_once!(task, flags) & (bindings::PF_EXITING | bindings::PF_KTHREAD) != 0 {
            continue;
        }
        for (kind, address) in shareables(task).into_iter().enumerate() {
            if let Some(first) = firsts.get(&(kind, address)).filter(|_| address != 0) {
                let found = (kind, *first);
                // The capacity covers all distinct pairs.
                if !shared_outside.contains(&found) {
                    let _ = shared_outside.push(found, GFP_ATOMIC);
                }
            }
        }
    }
}

/// Returns whether the process is a zombie that can be reaped: all of its other threads are gone.
fn is_zombie(task: Live<'_, Raw>) -> bool {
    // SAFETY: `signal` lives as long as the task.
    let signal = unsafe { Live::from_ptr(read_once!(task, signal)) };
    read_once!(task, exit_state) as u32 == bindings::EXIT_ZOMBIE
        && signal.is_some_and(|signal| read_once!(signal, nr_threads) <= 1)
}

/// Returns the address of the task's thread group leader, for identity comparisons.
///
/// # Safety
///
/// RCU must keep `task` alive, unless it is null.
unsafe fn leader_of(task: *mut Raw) -> *mut Raw {
    // SAFETY: Guaranteed by the caller.
    let task = unsafe { Live::from_ptr(task) };
    task.map_or(ptr::null_mut(), |task| read_once!(task, group_leader))
}
