// SPDX-License-Identifier: GPL-2.0

//! Captures seccomp modes and filters.

use crate::freeze::Parks;
use crate::kx::netlink::Failure;
use crate::kx::park::FrozenTask;
use crate::kx::prelude::*;
use crate::kx::seccomp;
use crate::kx::seccomp::Filter;
use crate::kx::seccomp::Mode;
use crate::resources::records::Records;
use kernel::rbtree::RBTree;
use pmig_wire::seccomp::Seccomp;
use pmig_wire::seccomp::SeccompFilter;
use pmig_wire::seccomp::FILTER;
use pmig_wire::seccomp::MAX_FILTERS;
use pmig_wire::seccomp::STRICT;
use zerocopy::little_endian::U32;
use zerocopy::IntoBytes;

/// The IDs of the captured filters, by address.
struct Known {
    ids: RBTree<usize, u32>,
    next: u32,
}

/// Captures the seccomp state of the frozen threads. A shared filter is captured once.
pub(crate) fn capture(records: &mut Records, parks: &Parks) -> Result<(), Failure> {
    let mut known = Known {
        ids: RBTree::new(),
        next: 1,
    };
    for park in parks.iter() {
        let held = park.hold()?;
        let (mode, filter) = match seccomp::mode(held.task()) {
            Mode::Free => continue,
            Mode::Strict => (STRICT, 0),
            Mode::Filter(last) => match path(records, &mut known, &held, last)? {
                0 => continue,
                id => (FILTER, id),
            },
            Mode::Dead => {
                return Err(Failure::new(
                    ESRCH,
                    format_args!("a seccomp filter is about to kill the process"),
                ));
            }
        };
        records.add(&Seccomp {
            tid: U32::new(held.task().own_tid()),
            mode: U32::new(mode),
            filter: U32::new(filter),
            reserved: U32::new(0),
        })?;
    }
    Ok(())
}

/// Captures the filters of a thread that are not known yet, oldest first. Returns the ID of its newest filter, or 0
/// if it has only that of a view.
fn path(
    records: &mut Records,
    known: &mut Known,
    held: &FrozenTask<'_>,
    last: usize,
) -> Result<u32, Failure> {
    if let Some(id) = known.ids.get(&last) {
        return Ok(*id);
    }
    let own = Filter::of(held).ok_or(ESRCH)?;
    let filters = own.path().map_err(|errno| {
        Failure::new(errno, format_args!("a seccomp filter cannot be captured"))
    })?;
    let mut parent = None;
    let mut number = 0;
    for filter in filters.iter().rev() {
        let id = known.ids.get(&filter.key).copied();
        if let Some(id) = id.or(filter.is_of_view().then_some(0)) {
            number = id;
            parent = Some(filter);
            continue;
        }
        if known.next as usize > MAX_FILTERS {
            return Err(Failure::new(
                E2BIG,
                format_args!("the process has too many seccomp filters"),
            ));
        }
        if !filter.is_understood(parent) {
            return Err(Failure::new(
                EOPNOTSUPP,
                format_args!("a seccomp filter's action cache differs from what pmig computes"),
            ));
        }
        let record = SeccompFilter {
            id: U32::new(known.next),
            parent: U32::new(number),
            flags: U32::new(filter.flags),
            reserved: U32::new(0),
        };
        records.add_with_tail(&record, filter.program.as_bytes())?;
        known
            .ids
            .try_create_and_insert(filter.key, known.next, GFP_KERNEL)?;
        number = known.next;
        known.next = known.next.saturating_add(1);
        parent = Some(filter);
    }
    Ok(number)
}
