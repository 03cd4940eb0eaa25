// SPDX-License-Identifier: GPL-2.0

//! Captures login UIDs and audit session IDs.

use crate::kx::audit;
use crate::kx::prelude::*;
use crate::kx::relations::Relations;
use crate::kx::task::Task;
use crate::resources::records::Records;
use pmig_wire::membership::Login;
use zerocopy::FromZeros;

/// Captures them for all threads and zombies.
pub(crate) fn capture(
    records: &mut Records,
    leaders: &[&Task],
    relations: &Relations<'_>,
) -> Result {
    for leader in leaders {
        describe(records, &leader.threads()?)?;
    }
    describe(records, relations.ended())
}

fn describe(records: &mut Records, tasks: &[Task]) -> Result {
    for task in tasks.iter().filter(|task| !task.is_kernel_thread()) {
        if let Some((uid, session)) = audit::login(task) {
            records.add(&Login {
                tid: task.own_tid().into(),
                uid: uid.into(),
                session: session.into(),
                ..Login::new_zeroed()
            })?;
        }
    }
    Ok(())
}
