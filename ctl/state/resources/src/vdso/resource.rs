// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for another vDSO.

use crate::engine::prelude::*;
use crate::vdso::restore;
use pmig_image::records::once;
use pmig_image::records::parse;
use pmig_image::records::push_record;
use pmig_wire::vdso::Vdso;

const MAX_RECORDS: usize = 1 << 16;

pub(crate) struct VdsoResource;

impl Resource for VdsoResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Vdso, Kind::VvarWord, Kind::VdsoCall],
            decode,
            encode,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Only the process executes that code.
    }

    fn stages(&self) -> &'static [Stage] {
        &[RestoreComplete(|vessel, tree, index| {
            restore::redirect(vessel, tree, &tree.processes[index])
        })]
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    let (own, kind) = (&mut tree.vdso, record.kind);
    match kind {
        Kind::VvarWord => push_record(&mut own.vvar, MAX_RECORDS, record),
        Kind::VdsoCall => push_record(&mut own.calls, MAX_RECORDS, record),
        _ => {
            let (header, bytes) = parse::<Vdso>(record)?;
            once(
                &mut own.code,
                kind,
                (header.vvar_length.get(), bytes.to_vec()),
            )
        }
    }
}

fn encode(tree: &Tree, out: &mut Buffer) {
    if let Some((length, bytes)) = &tree.vdso.code {
        out.record(
            &Vdso {
                vvar_length: (*length).into(),
            },
            bytes,
        );
    }
    out.records(&tree.vdso.vvar);
    out.records(&tree.vdso.calls);
}
