// SPDX-License-Identifier: GPL-2.0

//! Restores what a frozen vessel cannot set for itself, such as registers, signal masks, interrupted system calls,
//! pending signals and usage counters. Dispatches each record to one of the [`resources`](crate::resources).
//!
//! The records come from a peer. Each is validated before it is used, and the kernel's own functions check again.

use crate::freeze::Parks;
use crate::kx::fault;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::time;
#[cfg(CONFIG_AIO)]
use crate::resources::aio;
#[cfg(CONFIG_SECURITY_APPARMOR)]
use crate::resources::apparmor;
use crate::resources::apparmor::Labels;
use crate::resources::audit;
#[cfg(CONFIG_IO_URING)]
use crate::resources::io_uring;
use crate::resources::kernel_files;
#[cfg(CONFIG_SECURITY_LANDLOCK)]
use crate::resources::landlock;
use crate::resources::mm;
use crate::resources::pidfd;
use crate::resources::process;
use crate::resources::ptrace;
use crate::resources::seccomp;
use crate::resources::seccomp::Filters;
#[cfg(CONFIG_SECURITY_SELINUX)]
use crate::resources::selinux;
use crate::resources::signals;
use crate::resources::sysv;
use crate::resources::threads;
use crate::resources::timers;
use crate::resources::unix;
use crate::resources::usage;
use crate::resources::user_namespace;
use crate::resources::vessel::Finder;
use crate::resources::vessel::Index;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;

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
    let mut registers = KVVec::new();
    for record in Reader::new(bytes) {
        let record = record
            .map_err(|error| Failure::new(EBADMSG, format_args!("malformed records: {error:?}")))?;
        fault::point(format_args!("restoring {:?}", record.kind))?;
        // None of these is inlined: with KASAN they would not share stack slots, and need 24 KiB of stack together.
        let result = match record.kind {
            Kind::Memory => mm::restore_memory(&mut finder, &record),
            Kind::Process => process::restore_process(&mut finder, &record),
            Kind::UserNamespace => user_namespace::restore_namespace(&mut finder, &record),
            Kind::Zombie => process::restore_zombie(&mut finder, &record),
            Kind::Thread => threads::restore_thread(&mut finder, &record),
            Kind::Ended => threads::restore_ended(&mut finder, &record),
            Kind::SyscallDispatch => threads::restore_dispatch(&mut finder, &record),
            Kind::Segment => threads::restore_segment(&mut finder, &record),
            Kind::Registers => threads::restore_registers(&mut finder, &mut registers, &record),
            Kind::IoContext => threads::restore_io_context(&mut finder, &record),
            Kind::Trace => ptrace::restore_trace(&mut finder, &record),
            Kind::Restart => threads::restore_restart(&mut finder, &record),
            Kind::SeccompFilter => seccomp::restore_filter(&finder, filters, &record),
            Kind::Seccomp => seccomp::restore_thread(&mut finder, filters, &record),
            #[cfg(CONFIG_SECURITY_APPARMOR)]
            Kind::Label => apparmor::restore_label(labels, &record),
            #[cfg(CONFIG_SECURITY_APPARMOR)]
            Kind::ThreadLabel => apparmor::restore_thread(&mut finder, labels, &record),
            #[cfg(CONFIG_SECURITY_APPARMOR)]
            Kind::FileLabel => apparmor::restore_file(labels, &record),
            #[cfg(CONFIG_SECURITY_LANDLOCK)]
            Kind::LandlockThread => landlock::restore_domain(&mut finder, &record),
            #[cfg(CONFIG_SECURITY_LANDLOCK)]
            Kind::LandlockFile => landlock::restore_file(&record),
            #[cfg(CONFIG_SECURITY_SELINUX)]
            Kind::SelinuxContext => selinux::restore_thread(&mut finder, &record),
            #[cfg(CONFIG_SECURITY_SELINUX)]
            Kind::SelinuxSocket => selinux::restore_socket(&record),
            Kind::Login => audit::restore_login(&mut finder, &record),
            Kind::PendingSignal => signals::restore_pending(&mut finder, &record),
            Kind::IntervalTimer => timers::restore_interval_timer(&mut finder, &record),
            Kind::PosixTimer => timers::restore_timer(&mut finder, &record),
            Kind::ThreadUsage => usage::restore_thread(&mut finder, &record),
            Kind::ProcessUsage => usage::restore_process(&mut finder, &record),
            Kind::UnixPeer => unix::restore_peer(&mut finder, &record),
            Kind::KernelFile => kernel_files::restore_opener(&mut finder, &record),
            Kind::KernelText => kernel_files::restore_text(&mut finder, &record),
            Kind::PidfdInode => pidfd::restore_inode(&mut finder, &record),
            #[cfg(CONFIG_IO_URING)]
            Kind::Ring => io_uring::restore_ring(&mut finder, &record),
            #[cfg(CONFIG_IO_URING)]
            Kind::RingData => io_uring::restore_data(&mut finder, &record),
            #[cfg(CONFIG_IO_URING)]
            Kind::RingGroup => io_uring::restore_group(&mut finder, &record),
            #[cfg(CONFIG_IO_URING)]
            Kind::RingCredentials => io_uring::restore_credentials(&mut finder, &record),
            #[cfg(CONFIG_AIO)]
            Kind::AioContext => aio::restore_context(&mut finder, &record),
            #[cfg(CONFIG_AIO)]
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
        time::cond_resched();
    }
    Ok(())
}
