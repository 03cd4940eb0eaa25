// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for nested PID namespaces.

use crate::engine::prelude::*;
use crate::pidns;

pub(crate) struct PidnsResource;

impl Resource for PidnsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::InnerNumbers],
            decode: |tree, _, record| pidns::codec::take(tree, record),
            encode: pidns::codec::encode,
            validate: pidns::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn stages(&self) -> &'static [Stage] {
        &[RestorePrivileged(|tree, restore| {
            pidns::restore::of_children(tree, |index| restore.vessel(index))
        })]
    }
}
