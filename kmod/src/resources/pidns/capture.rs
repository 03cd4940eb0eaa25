// SPDX-License-Identifier: GPL-2.0

//! Captures the PIDs that processes have in PID namespaces nested below that of the first process.

use crate::kx::prelude::*;
use crate::kx::relations::Relations;
use crate::kx::task::PidType;
use crate::kx::task::Task;
use crate::resources::records::Records;
use kernel::rbtree::RBTree;
use pmig_wire::process::InnerNumbers;
use zerocopy::little_endian::U32;
use zerocopy::IntoBytes;

/// Captures the nested PIDs of all threads, process groups and sessions, each once.
pub(crate) fn capture(
    records: &mut Records,
    leaders: &[&Task],
    relations: &Relations<'_>,
) -> Result {
    let mut seen = RBTree::new();
    let all = Iterator::chain(leaders.iter().copied(), relations.ended());
    for leader in all.filter(|leader| leader.has_inner_numbers()) {
        for of in [PidType::Group, PidType::Session] {
            one(records, &mut seen, leader, of)?;
        }
        for thread in leader.threads()? {
            one(records, &mut seen, &thread, PidType::Thread)?;
        }
    }
    Ok(())
}

fn one(records: &mut Records, seen: &mut RBTree<u32, ()>, task: &Task, of: PidType) -> Result {
    let number = task.number(of);
    let inner = task.inner_numbers(of)?;
    if number == 0 || inner.is_empty() || seen.get(&number).is_some() {
        return Ok(());
    }
    seen.try_create_and_insert(number, (), GFP_KERNEL)?;
    let number = U32::new(number);
    records.add_with_tail(&InnerNumbers { number }, inner.as_bytes())
}
