// SPDX-License-Identifier: GPL-2.0
//! Processes, and their parents, process groups and sessions.
//!
//! A process always migrates with all its descendants. The agent freezes what it finds and scans again, until a scan
//! finds no new process and no exiting one, which could still hold a shared file. The module captures all of them in
//! one stream. A shared structure is described once, by its first user, and outside holders of a file are found by
//! counting references over the whole set.
//!
//! Zombie children are forked and exit again with the same status. A process that adopted orphans from a session and
//! then left it repeats both steps in the fork plan ([`pmig_vessels::plan`]).

pub mod proc_settings;
pub(crate) mod resource;
pub(crate) mod validate;
