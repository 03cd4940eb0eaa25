// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for tracers and their tracees.

use crate::engine::prelude::*;
use crate::kernel_files;
use crate::ptrace;
use pmig_core::obstacle::destination;
use pmig_sys::procfs::system;

pub(crate) struct PtraceResource;

impl Resource for PtraceResource {
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Tracer and tracee are both in the tree. `ProcessResource` checks `PTRACE_O_SUSPEND_SECCOMP`.
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CheckHost(check_yama),
            RestorePrivileged(|tree, restore| {
                ptrace::restore::attach(tree, |index| restore.vessel(index))
            }),
        ]
    }
}

fn check_yama(tree: &Tree, check: &mut Check<'_>) {
    let is_needed = ptrace::restore::is_needed(tree) || kernel_files::restore::needs_tracing(tree);
    let forbids = |scope| scope >= ptrace::restore::NOBODY;
    if is_needed && system::sysctl(ptrace::restore::SCOPE).is_some_and(forbids) {
        let text = "kernel.yama.ptrace_scope is 3".to_owned();
        check.report.add(&destination::TRACE_FORBIDDEN, text);
    }
}
