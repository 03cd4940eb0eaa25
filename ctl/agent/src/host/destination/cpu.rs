// SPDX-License-Identifier: GPL-2.0
//! Fits arriving processes to this host's CPU.

use crate::host::common::failure;
use crate::host::common::reports;
use crate::plan::ArrivalPlan;
use pmig_compat::cpu::CpuFacts;
use pmig_compat::cpu_use;
use pmig_compat::facts::HostFacts;
use pmig_image::tree::Tree;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_state::restorer::tree_restorer::loader;
use pmig_state::restorer::tree_restorer::TreeRestorer;

/// How this host's CPU relates to the one that the processes come from.
#[derive(Debug)]
pub(super) enum CpuChange {
    /// Every process fits.
    None,
    /// A source with this CPU has checked its processes.
    Checked(CpuFacts),
    /// A checkpoint from this CPU. It holds no code, so only its vessels can be checked.
    Unchecked(CpuFacts),
}

fn own_cpu() -> Result<&'static CpuFacts, Failure> {
    let facts = HostFacts::lasting().map_err(failure(FailureCode::SystemError))?;
    Ok(&facts.cpu)
}

impl CpuChange {
    pub(super) fn of(plan: &ArrivalPlan<'_>) -> Result<Self, Failure> {
        Ok(match &plan.source_cpu {
            Some(then) if cpu_use::always_fits(then, own_cpu()?) => Self::None,
            Some(then) if plan.checkpoint.is_some() => Self::Unchecked(then.clone()),
            Some(then) => Self::Checked(then.clone()),
            // Without facts of its CPU, each register counts as new.
            None => Self::Checked(CpuFacts::default()),
        })
    }

    /// Returns whether [`Self::apply`] reads stacks, so that no page may be loaded after the thaw.
    pub(super) fn needs_all_pages(&self) -> bool {
        matches!(self, Self::Unchecked(_))
    }

    /// Fails unless the processes fit, and makes room for the registers. Post-copy must be connected.
    pub(super) fn apply(&self, tree: &Tree, restorer: &TreeRestorer) -> Result<(), Failure> {
        let vessels = |index| restorer.pid(index);
        let then = match self {
            Self::None => return Ok(()),
            Self::Checked(then) => then,
            Self::Unchecked(then) => {
                let found = cpu_use::check_restored(tree, then, own_cpu()?, &vessels);
                let found = found.map_err(system_error("the code of the restored processes"))?;
                if !found.is_empty() {
                    return Err(Failure::cannot_be("restored", reports(&found)));
                }
                then
            }
        };
        loader::grow_frames(restorer, tree, then, own_cpu()?).map_err(|error| {
            let text = format!("cannot enlarge the XSAVE area of the dynamic linker: {error}");
            Failure::new(FailureCode::RestoreFailed, text)
        })
    }
}
