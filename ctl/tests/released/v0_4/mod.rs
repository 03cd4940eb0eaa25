// SPDX-License-Identifier: GPL-2.0
//! What release 0.4.0 added to 0.3.0.

mod relay;
mod stored;
mod verbs;

/// Returns the name by which [`crate::golden`] finds a file of this release.
fn file(name: &str) -> String {
    format!("../golden-0.4.0/{name}")
}
