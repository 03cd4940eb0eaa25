// SPDX-License-Identifier: GPL-2.0

//! The sessions of this host: opening and finding them, which socket owns each, and which processes each has claimed.

use super::Inner;
use super::Session;
use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Relaxed;
use crate::kx::module::ModuleRef;
use crate::kx::netlink::Failure;
use crate::kx::netlink::SocketId;
use crate::kx::prelude::*;
use crate::kx::table;
use crate::kx::task::PidNamespace;
use crate::kx::task::Task;
use crate::scope;
use kernel::new_mutex;
use kernel::sync::Arc;
use pmig_core::session as core_session;
use pmig_core::session::Event;
use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;

/// Maximum number of concurrent sessions.
const MAX_SESSIONS: usize = 1024;

static NEXT_ID: Atomic<u32> = Atomic::new(1);

impl Session {
    /// Opens a session for the socket `owner`.
    pub(crate) fn open(owner: SocketId, role: Role, migration: [u8; 16]) -> Result<u32, Failure> {
        let id = NEXT_ID.fetch_add(1, Relaxed).max(1);
        let core = core_session::Session::new(role);
        let (module, namespace) = (ModuleRef::new()?, PidNamespace::current()?);
        let session = Arc::pin_init(
            pin_init!(Self {
                id,
                migration,
                role,
                owner: Atomic::new(owner.0),
                namespace,
                received: Atomic::new(0),
                inner <- new_mutex!(Inner {
                    core,
                    members: KVec::new(),
                    moving: KVVec::new(),
                    staying: KVVec::new(),
                    holds: KVec::new(),
                    kept: KVVec::new(),
                    homecoming: None,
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

    /// Returns the session with this ID in the caller's PID namespace.
    pub(crate) fn find(id: u32) -> Result<Arc<Self>, Failure> {
        let namespace = PidNamespace::current()?;
        let is_wanted = |session: &&Arc<Self>| session.id == id && session.namespace == namespace;
        table::with(|sessions| sessions.iter().find(is_wanted).cloned())
            .ok_or_else(|| Failure::new(ENOENT, format_args!("there is no session {id}")))
    }

    /// Fails unless `socket` owns it.
    pub(crate) fn require_owner(&self, socket: SocketId) -> Result<(), Failure> {
        match self.owner() {
            owner if owner == socket => Ok(()),
            SocketId::NONE => Err(Failure::new(
                EPERM,
                format_args!("nobody owns the session: it has to be adopted first"),
            )),
            _ => Err(Failure::new(
                EPERM,
                format_args!("another socket owns the session"),
            )),
        }
    }

    /// Returns the sessions of the caller's PID namespace. An agent would take those of another for leftovers of its own.
    pub(crate) fn all() -> Result<KVVec<Arc<Self>>> {
        let namespace = PidNamespace::current()?;
        table::with(|sessions| {
            let mut all = KVVec::with_capacity(sessions.len(), GFP_KERNEL)?;
            for session in sessions.iter().filter(|own| own.namespace == namespace) {
                all.push(session.clone(), GFP_KERNEL)?;
            }
            Ok(all)
        })
    }

    /// Removes the session from the table.
    pub(super) fn forget(&self) {
        // Dropped after the table is unlocked: the last reference may sleep.
        let _removed = table::with(|sessions| {
            let index = sessions.iter().position(|session| session.id == self.id)?;
            sessions.remove(index).ok()
        });
    }

    /// Claims processes for this session. Fails if another session has any of them: a process in a job-control stop
    /// would count as frozen for both, and be duplicated.
    pub(super) fn claim(&self, leaders: &[Task]) -> Result<(), Failure> {
        table::with(|sessions| {
            for other in sessions.iter().filter(|other| other.id != self.id) {
                let claims = other.claims.lock();
                let is_claimed = |leader: &&Task| claims.contains(&leader.key());
                if let Some(leader) = leaders.iter().find(is_claimed) {
                    return Err(Failure::new(
                        EBUSY,
                        format_args!("another session holds process {}", leader.host_tgid()),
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

    /// Drops the claims to processes that are not members.
    pub(super) fn keep_claims(&self, inner: &Inner) {
        let mut claims = self.claims.lock();
        claims.clear();
        for member in inner.members.iter() {
            // The capacity suffices: each member was claimed.
            let _ = claims.push_within_capacity(member.leader.key());
        }
    }

    /// Makes `socket` the owner of a committed session that has none.
    pub(crate) fn adopt(&self, socket: SocketId) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let (next, action) = inner.ask(Event::Adopt)?;
        self.owner.store(socket.0, Relaxed);
        self.apply(&mut inner, next, action);
        Ok(())
    }

    /// Handles the release of `socket`.
    pub(crate) fn owner_gone(socket: SocketId) {
        scope::forget(socket);
        // One at a time, so that nothing has to be allocated: this cannot fail.
        while let Some(session) = table::with(|sessions| {
            let owned = |session: &&Arc<Self>| session.owner() == socket;
            sessions.iter().find(owned).cloned()
        }) {
            let mut inner = session.inner.lock();
            session.owner.store(SocketId::NONE.0, Relaxed);
            let Ok((next, action)) = inner.ask(Event::OwnerGone) else {
                continue;
            };
            let held = inner.members.iter().any(|member| member.is_frozen());
            session.apply(&mut inner, next, action);
            if held && next.state == SessionState::Ended {
                pr_info!("the owner of session {} is gone: undone\n", session.id);
            }
        }
        Self::end_unreachable();
    }

    /// Ends the committed sessions of containers that have stopped. Their tasks are dead, and no agent could adopt them.
    fn end_unreachable() {
        let is_unreachable =
            |own: &&Arc<Self>| own.owner() == SocketId::NONE && own.namespace.has_ended();
        while let Some(session) = table::with(|all| all.iter().find(is_unreachable).cloned()) {
            // It fails only if another caller is ending the session.
            if session.kill().is_err() {
                break;
            }
        }
    }
}
