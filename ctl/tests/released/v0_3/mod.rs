// SPDX-License-Identifier: GPL-2.0
//! What release 0.3.0 added to 0.2.0.

mod checkpoints;
mod gossip;
mod messages;
mod names;
mod paths;
mod relay;
mod samples;
mod stored;
mod verbs;

/// Returns the name by which [`crate::golden`] finds a file of this release.
fn file(name: &str) -> String {
    format!("../golden-0.3.0/{name}")
}
