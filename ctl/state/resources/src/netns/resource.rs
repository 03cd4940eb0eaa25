// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the devices and configuration of a network namespace.

use crate::engine::prelude::*;
use crate::netns;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::namespaces::NamespaceImage;

pub(crate) struct NetnsResource;

impl Resource for NetnsResource {
    fn codec(&self) -> Codec {
        Codec {
            // `tun` decodes its records, since it has the same ones.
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
                    netns::prepare::check_sysctls(tree, &mut check.report);
                }
            }),
            UndoHandOver(|tree, _, log| {
                if !tree.has_engines_network() {
                    log.plugs = netns::prepare::plugs(tree)?;
                }
                Ok(())
            }),
        ]
    }
}
