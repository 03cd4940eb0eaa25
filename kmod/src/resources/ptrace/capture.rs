// SPDX-License-Identifier: GPL-2.0

//! Captures threads whose tracers are in the same stream.

use crate::freeze::Parks;
use crate::kx::mm::Mm;
use crate::kx::prelude::*;
use crate::kx::relations::Relations;
use crate::kx::task::Task;
use crate::kx::trace;
use crate::kx::trace::TraceeTarget;
use crate::resources::records::Records;
use pmig_wire::ptrace::Stop;
use pmig_wire::ptrace::Trace;
use pmig_wire::ptrace::AGAIN;
use pmig_wire::signal::SIGINFO_SIZE;
use zerocopy::FromZeros;

/// Captures the traced threads of a process.
pub(crate) fn capture(
    records: &mut Records,
    leader: &Task,
    parks: Option<&Parks>,
    relations: &Relations<'_>,
    mm: &Mm,
) -> Result {
    match parks {
        Some(parks) => {
            for park in parks.iter() {
                let Some(mut one) = describe(park.task(), relations, mm)? else {
                    continue;
                };
                if park.tracee_progress.goal() == TraceeTarget::Again {
                    one.flags.set(one.flags.get() | AGAIN);
                }
                let is_signal = one.stop.get() == Stop::Signal as u32;
                if is_signal && trace::has_synchronous_signal(&park.hold()?) {
                    one.stop.set(Stop::Other as u32);
                    one.siginfo = [0; SIGINFO_SIZE];
                }
                records.add(&one)?;
            }
        }
        None => {
            for task in leader.threads()? {
                if let Some(one) = describe(&task, relations, mm)? {
                    records.add(&one)?;
                }
            }
        }
    }
    Ok(())
}

fn describe(task: &Task, relations: &Relations<'_>, mm: &Mm) -> Result<Option<Trace>> {
    let (Some(view), Some(tracer)) = (trace::look(task), trace::tracer(task)) else {
        return Ok(None);
    };
    if !relations.has_process_of(&tracer) {
        // Reported as a fact of the process.
        return Ok(None);
    }
    let mut one = Trace::new_zeroed();
    one.tid.set(task.own_tid());
    one.tracer.set(tracer.own_tid());
    one.options.set(view.options);
    one.flags.set(view.flags);
    // Syscall stops are restored through a `syscall` instruction in the vDSO.
    let needs_vdso = matches!(view.stop, Stop::Entry | Stop::Exit | Stop::Seccomp);
    let is_other = view.is_unsettled || (needs_vdso && mm.boundaries().vdso == 0);
    let stop = if is_other { Stop::Other } else { view.stop };
    one.stop.set(stop as u32);
    if stop == Stop::Signal {
        one.siginfo = view.siginfo;
    }
    Ok(Some(one))
}
