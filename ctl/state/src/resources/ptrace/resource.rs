// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for tracers and their tracees.

use crate::engine::prelude::*;
use crate::resources::kernel_files;
use crate::resources::ptrace;
use pmig_core::obstacle::destination;
use pmig_sys::procfs::system;

pub(crate) struct PtraceResource;

impl Resource for PtraceResource {
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Tracer and tracee are both in the tree. `ProcessResource` checks `PTRACE_O_SUSPEND_SECCOMP`.
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage != CheckStage::Host {
            return;
        }
        let needs_tracing =
            ptrace::restore::is_needed(tree) || kernel_files::restore::needs_tracing(tree);
        if needs_tracing
            && system::sysctl(ptrace::restore::SCOPE)
                .is_some_and(|scope| scope >= ptrace::restore::NOBODY)
        {
            check.report.add(
                &destination::TRACE_FORBIDDEN,
                "kernel.yama.ptrace_scope is 3".to_owned(),
            );
        }
    }

    fn restore(
        &self,
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Privileged => {
                ptrace::restore::attach(tree, |index| restore.vessel(index))
            }
            _ => Ok(()),
        }
    }
}
