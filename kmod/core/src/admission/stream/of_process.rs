// SPDX-License-Identifier: GPL-2.0
//! Admission of the records of processes, their threads and their address spaces.

use crate::admission::aio;
use crate::admission::mapping;
use crate::admission::process;
use crate::admission::restart;
use crate::admission::shared::is_segment;
use crate::admission::terminals::terminal_moves;
use crate::admission::thread;
use crate::admission::unknown_bits;
use crate::admission::Context;
use crate::obstacle::source as found;
use crate::obstacle::Object;
use crate::obstacle::Obstacle;
use crate::trace;
use core::ptr;
use pmig_wire::aio::AioContext;
use pmig_wire::aio::AIO_BUSY;
use pmig_wire::mm::setting;
use pmig_wire::mm::vma;
use pmig_wire::mm::Memory;
use pmig_wire::mm::Vma;
use pmig_wire::process::Process;
use pmig_wire::ptrace::Trace;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::record::Record;

/// Reports the obstacles of the process `pid`, its threads and its address space.
pub(super) fn of_process(
    item: &Record<'_>,
    records: &Reader<'_>,
    pid: u32,
    context: &Context<'_>,
    all: &mut impl FnMut(u32, &'static Obstacle, Object),
) -> Result<(), DecodeError> {
    let mut report = |obstacle, object| all(pid, obstacle, object);
    match item.kind {
        Kind::Process => {
            let own: &Process = item.parse()?.0;
            process(own, context, &mut |obstacle, object| {
                // The module sets this fact for every process with a controlling terminal.
                if !ptr::eq(obstacle, &found::TERMINAL) || !terminal_moves(records, own.pid.get()) {
                    all(pid, obstacle, object);
                }
            });
        }
        Kind::Memory => {
            let (memory, _) = item.parse::<Memory>()?;
            unknown_bits((memory.settings.get() & !setting::ALL).into(), |bit| {
                report(&found::UNKNOWN_FACT, Object::Bit { bit });
            });
        }
        Kind::Vma => {
            let own: &Vma = item.parse()?.0;
            mapping(own, &mut |obstacle, object| {
                // The agent describes the segments that can be migrated.
                if !ptr::eq(obstacle, &found::MAPPING_SYSV) || !is_segment(records, own.file.get())
                {
                    all(pid, obstacle, object);
                }
            });
            if own.flags.get() & vma::AIO != 0 && !aio::has_context(own, pid, records) {
                all(pid, &found::AIO, Object::Process);
            }
        }
        Kind::AioContext => {
            let (one, _) = item.parse::<AioContext>()?;
            if one.state.get() & AIO_BUSY != 0 {
                report(&found::AIO_BUSY, Object::Process);
            }
            if !aio::has_ring(one, pid, records) {
                report(&found::AIO, Object::Process);
            }
        }
        Kind::Thread => thread(item.parse()?.0, &mut report),
        Kind::Restart => restart(item.parse()?.0, &mut report),
        Kind::Trace => {
            let (one, _) = item.parse::<Trace>()?;
            let object = Object::Thread { tid: one.tid.get() };
            trace::obstacles(one, context.is_frozen, object, &mut |obstacle, object| {
                all(pid, obstacle, object);
            });
        }
        _ => {}
    }
    Ok(())
}
