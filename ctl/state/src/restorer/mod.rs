// SPDX-License-Identifier: GPL-2.0
//! Restores processes on the destination.
//!
//! A vessel is a new process with the PID and TIDs of a migrated one. It only executes lists of system calls, which the
//! agent writes into memory that all vessels share. The first vessel is the restore helper: it opens all files, and the
//! others descend from it. The stub is the vessel's own code and data, in a range that the migrated program does not
//! use. In the order of a migration, with the methods of [`TreeRestorer`](tree_restorer::TreeRestorer):
//!
//! 1. [`check`](pmig_resources::host_check::check) lists the obstacles on this host, before anything is created.
//! 2. `spawn` creates the restore helper and its namespaces. After a pre-copy, `prebuild` does part of the next two steps.
//! 3. `build` takes the images of the frozen processes, opens the files and creates processes in their sessions.
//!    Whenever `take_unlisted` returns new vessels, the agent registers them with the module (`Command::Vessel`, with
//!    the range from `stub`).
//! 4. `fill` and `filled` create the mappings of a process. The module receives its pages in between.
//! 5. `shares` tells the module which threads share structures with tasks other than their creators. `settle` installs
//!    the file descriptors, and `finish` restores the remaining state once the pages have arrived.
//! 6. `restore_records` returns the state that the module restores in the frozen vessels. Vessels of stopped processes
//!    stop at the thaw.
//! 7. `release` leaves the vessels to the module. Dropping the tree restorer before that kills them.
//!
//! # Vessels
//!
//! A vessel is created by `clone3(set_tid)`. It maps memory, installs files, starts threads and takes on credentials
//! and limits with its own system calls, so the kernel makes every check that it would make for the program. Where a
//! PID is taken, the tree gets a new PID namespace. A time namespace keeps `CLOCK_MONOTONIC` and `CLOCK_BOOTTIME`
//! continuous.
//!
//! Some vessels are still root when others already belong to a user, and all share the memory of their syscall lists.
//! So the module makes them dumpable only when all are frozen. The restore helper and all temporary helpers exit before
//! the thaw.

pub(crate) mod open_files;
mod prebuild;
pub(crate) mod process;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub mod tree_restorer;
