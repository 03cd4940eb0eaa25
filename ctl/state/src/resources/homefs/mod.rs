// SPDX-License-Identifier: GPL-2.0
//! Directories that stay on the home node, and that the processes see through FUSE. `pmig-homefs` serves them.
//!
//! The survey selects them ([`select`]), and the source starts their server ([`export`]). The destination starts a client,
//! and mounts them in a mount namespace of the processes ([`restore`]). So the files below them are opened by path like
//! any other. At a further migration the client tells what it serves, and which locks are held ([`capture`]).
//!
//! No deputy is needed: the processes' PIDs play no part.

pub mod capture;
mod expected;
pub mod export;
pub mod image;
pub mod resource;
pub mod restore;
pub mod select;
