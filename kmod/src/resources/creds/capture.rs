// SPDX-License-Identifier: GPL-2.0

//! Captures the credentials of the leader, and of threads whose credentials differ.

use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::resources::records::Records;
use zerocopy::IntoBytes;

/// Captures the credentials of all threads.
///
/// Threads share one `struct cred` until one of them changes its own, which may then still have equal contents.
pub(crate) fn capture(records: &mut Records, leader: &Task) -> Result {
    let (first, groups) = leader.credentials()?;
    records.add_with_tail(&first, groups.as_slice().as_bytes())?;
    for thread in leader.threads()? {
        if thread.cred_key() == leader.cred_key() {
            continue;
        }
        let (own, own_groups) = thread.credentials()?;
        records.add_with_tail(&own, own_groups.as_slice().as_bytes())?;
    }
    Ok(())
}
