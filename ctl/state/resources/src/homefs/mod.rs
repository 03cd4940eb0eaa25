// SPDX-License-Identifier: GPL-2.0
//! The files of the home node, which a visitor sees through FUSE. `pmig-homefs` serves them.
//!
//! The survey decides whether the processes visit ([`select`]), and the source starts their server ([`export`]). The
//! destination starts a client, and makes it the root of their mount namespace ([`restore`]). So files are opened by path
//! like any other. At a further migration the client tells what it serves, and which locks are held ([`capture`]).
//!
//! Processes that have another home node, and no view of it, are served single directories (`directories`).

pub mod capture;
mod deleted;
mod directories;
mod expected;
pub mod export;
mod grants;
pub(crate) mod intercept;
pub mod locks;
pub(crate) mod resource;
pub mod restore;
pub mod select;
mod stand_ins;
