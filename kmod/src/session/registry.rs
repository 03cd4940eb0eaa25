// SPDX-License-Identifier: GPL-2.0

//! The sessions of this host: opening and finding them, which socket owns each, and which processes each has claimed.

use super::Inner;
use super::Session;
use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Relaxed;
use crate::kx::module::ModuleRef;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::table;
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
    pub(crate) fn open(owner: u32, role: Role, migration: [u8; 16]) -> Result<u32, Failure> {
        let id = NEXT_ID.fetch_add(1, Relaxed).max(1);
        let core = core_session::Session::new(role);
        let module = ModuleRef::new()?;
        let session = Arc::pin_init(
            pin_init!(Self {
                id,
                migration,
                role,
                owner: Atomic::new(owner),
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

    /// The session with this ID.
    pub(crate) fn find(id: u32) -> Result<Arc<Self>, Failure> {
        table::with(|sessions| sessions.iter().find(|session| session.id == id).cloned())
            .ok_or_else(|| Failure::new(ENOENT, format_args!("there is no session {id}")))
    }

    /// Fails unless the socket `port` owns it.
    pub(crate) fn require_owner(&self, port: u32) -> Result<(), Failure> {
        match self.owner.load(Relaxed) {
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

    /// Drops the claims to processes that are not members.
    pub(super) fn keep_claims(&self, inner: &Inner) {
        let mut claims = self.claims.lock();
        claims.clear();
        for member in inner.members.iter() {
            // The capacity suffices: each member was claimed.
            let _ = claims.push_within_capacity(member.leader.key());
        }
    }

    /// Makes `port` the owner of a committed session that has none.
    pub(crate) fn adopt(&self, port: u32) -> Result<(), Failure> {
        let mut inner = self.inner.lock();
        let (next, action) = inner.ask(Event::Adopt)?;
        self.owner.store(port, Relaxed);
        self.apply(&mut inner, next, action);
        Ok(())
    }

    /// Handles the release of the socket `port`.
    pub(crate) fn owner_gone(port: u32) {
        scope::forget(port);
        // One at a time, so that nothing has to be allocated: this cannot fail.
        while let Some(session) = table::with(|sessions| {
            let owned = |session: &&Arc<Self>| session.owner.load(Relaxed) == port;
            sessions.iter().find(owned).cloned()
        }) {
            let mut inner = session.inner.lock();
            session.owner.store(0, Relaxed);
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
