// SPDX-License-Identifier: GPL-2.0
//! What release 0.3.0 added to 0.2.0.

mod checkpoints;
mod gossip;
pub(crate) mod relay;
pub(crate) mod samples;
pub(crate) mod stored;
pub(crate) mod verbs;

/// Returns the name by which [`crate::golden`] finds a file of this release.
fn file(name: &str) -> String {
    format!("../golden-0.3.0/{name}")
}
