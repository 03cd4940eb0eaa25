// SPDX-License-Identifier: GPL-2.0
//! The state machine of a session in the module.
//!
//! Before the commit point a session that loses its owner keeps the process on the source: a source thaws,
//! a destination kills its vessels. After it, nothing happens without a request from an owner, so that two copies never
//! run.
//!
//! | | freeze | thaw | supply | commit | owner gone | kill | adopt | end |
//! |---|---|---|---|---|---|---|---|---|
//! | open | frozen | | | | ended | ended (destination) | | ended |
//! | frozen | frozen | ended (source) | | committed | ended | ended (destination) | | ended |
//! | committed | | ended | supplied (destination) | | committed, no owner | ended | committed, owned | |
//! | supplied | | | | | supplied, no owner | ended | supplied, owned | ended |

use pmig_wire::netlink::Role;
use pmig_wire::netlink::SessionState;

/// A request to a session, or the loss of its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Freeze a process into the session.
    Freeze,
    /// Resume the tasks.
    Thaw,
    /// Resume the tasks for post-copy, keeping the files through which their pages arrive.
    Supply,
    /// Pass the point of no return.
    Commit,
    /// The owner's socket was closed.
    OwnerGone,
    /// Kill the tasks.
    Kill,
    /// Another socket wants to own the session.
    Adopt,
    /// The owner ends the session.
    End,
}

impl Event {
    /// Every event.
    pub const ALL: [Event; 8] = [
        Event::Freeze,
        Event::Thaw,
        Event::Supply,
        Event::Commit,
        Event::OwnerGone,
        Event::Kill,
        Event::Adopt,
        Event::End,
    ];
}

/// What the module has to do for a transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Nothing.
    Nothing,
    /// Park the threads of the process.
    Park,
    /// Resume all tasks.
    Release,
    /// Kill all tasks.
    Kill,
    /// Forget the owner, and keep the tasks parked.
    Disown,
    /// Make the requesting socket the owner.
    Own,
}

/// Why a session refuses an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refused {
    /// Nothing is frozen.
    NotFrozen,
    /// The event needs a committed session.
    NotCommitted,
    /// The event is not allowed after the commit.
    Committed,
    /// The session has an owner.
    Owned,
    /// The session has ended.
    Ended,
    /// The session is in post-copy, and its processes are running.
    Supplied,
}

impl Refused {
    /// A line for the extack.
    pub const fn message(self) -> &'static str {
        match self {
            Refused::NotFrozen => "nothing is frozen in this session",
            Refused::NotCommitted => "the session is not committed",
            Refused::Committed => "the session is committed",
            Refused::Owned => "the session has an owner",
            Refused::Ended => "the session has ended",
            Refused::Supplied => "the processes of the session are already running",
        }
    }
}

/// The part of a session that decides what it may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Session {
    /// Which side of the migration it is. Never changes.
    pub role: Role,
    /// Its state.
    pub state: SessionState,
    /// Whether a socket owns it.
    pub owned: bool,
}

impl Session {
    /// Returns a new, owned session.
    pub const fn new(role: Role) -> Self {
        Self {
            role,
            state: SessionState::Open,
            owned: true,
        }
    }

    const fn with(self, state: SessionState) -> Self {
        Self { state, ..self }
    }

    /// Returns the session after `event`, and the action that the transition needs.
    ///
    /// The caller performs the action first, and keeps the old session if that fails.
    pub const fn on(self, event: Event) -> Result<(Session, Action), Refused> {
        match self.state {
            SessionState::Open => self.open(event),
            SessionState::Frozen => self.frozen(event),
            SessionState::Committed => self.committed(event),
            SessionState::Supplied => self.supplied(event),
            SessionState::Ended => match event {
                Event::OwnerGone => Ok((self.disowned(event), Action::Nothing)),
                _ => Err(Refused::Ended),
            },
        }
    }

    const fn disowned(self, event: Event) -> Self {
        match event {
            Event::OwnerGone => Self {
                owned: false,
                ..self
            },
            _ => self,
        }
    }

    /// Ends an uncommitted session, so that only the source's copy remains.
    const fn abort(self, event: Event) -> (Session, Action) {
        let action = match (self.role, self.state) {
            (Role::Destination, _) => Action::Kill,
            (Role::Source, SessionState::Frozen) => Action::Release,
            (Role::Source, _) => Action::Nothing,
        };
        (self.disowned(event).with(SessionState::Ended), action)
    }

    const fn open(self, event: Event) -> Result<(Session, Action), Refused> {
        match event {
            Event::Freeze => Ok((self.with(SessionState::Frozen), Action::Park)),
            Event::Thaw | Event::Supply | Event::Commit => Err(Refused::NotFrozen),
            Event::Adopt => Err(Refused::NotCommitted),
            Event::OwnerGone | Event::End => Ok(self.abort(event)),
            Event::Kill => match self.role {
                Role::Source => Err(Refused::NotFrozen),
                Role::Destination => Ok(self.abort(event)),
            },
        }
    }

    const fn frozen(self, event: Event) -> Result<(Session, Action), Refused> {
        match event {
            Event::Freeze => Ok((self, Action::Park)),
            Event::Thaw => match self.role {
                Role::Source => Ok((self.with(SessionState::Ended), Action::Release)),
                // The source may still thaw its copy.
                Role::Destination => Err(Refused::NotCommitted),
            },
            Event::Commit => Ok((self.with(SessionState::Committed), Action::Nothing)),
            Event::Adopt | Event::Supply => Err(Refused::NotCommitted),
            Event::OwnerGone | Event::End => Ok(self.abort(event)),
            Event::Kill => match self.role {
                // The only copy.
                Role::Source => Err(Refused::NotCommitted),
                Role::Destination => Ok(self.abort(event)),
            },
        }
    }

    const fn committed(self, event: Event) -> Result<(Session, Action), Refused> {
        match event {
            Event::Freeze | Event::Commit | Event::End => Err(Refused::Committed),
            Event::Thaw => Ok((self.with(SessionState::Ended), Action::Release)),
            Event::Supply => match self.role {
                // The source has all the memory.
                Role::Source => Err(Refused::Committed),
                Role::Destination => Ok((self.with(SessionState::Supplied), Action::Release)),
            },
            Event::Kill => Ok((self.with(SessionState::Ended), Action::Kill)),
            Event::OwnerGone => Ok((self.disowned(event), Action::Disown)),
            Event::Adopt => self.adopted(),
        }
    }

    const fn adopted(self) -> Result<(Session, Action), Refused> {
        match self.owned {
            true => Err(Refused::Owned),
            false => {
                let owned = true;
                Ok((Self { owned, ..self }, Action::Own))
            }
        }
    }

    const fn supplied(self, event: Event) -> Result<(Session, Action), Refused> {
        match event {
            Event::Freeze | Event::Thaw | Event::Supply | Event::Commit => Err(Refused::Supplied),
            Event::End => Ok((self.with(SessionState::Ended), Action::Nothing)),
            Event::Kill => Ok((self.with(SessionState::Ended), Action::Kill)),
            Event::OwnerGone => Ok((self.disowned(event), Action::Disown)),
            Event::Adopt => self.adopted(),
        }
    }
}
