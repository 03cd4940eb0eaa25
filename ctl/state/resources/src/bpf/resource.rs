// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for BPF maps.

use crate::bpf;
use crate::engine::prelude::*;

pub(crate) struct BpfResource;

impl Resource for BpfResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::BpfMap, Kind::BpfData],
            decode: |tree, _, record| bpf::codec::take(&mut tree.bpf_maps, record),
            encode: |tree, out| bpf::codec::encode(&tree.bpf_maps, out),
            validate: bpf::codec::validate,
            require_complete: bpf::codec::complete,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a BPF map", !tree.bpf_maps.is_empty());
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::BpfMap]
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureOpenFiles(|tree, capture| bpf::capture::describe(tree, capture.mode)),
            CheckHost(|tree, check| bpf::restore::check(tree, &mut check.report)),
            OpenObjects(bpf::restore::make),
        ]
    }
}
