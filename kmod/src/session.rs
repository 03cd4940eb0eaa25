// SPDX-License-Identifier: GPL-2.0

//! Sessions own the parked tasks, and decide what happens to them when the agent goes away.
//!
//! A session belongs to the netlink socket that created it. Until it is committed it ends with that socket: a source
//! session thaws its processes, a destination session kills its vessels. A committed session waits for a new owner.

mod deputy;
mod homecoming;
mod member;
mod placeholder;
mod registry;

use crate::capture;
use crate::freeze;
use crate::freeze::Parks;
use crate::freeze::Subject;
use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Relaxed;
use crate::kx::file::FileRef;
use crate::kx::inet::Hold;
use crate::kx::inet::MigratingSocket;
use crate::kx::module::ModuleRef;
use crate::kx::netlink::announce;
use crate::kx::netlink::Failure;
use crate::kx::netlink::SocketId;
use crate::kx::park::Park;
use crate::kx::park::ParkState;
use crate::kx::park::TaskRequest;
use crate::kx::prelude::*;
use crate::kx::table;
use crate::kx::task::PidNamespace;
use crate::kx::task::Task;
use crate::kx::watch::Watch;
use crate::resources::inet;
use crate::resources::sharing;
use crate::resources::vessel::Index;
use crate::scope;
use crate::thaw;
use homecoming::Homecoming;
use kernel::sync::Arc;
use kernel::sync::Mutex;
use member::Member;
use pmig_core::session as core_session;
use pmig_core::session::Action;
use pmig_core::session::Event;
use pmig_core::session::Refused;
use pmig_core::validate::Span;
use pmig_wire::netlink::Attribute;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;

/// Maximum number of network namespaces in which a session blocks packets: the processes' and the host's.
const MAX_HOLDS: usize = 2;
/// Maximum number of files that a session keeps: a few for each process, including those forked during post-copy.
const MAX_KEPT: usize = 65_536;

/// The mutable state of a session.
pub(crate) struct Inner {
    /// The state machine.
    pub(crate) core: core_session::Session,
    pub(crate) members: KVec<Member>,
    /// The migrating TCP connections, once they are captured or restored.
    moving: KVVec<MigratingSocket>,
    /// Addresses of the open files of sockets that stay on this host. They are only compared: a reference would count
    /// as that of another process.
    staying: KVVec<usize>,
    /// Packet blocks that hide the downtime from the processes' peers, one for each network namespace.
    holds: KVec<Hold>,
    /// The files through which post-copy delivers pages to the restored processes. They must stay open even if the
    /// agent dies.
    kept: KVVec<FileRef>,
    /// Set until the thaw, if the first vessel was a deputy.
    homecoming: Option<Homecoming>,
}

fn find_member<'a>(members: &'a [Member], leader: &Task) -> Result<&'a Member, Failure> {
    let member = members.iter().find(|member| member.leader == *leader);
    member.ok_or_else(|| {
        Failure::new(
            ESRCH,
            format_args!("the session does not hold this process"),
        )
    })
}

fn find_frozen<'a>(members: &'a [Member], leader: &Task) -> Result<&'a Member, Failure> {
    let member = find_member(members, leader)?;
    match member.is_frozen() {
        true => Ok(member),
        false => Err(Failure::new(
            EBUSY,
            format_args!("the process is not frozen"),
        )),
    }
}

impl Inner {
    /// The threads of all frozen processes.
    fn parks(&self) -> impl Iterator<Item = &Arc<Park>> + Clone {
        self.members.iter().flat_map(|member| member.parks.iter())
    }

    /// Returns `task` reporting PIDs in the namespace of the session's first process.
    fn numbered(&self, task: Task) -> Task {
        match self.members.first() {
            Some(first) => task.numbered_with(&first.leader),
            None => task,
        }
    }

    /// Returns the member that `leader` leads.
    pub(crate) fn member(&self, leader: &Task) -> Result<&Member, Failure> {
        find_member(&self.members, leader)
    }

    /// Returns the member that `leader` leads, which must be frozen.
    pub(crate) fn frozen(&self, leader: &Task) -> Result<&Member, Failure> {
        find_frozen(&self.members, leader)
    }

    /// The mutable form of [`Self::frozen`].
    pub(crate) fn frozen_mut(&mut self, leader: &Task) -> Result<&mut Member, Failure> {
        self.frozen(leader)?;
        let mut members = self.members.iter_mut();
        Ok(members
            .find(|member| member.leader == *leader)
            .ok_or(ESRCH)?)
    }

    /// Returns the next state and the action for `event`, or why it is refused.
    fn ask(&self, event: Event) -> Result<(core_session::Session, Action), Failure> {
        self.core.on(event).map_err(|refused| {
            let errno = if refused == Refused::Ended {
                ENOENT
            } else {
                EBUSY
            };
            Failure::new(errno, format_args!("{}", refused.message()))
        })
    }
}

/// One side of one migration on this host.
#[pin_data]
pub(crate) struct Session {
    pub(crate) id: u32,
    pub(crate) migration: [u8; 16],
    pub(crate) role: Role,
    /// The [`SocketId`] of its owner.
    owner: Atomic<u64>,
    /// That of its first owner. Callers in others do not see the session.
    namespace: PidNamespace,
    /// Pages received for its vessels, over all streams.
    pub(crate) received: Atomic<u64>,
    #[pin]
    pub(crate) inner: Mutex<Inner>,
    /// Addresses of the leaders of the processes that it has frozen or is about to freeze. Other sessions read this, so
    /// the lock is only held briefly.
    #[pin]
    claims: Mutex<KVVec<usize>>,
    _module: ModuleRef,
}

impl Session {
    fn owner(&self) -> SocketId {
        SocketId(self.owner.load(Relaxed))
    }

    /// Performs the action of a transition and enters its state.
    fn apply(&self, inner: &mut Inner, next: core_session::Session, action: Action) {
        match action {
            Action::Release => {
                let silence = inner.holds.iter().map(Hold::age).max().unwrap_or(0);
                inner.holds.iter_mut().for_each(Hold::end);
                // Before the thaw: a connection in `TCP_REPAIR` mode is unusable.
                inner.moving.iter().for_each(|one| one.wake(silence));
                // Drop our references, so that a `close` by the program takes effect.
                inner.moving.clear();
                if let Some(own) = inner.homecoming.take() {
                    own.complete();
                }
                thaw::release(inner.parks());
            }
            Action::Kill => {
                if !inner.holds.is_empty() {
                    inner.moving.iter().for_each(MigratingSocket::silence);
                    inner.holds.iter_mut().for_each(Hold::forget);
                }
                match inner.homecoming.take() {
                    Some(own) => own.fall_back(&inner.members),
                    None => inner.members.iter().for_each(|one| one.leader.kill()),
                }
            }
            Action::Nothing | Action::Park | Action::Disown | Action::Own => {}
        }
        let changed = inner.core.state != next.state;
        inner.core = next;
        if changed {
            self.announce(inner);
        }
        if matches!(next.state, SessionState::Ended | SessionState::Supplied) {
            inner.moving.clear();
            inner.holds.clear();
            for member in inner.members.iter_mut() {
                member.parks = Parks::new();
            }
        }
        if next.state == SessionState::Ended {
            inner.members.clear();
            inner.kept.clear();
            self.forget();
        }
    }

    /// Multicasts the session's state to the host, with its PID there. A listener that misses the event can still query it.
    fn announce(&self, inner: &Inner) {
        let pid = inner
            .members
            .first()
            .map_or(0, |member| member.leader.global_tgid());
        let _ = announce(&[
            (Attribute::Session, &self.id.to_ne_bytes()),
            (Attribute::Migration, &self.migration),
            (Attribute::Pid, &pid.to_ne_bytes()),
            (Attribute::State, &[inner.core.state as u8]),
        ]);
    }

    fn handle(&self, event: Event) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let (next, action) = inner.ask(event)?;
        self.apply(&mut inner, next, action);
        Ok(())
    }

    /// Freezes those of the processes that the session has not frozen yet. Returns the number of threads.
    pub(crate) fn freeze(&self, leaders: KVVec<Task>, milliseconds: u32) -> Result<usize, Failure> {
        let mut inner = self.inner.lock();
        let (next, action) = inner.ask(Event::Freeze)?;
        self.claim(&leaders)?;
        let result = self
            .add_to_scope(&leaders)
            .and_then(|()| self.park(&mut inner, leaders, milliseconds));
        self.keep_claims(&inner);
        let threads = result?;
        if inner.members.iter().any(Member::is_frozen) {
            self.apply(&mut inner, next, action);
        }
        Ok(threads)
    }

    /// Lets later sessions of the same migration read these processes while they run.
    fn add_to_scope(&self, leaders: &[Task]) -> Result<(), Failure> {
        if self.role == Role::Source {
            scope::extend(self.owner(), self.migration, leaders)?;
        }
        Ok(())
    }

    /// Returns whether a process whose memory is to be sent is running. Fails if it is not part of the migration.
    pub(crate) fn is_running(&self, leader: &Task) -> Result<bool, Failure> {
        let member = self.inner.lock().member(leader).map(Member::is_frozen);
        let owner = self.owner();
        match (self.role, member) {
            (Role::Source, Ok(is_frozen)) => Ok(!is_frozen),
            (Role::Source, Err(_)) if scope::contains(owner, self.migration, leader) => Ok(true),
            (_, member) => member.map(|_| false),
        }
    }

    /// Freezes claimed processes and makes them members.
    fn park(
        &self,
        inner: &mut Inner,
        leaders: KVVec<Task>,
        milliseconds: u32,
    ) -> Result<usize, Failure> {
        let mut subjects = KVVec::with_capacity(leaders.len(), GFP_KERNEL)?;
        for leader in leaders {
            let leader = inner.numbered(leader);
            match inner.member(&leader) {
                Ok(member) if member.is_frozen() => continue,
                Err(_) if self.role == Role::Destination => {
                    return Err(Failure::new(
                        ENOENT,
                        format_args!("no vessel with this PID"),
                    ));
                }
                _ => {}
            }
            subjects.push(Subject::new(leader), GFP_KERNEL)?;
        }
        // A tracer resumes its tracees when it is released, so they have to be frozen together.
        let is_traced = |subject: &Subject| -> Result<bool> {
            Ok(subject.leader.threads()?.iter().any(Task::is_traced))
        };
        for place in 0..subjects.len() {
            if is_traced(subjects.get(place).ok_or(EINVAL)?)? {
                thaw::release(inner.parks());
                for member in inner.members.iter_mut().filter(|member| member.is_frozen()) {
                    member.parks = Parks::new();
                    subjects.push(Subject::new(member.leader.clone()), GFP_KERNEL)?;
                }
                break;
            }
        }
        // Reserve first, so that nothing fails once the processes are frozen.
        inner.members.reserve(subjects.len(), GFP_KERNEL)?;
        freeze::freeze(&mut subjects, milliseconds)?;
        if self.role == Role::Destination {
            freeze::refuse_stopped(&subjects)?;
        }
        let mut threads = 0usize;
        for subject in subjects {
            // It has exited.
            if subject.parks.is_empty() {
                continue;
            }
            threads = threads.saturating_add(subject.parks.len());
            let known = inner
                .members
                .iter_mut()
                .find(|member| member.leader == subject.leader);
            match known {
                Some(member) => {
                    member.parks = subject.parks;
                    member.index = Index::new();
                }
                None => {
                    let member = Member::new(subject.leader, subject.parks, None);
                    inner.members.push(member, GFP_KERNEL)?;
                }
            }
        }
        if self.role == Role::Source {
            // Drop members that have exited since an earlier freeze.
            inner.members.retain(|member| member.is_frozen());
        }
        Ok(threads)
    }

    /// Captures all processes of the session, which must be exactly those that `leaders` lead.
    pub(crate) fn capture(&self, leaders: &[Task]) -> Result<KVVec<u8>, Failure> {
        let mut inner = self.inner.lock();
        // References from an earlier capture would count as outside holders, and nobody would resume those sockets.
        inner.moving.iter().for_each(|one| one.wake(0));
        inner.moving.clear();
        for member in inner.members.iter_mut() {
            // Before the capture, so that a signal that arrives in between is either captured or detected at the
            // commit.
            member.captured = Some(member.signal_summary()?);
        }
        let Inner {
            members,
            holds,
            staying,
            ..
        } = &mut *inner;
        let mut subjects: KVVec<capture::Subject<'_>> =
            KVVec::with_capacity(leaders.len(), GFP_KERNEL)?;
        for leader in leaders {
            let member = find_frozen(members, leader)?;
            if subjects.iter().any(|(other, _)| *other == leader) {
                return Err(Failure::new(EINVAL, format_args!("duplicate process")));
            }
            subjects.push((&member.leader, Some(&member.parks)), GFP_KERNEL)?;
        }
        let frozen = members.iter().filter(|member| member.is_frozen());
        if frozen.count() != subjects.len() {
            return Err(Failure::new(
                EINVAL,
                format_args!("the session holds other processes"),
            ));
        }
        let (records, moving) = capture::capture(&subjects, holds, staying)?;
        drop(subjects);
        inner.moving = moving;
        // `stay` searches them.
        inner.moving.sort_unstable_by_key(MigratingSocket::key);
        if !inner.holds.is_empty() {
            inner.moving.iter().for_each(MigratingSocket::pause);
        }
        Ok(records)
    }

    /// Makes a frozen process create a userfaultfd or write tracker for its mm.
    pub(crate) fn watch(&self, leader: &Task, watch: &Arc<Watch>) -> Result<(), Failure> {
        let inner = self.inner.lock();
        let member = inner.frozen(leader)?;
        // A thread in a job-control stop cannot run a request.
        let is_parked = |park: &&Arc<Park>| park.state() == ParkState::Parked;
        let park = member.parks.iter().find(is_parked).ok_or(EAGAIN)?;
        Ok(park.run_in_task(TaskRequest::Watch(watch.clone()))?)
    }

    /// Restores the state in `records` into the caller's file descriptor `socket`. A connection becomes usable at the
    /// thaw.
    pub(crate) fn reconnect(&self, socket: u32, records: &[u8]) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        if self.role != Role::Destination || inner.core.state != SessionState::Open {
            return Err(Failure::new(
                EBUSY,
                format_args!("the session takes no connection"),
            ));
        }
        inner.moving.reserve(1, GFP_KERNEL)?;
        let Some(connection) = inet::socket(socket, records)? else {
            return Ok(());
        };
        // The connections of one accept queue arrive consecutively.
        match inner.moving.last().map(MigratingSocket::key) == Some(connection.key()) {
            true => Ok(()),
            false => Ok(inner.moving.push(connection, GFP_KERNEL)?),
        }
    }

    /// Drops packets to and from these addresses in the caller's network namespace until the session ends. On the
    /// source, packets of existing connections still pass until these are captured.
    pub(crate) fn hold_back(
        &self,
        addresses: &[[u8; 16]],
        ports: Option<&[u8]>,
    ) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        if !matches!(inner.core.state, SessionState::Open | SessionState::Frozen) {
            return Err(Failure::new(
                EBUSY,
                format_args!("the session takes no addresses"),
            ));
        }
        if inner.holds.len() >= MAX_HOLDS {
            return Err(Failure::new(
                EBUSY,
                format_args!("the session already blocks packets in other network namespaces"),
            ));
        }
        inner.holds.reserve(1, GFP_KERNEL)?;
        let mut hold = Hold::new(addresses, ports)?;
        if self.role == Role::Destination {
            if table::with_guard(|guard| !guard.is_empty()) {
                hold.include_reboot();
            }
            hold.close()?;
        }
        Ok(inner.holds.push(hold, GFP_KERNEL)?)
    }

    /// Adds a vessel to the session.
    pub(crate) fn add_vessel(&self, leader: Task, stub: Span) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        if self.role != Role::Destination || inner.core.state != SessionState::Open {
            return Err(Failure::new(
                EBUSY,
                format_args!("the session takes no vessel"),
            ));
        }
        inner.members.reserve(1, GFP_KERNEL)?;
        self.claim(core::slice::from_ref(&leader))?;
        let leader = inner.numbered(leader);
        inner
            .members
            .push(Member::new(leader, Parks::new(), Some(stub)), GFP_KERNEL)?;
        Ok(())
    }

    fn require_building(&self, inner: &Inner) -> Result<(), Failure> {
        match self.role == Role::Destination && inner.core.state == SessionState::Open {
            true => Ok(()),
            false => Err(Failure::new(
                EBUSY,
                format_args!("no vessel of the session is being built"),
            )),
        }
    }

    /// Makes threads of vessels that are still being built share structures with each other.
    pub(crate) fn share(&self, records: &[u8]) -> Result<(), Failure> {
        let inner = self.inner.lock();
        self.require_building(&inner)?;
        sharing::share(records, |leader| inner.member(leader).map(|_| ()))
    }

    /// Gives the mm of the member `donor` to `vessel`, and kills the donor.
    pub(crate) fn give_mm(&self, donor: Task, vessel: Task) -> Result<(), Failure> {
        let inner = self.inner.lock();
        self.require_building(&inner)?;
        inner.member(&donor)?;
        sharing::give_mm(donor, vessel)
    }

    /// Lets all processes run: a source as if nothing had happened, a destination as the restored process.
    pub(crate) fn thaw(&self) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let event = match inner.kept.is_empty() {
            true => Event::Thaw,
            false => Event::Supply,
        };
        let (next, action) = inner.ask(event)?;
        if self.role == Role::Destination {
            for member in inner.members.iter() {
                member.prepare_restored()?;
            }
        }
        self.apply(&mut inner, next, action);
        Ok(())
    }

    /// Keeps a file open until the session ends. Returns its index.
    pub(crate) fn keep(&self, file: FileRef) -> Result<u32, Failure> {
        let mut inner = self.inner.lock();
        if self.role != Role::Destination || inner.kept.len() >= MAX_KEPT {
            return Err(Failure::new(
                EBUSY,
                format_args!("the session keeps no more files"),
            ));
        }
        let number = u32::try_from(inner.kept.len()).map_err(Error::from)?;
        inner.kept.push(file, GFP_KERNEL)?;
        Ok(number)
    }

    /// Returns the kept file with this index.
    pub(crate) fn kept(&self, number: u32) -> Result<FileRef, Failure> {
        let inner = self.inner.lock();
        let file = inner.kept.get(number as usize).cloned();
        file.ok_or_else(|| Failure::new(ENOENT, format_args!("the session keeps no such file")))
    }

    /// Kills all processes of the session.
    pub(crate) fn kill(&self) -> Result<(), Failure> {
        self.handle(Event::Kill)
    }

    /// The point of no return. Fails if a process was killed while it was frozen, because it would be revived, or was
    /// sent a signal, because that would be lost.
    pub(crate) fn commit(&self) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let (next, action) = inner.ask(Event::Commit)?;
        for member in inner.members.iter() {
            // After a failed freeze, processes that were frozen earlier may be running again.
            if !member.is_frozen() {
                return Err(Failure::new(
                    EBUSY,
                    format_args!("a process of the session is not frozen"),
                ));
            }
            member.is_as_captured()?;
        }
        if self.role == Role::Source {
            inner.holds.iter().for_each(Hold::give);
        }
        self.apply(&mut inner, next, action);
        Ok(())
    }

    /// Undoes everything, unless the session is committed.
    pub(crate) fn abort(&self) -> Result<(), Failure> {
        self.handle(Event::End)
    }
}
