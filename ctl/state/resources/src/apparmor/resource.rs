// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for AppArmor labels.

use crate::apparmor;
use crate::engine::prelude::*;
use pmig_image::error::io;

pub(crate) struct ApparmorResource;

impl Resource for ApparmorResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Label, Kind::FileLabel, Kind::Profile],
            decode: |tree, _, record| apparmor::codec::take(&mut tree.labels, record),
            encode: |tree, out| apparmor::codec::encode(&tree.labels, out),
            validate: apparmor::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, capture| {
                apparmor::capture::describe(tree, capture.mode)
                    .map_err(io("read the AppArmor profiles"))
            }),
            CheckHost(|tree, check| apparmor::restore::check(tree, &mut check.report)),
            RestoreInstalled(|tree, restore| {
                restore.store.lent = apparmor::restore::reach(restore.helper, tree, restore.store)?;
                Ok(())
            }),
            ModuleLabels(|tree, process, out| {
                apparmor::codec::objects(tree, process.index, process.descriptor, out)
            }),
        ]
    }
}
