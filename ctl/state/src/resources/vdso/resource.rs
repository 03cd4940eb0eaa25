// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for another vDSO.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::codec::records::once;
use crate::codec::records::parse;
use crate::codec::records::push;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Resource;
use crate::resources::vdso::restore;
use crate::restorer::error::VesselError;
use crate::restorer::vessel::Vessel;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::vdso::Vdso;

const MAX_RECORDS: usize = 1 << 16;

pub(crate) struct VdsoResource;

impl Resource for VdsoResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::Vdso, Kind::VvarWord, Kind::VdsoCall]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        let (own, kind) = (&mut tree.vdso, record.kind);
        match kind {
            Kind::VvarWord => push(&mut own.vvar, kind, MAX_RECORDS, *parse(record)?.0),
            Kind::VdsoCall => push(&mut own.calls, kind, MAX_RECORDS, *parse(record)?.0),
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

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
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

    fn authorize(&self, _: &User, _: &Tree, _: &mut Violations) {
        // Only the process executes that code.
    }

    fn restore_process(
        &self,
        vessel: &Vessel,
        tree: &Tree,
        index: usize,
    ) -> Result<(), VesselError> {
        restore::redirect(vessel, tree, &tree.processes[index])
    }
}
