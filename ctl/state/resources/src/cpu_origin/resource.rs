// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the CPU numbers of a job's first host.

use crate::cpu_origin::note;
use crate::engine::prelude::*;
use pmig_image::records::parse;
use pmig_image::references::invalid;
use pmig_wire::thread::CpuOrigin;
use pmig_wire::thread::MAX_CPU_SET;

pub(crate) struct CpuOriginResource;

impl Resource for CpuOriginResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::CpuOrigin],
            decode,
            encode: |tree, out| out.records(tree.cpu_origin.as_slice()),
            ..Codec::NONE
        }
    }

    /// Anybody can set an affinity.
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {}

    fn stages(&self) -> &'static [Stage] {
        &[
            RestoreLimits(|tree, restore| {
                note::write(tree, restore).map_err(VesselError::agent("note the CPU affinity"))
            }),
            UndoRecover(note::clean_up),
        ]
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let (origin, _) = parse::<CpuOrigin>(record)?;
    if !(1..=8 * MAX_CPU_SET).contains(&(origin.cpus.get() as usize)) {
        return invalid(
            record.kind,
            origin.cpus.get().into(),
            "no host has that many CPUs",
        );
    }
    tree.cpu_origin = Some(*origin);
    Ok(())
}
