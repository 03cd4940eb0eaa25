// SPDX-License-Identifier: GPL-2.0
//! Captures the CPU affinity, I/O priority and `SCHED_DEADLINE` parameters of threads.

use pmig_core::validate::SCHED_DEADLINE;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::process::Image;
use pmig_image::thread::ThreadPlacement;
use pmig_sys::process;
use pmig_wire::thread::Placement;
use pmig_wire::thread::PINNED;
use std::io::Error;

/// Captures them for each thread of a process, skipping threads that have exited.
pub fn describe(image: &mut Image) -> Result<(), CaptureError> {
    for one in &mut image.threads {
        let tid = one.thread.host_tid.get();
        let has_ended = |error: &Error| error.raw_os_error() == Some(libc::ESRCH);
        let priority = match process::io_priority(tid) {
            Err(error) if has_ended(&error) => continue,
            priority => priority.map_err(io(format!("get the I/O priority of thread {tid}")))?,
        };
        let cpus = if one.thread.flags.get() & PINNED == 0 {
            Vec::new()
        } else {
            match process::cpus(tid) {
                Err(error) if has_ended(&error) => continue,
                cpus => cpus.map_err(io(format!("get the CPU affinity of thread {tid}")))?,
            }
        };
        if one.thread.policy.get() == SCHED_DEADLINE {
            one.deadline = match process::deadline(tid) {
                Err(error) if has_ended(&error) => continue,
                deadline => deadline.map_err(io(format!(
                    "get the SCHED_DEADLINE parameters of thread {tid}"
                )))?,
            };
            if let Some(deadline) = &mut one.deadline {
                deadline.tid = one.thread.tid;
            }
        }
        if priority != 0 || !cpus.is_empty() {
            one.placement = Some(ThreadPlacement {
                placement: Placement {
                    tid: one.thread.tid,
                    io_priority: priority.into(),
                },
                cpus,
            });
        }
    }
    Ok(())
}
