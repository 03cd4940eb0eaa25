// SPDX-License-Identifier: GPL-2.0
//! LXC, and what Incus has from it.
//!
//! The engine starts the container on the destination as usual. [`hooks`] keep it off its bridges, and park its init before
//! the first instruction. Its directory is sent with tar(1) while it runs, and the freeze adds what has changed since
//! ([`baseline`](crate::container::baseline)).
//!
//! A name may be used again, so a container is only deleted while it has a *mark*, which also turns its autostart off: on
//! the destination until the processes run, and on the source from before the freeze.

mod config;
pub(crate) mod directory;
pub(crate) mod engine;
pub mod hooks;
pub(crate) mod monitor;
