// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for TUN and TAP devices.

use crate::engine::prelude::*;
use crate::netns;
use crate::tun;
use pmig_image::references::require_records;
use pmig_image::tun::TunImage;

pub(crate) struct TunResource;

impl Resource for TunResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Tun, Kind::NetworkDevice, Kind::NetworkSetup],
            decode: |tree, _, record| match record.kind != Kind::Tun && tree.tuns.is_empty() {
                // The devices of a network namespace have the same records, and come first.
                true => netns::codec::take(tree, record),
                false => tun::codec::take(tree, record),
            },
            encode: tun::codec::encode,
            validate: tun::codec::validate,
            require_complete,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
        found.add_if("a network namespace or device", !tree.tuns.is_empty());
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::Tun]
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, capture| tun::capture::describe(tree, capture.mode)),
            CheckHost(|tree, check| tun::restore::check_flags(tree, &mut check.report)),
            CheckHost(|tree, check| tun::restore::check(tree, &mut check.report)),
            OpenChannels(tun::restore::make),
        ]
    }
}

fn require_complete(tree: &Tree) -> Result<(), ImageError> {
    require_records(
        tree,
        FileKind::Tun,
        Kind::Tun,
        tree.tuns.iter().map(TunImage::id),
    )
}
