// SPDX-License-Identifier: GPL-2.0
//! Puts a workload's data in place, and records which host owns it.
//!
//! Each side of a migration writes a *switchover* record before it changes anything. [`Workloads::decide`] adds the
//! outcome, which must happen before the agent's journal forgets it. [`Workloads::finish`] then moves the data, and
//! deletes the record. Every step tells from the disk whether it is still to do, so it can be repeated after a crash.
//!
//! | side | before the outcome | committed | aborted |
//! |---|---|---|---|
//! | source | data in place; fenced from just before the commit | data set aside; fenced | unfenced |
//! | destination | fenced; own data displaced by the replica | unfenced | replica set aside; own data and fence as before |
//!
//! After a reboot, the side that turns out to own the workload starts it.
//!
//! Whatever is not in place, be it staged, displaced or left behind, is an entry of the set-aside store.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
mod disk;
mod journal;

mod mount_point;

mod placement;

mod records;

mod maildrops;
mod retention;
mod service_addresses;
mod units;
mod usage;
mod visit;

mod admission;
mod baseline;
mod conflict;
mod logs;
mod reclaim;

mod settle;

mod arrival;
mod departure;

mod suspension;

#[cfg(test)]
mod tests;

pub use arrival::ArrivalGuard;
pub use arrival::Replicas;
pub use baseline::conflicts;
pub use conflict::Conflict;
pub use conflict::Standing;
pub use departure::DepartureGuard;
pub use logs::LogChunk;
pub use placement::Change;
pub use records::Absence;
pub use records::Handover;
pub use records::Outcome;
pub use records::Rival;
pub use records::Workloads;
pub use retention::Ages;
pub use retention::Custody;

#[cfg(test)]
#[path = "../../tests/released/covers.rs"]
mod covers;
#[cfg(test)]
#[path = "../../tests/released/records.rs"]
mod released_records;
