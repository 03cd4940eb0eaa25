// SPDX-License-Identifier: GPL-2.0
//! Restores ptrace relationships: each tracer's vessel seizes its tracees. The module restores options and
//! ptrace-stops.

use pmig_host::error::VesselError;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::ptrace::Trace;
use pmig_wire::record::Kind;
use std::collections::BTreeMap;

/// From include/uapi/linux/ptrace.h. It does not stop the tracee. The module clears the seized state of tracees that
/// were attached otherwise.
const PTRACE_SEIZE: u32 = libc::PTRACE_SEIZE;

/// The Yama ptrace scope (Documentation/admin-guide/LSM/Yama.rst).
pub(crate) const SCOPE: &str = "kernel/yama/ptrace_scope";
/// The scope that forbids all attaching.
pub(crate) const NOBODY: u64 = 3;

/// Returns the trace records of threads that another process of the tree traces.
fn traced(tree: &Tree) -> impl Iterator<Item = &Trace> {
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    threads.filter_map(|one| one.trace.as_ref())
}

/// Returns whether any process of the tree traces another.
pub(crate) fn is_needed(tree: &Tree) -> bool {
    traced(tree).next().is_some()
}

/// Attaches each tracer to its tracees. All threads must exist, with all signals blocked.
pub(crate) fn attach<'a>(
    tree: &Tree,
    node: impl Fn(usize) -> Result<&'a Vessel, VesselError>,
) -> Result<(), VesselError> {
    let mut tracees: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for one in traced(tree) {
        tracees
            .entry(one.tracer.get())
            .or_default()
            .push(one.tid.get());
    }
    for (tracer, tids) in tracees {
        // The tracer is a thread, not a process.
        let has_tracer = |image: &Image| image.threads.iter().any(|one| one.tid() == tracer);
        let place = tree.processes.iter().position(has_tracer);
        let place = place.ok_or(VesselError::Incomplete(Kind::Trace))?;
        let vessel = node(place)?.through(tracer)?;
        let mut list = List::new();
        for tid in tids {
            let what = format!("trace {tid}");
            let tid = vessel.name_of(tree, tid)?;
            list.call(what, libc::SYS_ptrace, args![PTRACE_SEIZE, tid, 0, 0]);
        }
        vessel.run(&list)?;
    }
    Ok(())
}
