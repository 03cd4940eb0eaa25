// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the devices and configuration of a network namespace.

use crate::engine::prelude::*;
use crate::image::capture_mode::CaptureMode;
use crate::image::namespaces::NamespaceImage;
use crate::resources::namespaces;
use crate::resources::netns;
use crate::resources::tun;

pub(crate) struct NetnsResource;

impl Resource for NetnsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::NetworkDevice, Kind::NetworkSetup],
            decode,
            encode: netns::codec::encode,
            validate: netns::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        let is_engines = |own: &NamespaceImage| {
            user.is_in_container() && own.devices.is_empty() && own.setup.is_empty()
        };
        found.add_if(
            "a network namespace or device",
            !tree.network.iter().all(is_engines),
        );
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CheckHost(|tree, check| {
                if check.mode == CaptureMode::Running {
                    namespaces::prepare::check_sysctls(tree, &mut check.report);
                }
            }),
            UndoHandOver(|tree, _, log| {
                if !tree.has_engines_network() {
                    log.plugs = namespaces::prepare::plugs(tree)?;
                }
                Ok(())
            }),
        ]
    }
}

fn decode(tree: &mut Tree, _: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    // The records of a network namespace precede those of TUN devices.
    match tree.tuns.is_empty() {
        true => netns::codec::take(tree, record),
        false => tun::codec::take(tree, record),
    }
}
