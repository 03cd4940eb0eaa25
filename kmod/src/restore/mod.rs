// SPDX-License-Identifier: GPL-2.0

//! Restores what a frozen vessel cannot set for itself, such as registers, signal masks, interrupted system calls,
//! pending signals and usage counters. Dispatches each record to one of the [`resources`](crate::resources).
//!
//! The records come from a peer. Each is validated before it is used, and the kernel's own functions check again.

mod aio;
mod inet;
mod kernel_files;
mod labels;
mod memory;
mod pidfds;
mod process;
mod rings;
mod seccomp;
mod share;
mod signals;
mod subject;
mod sysv;
mod threads;
mod trace;
mod unix;
mod usage;
mod user;

use crate::freeze::Parks;
use crate::kx::fault;
use crate::kx::netlink::Failure;
use crate::kx::park::Park;
use crate::kx::task::Task;
use kernel::prelude::*;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;
use pmig_core::validate::Reason;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;

pub(crate) use inet::socket;
pub(crate) use labels::Labels;
pub(crate) use seccomp::Filters;
pub(crate) use share::share;

/// What is remembered about the threads of a frozen vessel between record streams.
pub(crate) struct Index {
    /// The index of each TID's park; empty until first used.
    places: RBTree<u32, usize>,
    /// The process's tick-based CPU time so far, in nanoseconds, once it has been read.
    ticks: Option<u64>,
}

impl Index {
    /// Creates an empty index.
    pub(crate) fn new() -> Self {
        Self {
            places: RBTree::new(),
            ticks: None,
        }
    }
}

/// Finds parks by TID.
struct Finder<'a> {
    parks: &'a Parks,
    index: &'a mut Index,
}

impl<'a> Finder<'a> {
    fn new(parks: &'a Parks, index: &'a mut Index) -> Result<Self> {
        if index.places.is_empty() {
            let mut places = RBTree::new();
            for (place, park) in parks.iter().enumerate() {
                places.try_create_and_insert(park.task().own_tid(), place, GFP_KERNEL)?;
            }
            index.places = places;
        }
        Ok(Self { parks, index })
    }

    fn has(&self, tid: u32) -> bool {
        self.index.places.get(&tid).is_some()
    }

    /// Returns the thread group leader, if it has exited and has this TID.
    fn ended(&self, tid: u32) -> Option<Task> {
        let leader = self.parks.first()?.task().ended_leader()?;
        (leader.own_tid() == tid).then_some(leader)
    }

    /// Returns the thread that has a file descriptor in an unshared table; for 0 the first thread, which has the
    /// process's table.
    fn holder(&self, tid: u32) -> Result<&'a Arc<Park>, Failure> {
        match tid {
            0 => Ok(self.parks.first().ok_or(ESRCH)?),
            tid => self.find(tid),
        }
    }

    fn find(&self, tid: u32) -> Result<&'a Arc<Park>, Failure> {
        let place = self.index.places.get(&tid);
        place
            .and_then(|place| self.parks.get(*place))
            .ok_or_else(|| Failure::new(ESRCH, format_args!("the vessel has no thread {tid}")))
    }
}

fn malformed(kind: Kind) -> Failure {
    Failure::new(EBADMSG, format_args!("malformed {kind:?} record"))
}

fn bad(reason: Reason) -> Failure {
    Failure::new(EBADMSG, format_args!("{}", reason.message()))
}

/// Restores the record stream `bytes` into the threads of a frozen vessel. `index`, `filters` and `labels` carry state
/// from earlier streams.
pub(crate) fn restore(
    parks: &Parks,
    index: &mut Index,
    filters: &mut Filters,
    labels: &mut Labels,
    bytes: &[u8],
) -> Result<(), Failure> {
    let mut finder = Finder::new(parks, index)?;
    for record in Reader::new(bytes) {
        let record = record
            .map_err(|error| Failure::new(EBADMSG, format_args!("malformed records: {error:?}")))?;
        fault::point(format_args!("restoring {:?}", record.kind))?;
        // None of these is inlined: with KASAN they would not share stack slots, and need 24 KiB of stack together.
        let result = match record.kind {
            Kind::Memory => memory::restore_memory(&mut finder, &record),
            Kind::Process => process::restore_process(&mut finder, &record),
            Kind::UserNamespace => user::restore_namespace(&mut finder, &record),
            Kind::Zombie => process::restore_zombie(&mut finder, &record),
            Kind::Thread => threads::restore_thread(&mut finder, &record),
            Kind::Ended => threads::restore_ended(&mut finder, &record),
            Kind::SyscallDispatch => threads::restore_dispatch(&mut finder, &record),
            Kind::Segment => threads::restore_segment(&mut finder, &record),
            Kind::Registers => threads::restore_registers(&mut finder, &record),
            Kind::IoContext => threads::restore_io_context(&mut finder, &record),
            Kind::Trace => trace::restore_trace(&mut finder, &record),
            Kind::Restart => threads::restore_restart(&mut finder, &record),
            Kind::SeccompFilter => seccomp::restore_filter(filters, &record),
            Kind::Seccomp => seccomp::restore_thread(&mut finder, filters, &record),
            Kind::Label => labels::restore_label(labels, &record),
            Kind::ThreadLabel => labels::restore_thread(&mut finder, labels, &record),
            Kind::FileLabel => labels::restore_file(labels, &record),
            Kind::LandlockThread => subject::restore_domain(&mut finder, &record),
            Kind::LandlockFile => subject::restore_file(&record),
            Kind::Login => subject::restore_login(&mut finder, &record),
            Kind::PendingSignal => signals::restore_pending(&mut finder, &record),
            Kind::IntervalTimer => signals::restore_interval_timer(&mut finder, &record),
            Kind::PosixTimer => signals::restore_timer(&mut finder, &record),
            Kind::ThreadUsage => usage::restore_thread(&mut finder, &record),
            Kind::ProcessUsage => usage::restore_process(&mut finder, &record),
            Kind::UnixPeer => unix::restore_peer(&mut finder, &record),
            Kind::KernelFile => kernel_files::restore_opener(&mut finder, &record),
            Kind::KernelText => kernel_files::restore_text(&mut finder, &record),
            Kind::PidfdInode => pidfds::restore_inode(&mut finder, &record),
            Kind::Ring => rings::restore_ring(&mut finder, &record),
            Kind::RingData => rings::restore_data(&mut finder, &record),
            Kind::RingGroup => rings::restore_group(&mut finder, &record),
            Kind::RingCredentials => rings::restore_credentials(&mut finder, &record),
            Kind::AioContext => aio::restore_context(&mut finder, &record),
            Kind::AioEvents => aio::restore_events(&mut finder, &record),
            Kind::SharedMemory => sysv::restore_segment(&mut finder, &record),
            Kind::SemaphoreSet => sysv::restore_set(&mut finder, &record),
            Kind::MessageQueue => sysv::restore_queue(&mut finder, &record),
            kind => Err(Failure::new(
                EBADMSG,
                format_args!("unexpected {kind:?} record"),
            )),
        };
        result?;
    }
    Ok(())
}
