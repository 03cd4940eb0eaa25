// SPDX-License-Identifier: GPL-2.0
//! Private copies of programs, libraries and other package files of which the destination has another version.
//!
//! The source marks the files that qualify. The destination selects those that differ, asks for their digests, and
//! fetches what its cache lacks. That happens before the freeze, and again for files that were opened since.
//!
//! A copy lives in the agent's state directory, so `/usr` may be read-only. It is opened through a detached mount and then
//! unlinked, so that procfs shows `/usr/lib/libc.so.6 (deleted)`, as after an upgrade. Such deleted files move the same way,
//! since a ghost file would be sent during the downtime of each migration.

mod cache;
pub(crate) mod capture;
pub mod checkpoint;
pub(crate) mod resource;
pub mod restore;
pub mod transfer;
