// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for AIO contexts. Their records are in the section of their process.

use crate::engine::demands::Demands;
use crate::engine::resource::Check;
use crate::engine::resource::CheckStage;
use crate::engine::resource::Resource;
use crate::image::tree::Tree;
use crate::resources::aio;
use crate::user::User;

pub(crate) struct AioResource;

impl Resource for AioResource {
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // Needs no privileges.
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            aio::restore::check(tree, &mut check.report);
        }
    }
}
