// SPDX-License-Identifier: GPL-2.0
//! Recovery rules of the commit protocol: who owns the process when a migration is interrupted after both hosts have a
//! copy.
//!
//! The source owns the process until it has journaled [`State::Committed`]. From then on the destination does, provided
//! that it reported ready. A side that does not know the outcome keeps its copy frozen and queries the other. This
//! module decides the answer to a query, the action that follows from an answer, and how a restarted agent recovers.
//! `tests/commit_model.rs` explores every interleaving of these with crashes.

use pmig_wire::netlink::Role;

/// The journaled state of a migration. An agent writes it before it acts on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "kebab-case")
)]
pub enum State {
    /// Source: the destination owns the process.
    Committed,
    /// Source: the process stayed. Destination: it never ran here.
    Aborted,
    /// Source: the frozen copy is gone, or a checkpoint with `--stop` has taken its place.
    Done,
    /// Destination: builds the copy, or waits for the decision.
    Ready,
    /// Destination: the process runs here.
    Running,
    /// Destination: the source needs no answer any more.
    Released,
}

/// The answer to a query about the outcome of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Answer {
    /// From the source: the destination owns the process.
    Committed,
    /// From the source: it kept the process.
    Aborted,
    /// From the destination: the process runs, or ran, there.
    Running,
    /// From the destination: it runs there, and post-copy is not complete.
    Supplied,
    /// From the destination: it never ran there, and never will.
    NeverRan,
    /// Not known yet: ask again.
    Undecided,
    /// The queried agent has lost its record of the migration.
    Unknown,
}

/// Returns the source's answer. `is_active` says whether the migration is still in progress there, and must be read
/// before the journal state `noted`.
pub const fn source_answers(noted: Option<State>, is_active: bool) -> Answer {
    match noted {
        Some(State::Committed | State::Done) => Answer::Committed,
        _ if is_active => Answer::Undecided,
        _ => Answer::Aborted,
    }
}

/// The state of the copy on the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Vessel {
    /// The migration is in progress, or the copy is still frozen.
    Waits,
    /// It runs, and post-copy is not complete.
    Supplied,
    /// It runs, or is gone.
    Settled,
}

/// Returns the destination's answer. `vessel` must be read before the journal state `noted`.
pub const fn destination_answers(noted: Option<State>, vessel: Vessel) -> Answer {
    match (vessel, noted) {
        (Vessel::Supplied, _) => Answer::Supplied,
        // The journaled step is still to be done and may fail, so the source must keep its copy.
        (Vessel::Waits, _) | (_, Some(State::Ready)) => Answer::Undecided,
        (_, Some(State::Running | State::Released)) => Answer::Running,
        _ => Answer::NeverRan,
    }
}

/// The recovery action for a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Deed {
    /// Source: the process runs on the destination; kill this copy.
    LetGo,
    /// Source: the process never ran on the destination; thaw this copy.
    TakeBack,
    /// Source: the process runs on the destination; serve post-copy pages from this copy.
    Supply,
    /// Destination: thaw this copy.
    Run,
    /// Destination: the source kept the process; kill this copy.
    GiveUp,
    /// Either side: keep the copy frozen and query the peer.
    Ask,
}

/// Returns the action that follows from the peer's answer.
pub const fn hears(role: Role, answer: Answer) -> Deed {
    match (role, answer) {
        (Role::Source, Answer::Running) => Deed::LetGo,
        (Role::Source, Answer::NeverRan) => Deed::TakeBack,
        (Role::Source, Answer::Supplied) => Deed::Supply,
        (Role::Destination, Answer::Committed) => Deed::Run,
        (Role::Destination, Answer::Aborted) => Deed::GiveUp,
        _ => Deed::Ask,
    }
}

/// Returns a restarted agent's action for a frozen copy in a committed module session.
pub const fn recovers(role: Role, noted: Option<State>) -> Deed {
    match (role, noted) {
        (Role::Source, Some(State::Committed)) | (Role::Destination, Some(State::Ready)) => {
            Deed::Ask
        }
        // A published checkpoint has the process.
        (Role::Source, Some(State::Done)) => Deed::LetGo,
        // The previous agent died before it decided.
        (Role::Source, _) => Deed::TakeBack,
        // It died between the journal write and the thaw.
        (Role::Destination, Some(State::Running)) => Deed::Run,
        // The source was never told that it is ready.
        (Role::Destination, _) => Deed::GiveUp,
    }
}

/// Returns the side that may start a service or container again, by the journal of a host without a frozen copy. With `None` it is
/// in doubt, and stays fenced.
pub const fn owner(noted: Option<State>) -> Option<Role> {
    match noted {
        Some(State::Committed) => None,
        Some(State::Done | State::Running | State::Released) => Some(Role::Destination),
        Some(State::Ready | State::Aborted) | None => Some(Role::Source),
    }
}

/// Returns the action for a journal entry without a frozen copy; `None` if nothing is left to do.
pub const fn recovers_note(noted: State) -> Option<Deed> {
    match noted {
        // The destination may or may not have received the commit.
        State::Committed => Some(Deed::Ask),
        // It never ran here.
        State::Ready => Some(Deed::GiveUp),
        State::Running | State::Aborted | State::Done | State::Released => None,
    }
}
