// SPDX-License-Identifier: GPL-2.0

//! Sessions: who owns the tasks that are parked, and what becomes of them when the owner goes away.
//!
//! A session belongs to the netlink socket that made it. While it is not committed it ends with that socket: a source
//! session thaws its processes, a destination session kills its vessels. A committed session waits for a new owner.

use crate::capture;
use crate::freeze;
use crate::freeze::Parks;
use crate::freeze::Subject;
use crate::kx::fault;
use crate::kx::file::FileRef;
use crate::kx::inet::Hold;
use crate::kx::inet::Moving;
use crate::kx::module::ModuleRef;
use crate::kx::netlink::announce;
use crate::kx::netlink::Failure;
use crate::kx::park::Errand;
use crate::kx::park::Park;
use crate::kx::park::ParkState;
use crate::kx::signal::Census;
use crate::kx::table;
use crate::kx::task::Task;
use crate::kx::usage;
use crate::kx::watch::Watch;
use crate::restore;
use crate::restore::Filters;
use crate::restore::Index;
use crate::restore::Labels;
use crate::scope;
use crate::trace;
use core::sync::atomic::AtomicU32;
use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering;
use kernel::new_mutex;
use kernel::prelude::*;
use kernel::sync::Arc;
use kernel::sync::Mutex;
use pmig_core::session as core_session;
use pmig_core::session::Action;
use pmig_core::session::Event;
use pmig_core::session::Refused;
use pmig_core::validate::Span;
use pmig_wire::netlink::Attribute;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;

/// The most sessions at a time.
const MAX_SESSIONS: usize = 1024;
/// The most networks in which a session holds packets back: that of the processes, and their host's.
const MAX_HOLDS: usize = 2;
/// The most files that one keeps: some for each process, and for those that they make meanwhile.
const MAX_KEPT: usize = 65_536;

static NEXT_ID: AtomicU32 = AtomicU32::new(1);

/// One process of a session.
pub(crate) struct Member {
    /// The thread-group leader.
    pub(crate) leader: Task,
    /// Empty while the process runs.
    pub(crate) parks: Parks,
    /// Addresses of a vessel's stub; none for a source.
    pub(crate) stub: Option<Span>,
    /// What others had done to it when it was captured.
    pub(crate) captured: Option<Census>,
    /// Which of a vessel's parks is whose.
    pub(crate) index: Index,
    /// Seccomp filters of a vessel, until its threads have them.
    pub(crate) filters: Filters,
    /// Labels of AppArmor for a vessel, likewise.
    pub(crate) labels: Labels,
}

impl Member {
    /// Whether all of it is frozen.
    fn is_frozen(&self) -> bool {
        !self.parks.is_empty()
    }

    /// What others have done to it. Fails if it was killed while it was frozen.
    pub(crate) fn census(&self) -> Result<Census, Failure> {
        let mut census = Census::default();
        for park in self.parks.iter() {
            let held = park.hold().map_err(|errno| {
                Failure::new(
                    errno,
                    format_args!("the process was killed while it was frozen"),
                )
            })?;
            census.add(&held);
        }
        Ok(census)
    }

    /// Whether it may live on elsewhere as it was captured.
    fn is_as_captured(&self) -> Result<(), Failure> {
        let now = self.census()?;
        match self.captured {
            Some(then) if then != now => Err(Failure::new(
                EAGAIN,
                format_args!(
                    "the process was sent a signal, continued or traced while it was frozen"
                ),
            )),
            _ => Ok(()),
        }
    }

    /// The last steps before a vessel runs as the process that it has become.
    fn prepare_restored(&self) -> Result<(), Failure> {
        let (Some(first), Some(stub)) = (self.parks.first(), self.stub) else {
            return Err(Failure::new(EBUSY, format_args!("a vessel is not frozen")));
        };
        for park in self.parks.iter() {
            park.mark_restored();
        }
        fault::point(format_args!("unmapping a stub"))?;
        // Waking for that is not the program's.
        let unmap = || first.send_on(Errand::Unmap(stub.start, stub.end));
        usage::unaccounted(first, unmap).map_err(|errno| {
            Failure::new(errno, format_args!("the vessel's stub cannot be unmapped"))
        })
    }
}

/// What changes in a session.
pub(crate) struct Inner {
    /// Decides what the session may do.
    pub(crate) core: core_session::Session,
    pub(crate) members: KVec<Member>,
    /// Connections of TCP that move, once they are captured or made.
    moving: KVVec<Moving>,
    /// Keep the peers of the processes from hearing of their absence, each in a network.
    holds: KVec<Hold>,
    /// Through these memory comes to a destination's processes while they run: they must not be closed before, whoever dies.
    kept: KVVec<FileRef>,
}

impl Inner {
    /// The threads of all frozen processes.
    fn parks(&self) -> impl Iterator<Item = &Arc<Park>> + Clone {
        self.members.iter().flat_map(|member| member.parks.iter())
    }

    /// A task, numbered as the first process of the session.
    fn numbered(&self, task: Task) -> Task {
        match self.members.first() {
            Some(first) => task.numbered_with(&first.leader),
            None => task,
        }
    }

    /// The process that the task leads.
    pub(crate) fn member(&self, leader: &Task) -> Result<&Member, Failure> {
        self.members
            .iter()
            .find(|member| member.leader == *leader)
            .ok_or_else(|| {
                Failure::new(
                    ESRCH,
                    format_args!("the session does not hold this process"),
                )
            })
    }

    /// The frozen process that the task leads.
    pub(crate) fn frozen(&self, leader: &Task) -> Result<&Member, Failure> {
        let member = self.member(leader)?;
        if member.is_frozen() {
            Ok(member)
        } else {
            Err(Failure::new(
                EBUSY,
                format_args!("the process is not frozen"),
            ))
        }
    }

    /// The same, to be changed.
    pub(crate) fn frozen_mut(&mut self, leader: &Task) -> Result<&mut Member, Failure> {
        self.frozen(leader)?;
        let mut members = self.members.iter_mut();
        Ok(members
            .find(|member| member.leader == *leader)
            .ok_or(ESRCH)?)
    }

    /// What `event` asks for, or why it is refused.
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
    /// Port ID of the owner's socket, 0 for none.
    owner: AtomicU32,
    /// Pages that have come for its vessels, by all streams.
    pub(crate) received: AtomicU64,
    #[pin]
    pub(crate) inner: Mutex<Inner>,
    /// The leaders of processes that it has or is about to freeze, by their addresses. Other sessions look here, so this is never
    /// locked for long.
    #[pin]
    claims: Mutex<KVVec<usize>>,
    _module: ModuleRef,
}

impl Session {
    /// Opens a session for the socket `owner`.
    pub(crate) fn open(owner: u32, role: Role, migration: [u8; 16]) -> Result<u32, Failure> {
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed).max(1);
        let core = core_session::Session::new(role);
        let module = ModuleRef::new()?;
        let session = Arc::pin_init(
            pin_init!(Self {
                id,
                migration,
                role,
                owner: AtomicU32::new(owner),
                received: AtomicU64::new(0),
                inner <- new_mutex!(Inner {
                    core,
                    members: KVec::new(),
                    moving: KVVec::new(),
                    holds: KVec::new(),
                    kept: KVVec::new(),
                }),
                claims <- new_mutex!(KVVec::new()),
                _module: module,
            }),
            GFP_KERNEL,
        )?;
        table::with(|sessions| {
            if sessions.len() >= MAX_SESSIONS {
                return Err(Failure::new(EMFILE, format_args!("too many sessions")));
            }
            sessions.push(session, GFP_KERNEL)?;
            Ok(id)
        })
    }

    /// The session with this ID.
    pub(crate) fn find(id: u32) -> Result<Arc<Self>, Failure> {
        table::with(|sessions| sessions.iter().find(|session| session.id == id).cloned())
            .ok_or_else(|| Failure::new(ENOENT, format_args!("there is no session {id}")))
    }

    /// Fails unless the socket `port` owns it.
    pub(crate) fn require_owner(&self, port: u32) -> Result<(), Failure> {
        match self.owner.load(Ordering::Relaxed) {
            owner if owner == port => Ok(()),
            0 => Err(Failure::new(
                EPERM,
                format_args!("nobody owns the session: it has to be adopted first"),
            )),
            _ => Err(Failure::new(
                EPERM,
                format_args!("another socket owns the session"),
            )),
        }
    }

    /// All sessions.
    pub(crate) fn all() -> Result<KVVec<Arc<Self>>> {
        table::with(|sessions| {
            let mut all = KVVec::with_capacity(sessions.len(), GFP_KERNEL)?;
            for session in sessions.iter() {
                all.push(session.clone(), GFP_KERNEL)?;
            }
            Ok(all)
        })
    }

    fn forget(&self) {
        // Dropped after the table is unlocked: the last reference may sleep.
        let _removed = table::with(|sessions| {
            let index = sessions.iter().position(|session| session.id == self.id)?;
            sessions.remove(index).ok()
        });
    }

    /// Does what a transition asks for, and takes it.
    fn apply(&self, inner: &mut Inner, next: core_session::Session, action: Action) {
        match action {
            Action::Release => {
                let silence = inner.holds.iter().map(Hold::age).max().unwrap_or(0);
                inner.holds.iter().for_each(Hold::end);
                // First: programs can do nothing with a connection that is under repair.
                inner.moving.iter().for_each(|one| one.wake(silence));
                // What a program closes from here on is closed.
                inner.moving.clear();
                trace::release(inner.parks());
            }
            Action::Kill => {
                if !inner.holds.is_empty() {
                    inner.moving.iter().for_each(Moving::silence);
                    inner.holds.iter().for_each(Hold::forget);
                }
                inner.members.iter().for_each(|one| one.leader.kill());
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

    /// Tells who listens how far the session is. A listener that hears nothing for lack of memory can still ask.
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

    /// Freezes processes into the session, those that it has not frozen yet. Returns the number of threads.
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
            scope::extend(self.owner.load(Ordering::Relaxed), self.migration, leaders)?;
        }
        Ok(())
    }

    /// Whether a process runs whose memory is to be sent. Fails for one that is none of the migration's.
    pub(crate) fn is_running(&self, leader: &Task) -> Result<bool, Failure> {
        let member = self.inner.lock().member(leader).map(Member::is_frozen);
        let owner = self.owner.load(Ordering::Relaxed);
        match (self.role, member) {
            (Role::Source, Ok(is_frozen)) => Ok(!is_frozen),
            (Role::Source, Err(_)) if scope::contains(owner, self.migration, leader) => Ok(true),
            (_, member) => member.map(|_| false),
        }
    }

    /// Freezes processes that are claimed, and makes them members.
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
        // A tracer lets go on what it traces: it has to be frozen with it, not before.
        let is_traced = |subject: &Subject| -> Result<bool> {
            Ok(subject.leader.threads()?.iter().any(Task::is_traced))
        };
        for place in 0..subjects.len() {
            if is_traced(subjects.get(place).ok_or(EINVAL)?)? {
                trace::release(inner.parks());
                for member in inner.members.iter_mut().filter(|member| member.is_frozen()) {
                    member.parks = Parks::new();
                    subjects.push(Subject::new(member.leader.clone()), GFP_KERNEL)?;
                }
                break;
            }
        }
        // Room first, so that nothing fails once the processes are frozen.
        inner.members.reserve(subjects.len(), GFP_KERNEL)?;
        freeze::freeze(&mut subjects, milliseconds)?;
        if self.role == Role::Destination {
            freeze::refuse_stopped(&subjects)?;
        }
        let mut threads = 0usize;
        for subject in subjects {
            // One that has ended is none any more.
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
                    let member = Member {
                        leader: subject.leader,
                        parks: subject.parks,
                        stub: None,
                        captured: None,
                        index: Index::new(),
                        filters: Filters::default(),
                        labels: Labels::default(),
                    };
                    inner.members.push(member, GFP_KERNEL)?;
                }
            }
        }
        if self.role == Role::Source {
            // One that has ended since it was frozen before.
            inner.members.retain(|member| member.is_frozen());
        }
        Ok(threads)
    }

    /// Describes all processes of the session, which are those that `leaders` lead.
    pub(crate) fn capture(&self, leaders: &[Task]) -> Result<KVVec<u8>, Failure> {
        let mut inner = self.inner.lock();
        // Those of an earlier capture would seem to be somebody else's as well, and nobody would wake them.
        inner.moving.iter().for_each(|one| one.wake(0));
        inner.moving.clear();
        for member in inner.members.iter_mut() {
            // Before: a signal that comes in between is noticed at the commit, if it is not among the captured ones.
            member.captured = Some(member.census()?);
        }
        let mut subjects: KVVec<capture::Subject<'_>> =
            KVVec::with_capacity(leaders.len(), GFP_KERNEL)?;
        for leader in leaders {
            let member = inner.frozen(leader)?;
            if subjects.iter().any(|(other, _)| *other == leader) {
                return Err(Failure::new(EINVAL, format_args!("a process comes twice")));
            }
            subjects.push((&member.leader, Some(&member.parks)), GFP_KERNEL)?;
        }
        let frozen = inner.members.iter().filter(|member| member.is_frozen());
        if frozen.count() != subjects.len() {
            return Err(Failure::new(
                EINVAL,
                format_args!("the session holds other processes"),
            ));
        }
        let (records, moving) = capture::capture(&subjects, &inner.holds)?;
        drop(subjects);
        inner.moving = moving;
        if !inner.holds.is_empty() {
            inner.moving.iter().for_each(Moving::pause);
        }
        Ok(records)
    }

    /// Lets a frozen process make what notices who writes to its memory.
    pub(crate) fn watch(&self, leader: &Task, watch: &Arc<Watch>) -> Result<(), Failure> {
        let inner = self.inner.lock();
        let member = inner.frozen(leader)?;
        // Who is stopped by job control does nothing.
        let is_parked = |park: &&Arc<Park>| park.state() == ParkState::Parked;
        let park = member.parks.iter().find(is_parked).ok_or(EAGAIN)?;
        Ok(park.send_on(Errand::Watch(watch.clone()))?)
    }

    /// Brings a socket behind a descriptor of the caller to the state that `records` say. A connection can be used after the thaw.
    pub(crate) fn reconnect(&self, socket: u32, records: &[u8]) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        if self.role != Role::Destination || inner.core.state != SessionState::Open {
            return Err(Failure::new(
                EBUSY,
                format_args!("the session takes no connection"),
            ));
        }
        inner.moving.reserve(1, GFP_KERNEL)?;
        let Some(connection) = restore::socket(socket, records)? else {
            return Ok(());
        };
        // Those that wait in one socket come one after the other.
        match inner.moving.last().is_some_and(|last| last.is(&connection)) {
            true => Ok(()),
            false => Ok(inner.moving.push(connection, GFP_KERNEL)?),
        }
    }

    /// Lets packets to and from these addresses be lost in the network of the caller until the session ends. On the source, what
    /// belongs to connections that have begun still passes until they are captured.
    pub(crate) fn hold_back(&self, addresses: &[[u8; 16]]) -> Result<(), Failure> {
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
                format_args!("the session holds packets back in other networks already"),
            ));
        }
        inner.holds.reserve(1, GFP_KERNEL)?;
        let hold = Hold::new(addresses)?;
        if self.role == Role::Destination {
            hold.close()?;
        }
        Ok(inner.holds.push(hold, GFP_KERNEL)?)
    }

    /// Makes processes this session's. Fails if another one has any of them: one that job control has stopped would be frozen
    /// for both, and live on twice.
    fn claim(&self, leaders: &[Task]) -> Result<(), Failure> {
        table::with(|sessions| {
            for other in sessions.iter().filter(|other| other.id != self.id) {
                let claims = other.claims.lock();
                let is_claimed = |leader: &&Task| claims.contains(&leader.key());
                if let Some(leader) = leaders.iter().find(is_claimed) {
                    return Err(Failure::new(
                        EBUSY,
                        format_args!("another session holds process {}", leader.global_tgid()),
                    ));
                }
            }
            let mut claims = self.claims.lock();
            claims.reserve(leaders.len(), GFP_KERNEL)?;
            for leader in leaders {
                claims.push(leader.key(), GFP_KERNEL)?;
            }
            Ok(())
        })
    }

    /// Gives up claims to processes that are none of its members.
    fn keep_claims(&self, inner: &Inner) {
        let mut claims = self.claims.lock();
        claims.clear();
        for member in inner.members.iter() {
            // There is room: each was claimed.
            let _ = claims.push_within_capacity(member.leader.key());
        }
    }

    /// Gives a vessel to the session.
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
        inner.members.push(
            Member {
                leader,
                parks: Parks::new(),
                stub: Some(stub),
                captured: None,
                index: Index::new(),
                filters: Filters::default(),
                labels: Labels::default(),
            },
            GFP_KERNEL,
        )?;
        Ok(())
    }

    /// Gives threads of vessels, which are still being built, what others of them have.
    pub(crate) fn share(&self, records: &[u8]) -> Result<(), Failure> {
        let inner = self.inner.lock();
        if self.role != Role::Destination || inner.core.state != SessionState::Open {
            return Err(Failure::new(
                EBUSY,
                format_args!("no vessel of the session is being built"),
            ));
        }
        restore::share(records, |leader| inner.member(leader).map(|_| ()))
    }

    /// Lets everything run: a source as if nothing had happened, a destination as the process that it has become.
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

    /// Keeps an open file until the session ends. Returns its number.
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

    /// A file that it keeps.
    pub(crate) fn kept(&self, number: u32) -> Result<FileRef, Failure> {
        let inner = self.inner.lock();
        let file = inner.kept.get(number as usize).cloned();
        file.ok_or_else(|| Failure::new(ENOENT, format_args!("the session keeps no such file")))
    }

    /// Kills everything.
    pub(crate) fn kill(&self) -> Result<(), Failure> {
        self.handle(Event::Kill)
    }

    /// The point of no return. A process that was killed while it was frozen does not pass it, because it would live
    /// again; nor does one that was sent a signal, because that would be lost.
    pub(crate) fn commit(&self) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let (next, action) = inner.ask(Event::Commit)?;
        for member in inner.members.iter() {
            // After a freeze that has failed, those that were frozen before may run again.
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

    /// Makes `port` the owner of a committed session that has none.
    pub(crate) fn adopt(&self, port: u32) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let (next, action) = inner.ask(Event::Adopt)?;
        self.owner.store(port, Ordering::Relaxed);
        self.apply(&mut inner, next, action);
        Ok(())
    }

    /// The socket `port` was closed.
    pub(crate) fn owner_gone(port: u32) {
        scope::forget(port);
        // One at a time, so that nothing has to be allocated: this cannot fail.
        while let Some(session) = table::with(|sessions| {
            let owned = |session: &&Arc<Self>| session.owner.load(Ordering::Relaxed) == port;
            sessions.iter().find(owned).cloned()
        }) {
            let mut inner = session.inner.lock();
            session.owner.store(0, Ordering::Relaxed);
            let Ok((next, action)) = inner.ask(Event::OwnerGone) else {
                continue;
            };
            let held = inner.members.iter().any(|member| member.is_frozen());
            session.apply(&mut inner, next, action);
            if held && next.state == SessionState::Ended {
                pr_info!("the owner of session {} is gone: undone\n", session.id);
            }
        }
    }
}
