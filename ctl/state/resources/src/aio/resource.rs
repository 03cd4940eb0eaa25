// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for AIO contexts. Their records are in the section of their process.

use crate::aio;
use crate::engine::prelude::*;

pub(crate) struct AioResource;

impl Resource for AioResource {
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn stages(&self) -> &'static [Stage] {
        &[CheckHost(|tree, check| {
            aio::restore::check(tree, &mut check.report)
        })]
    }
}
