// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for Landlock domains.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::Resource;
use crate::resource::Restore;
use crate::resource::RestoreStage;
use crate::resources::landlock;
use crate::resources::landlock::restore::Domains;
use crate::restorer::error::VesselError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::thread::NO_NEW_PRIVS;
use std::collections::HashSet;

pub(crate) struct LandlockResource;

impl Resource for LandlockResource {
    fn kinds(&self) -> &'static [Kind] {
        &[
            Kind::LandlockDomain,
            Kind::LandlockRule,
            Kind::LandlockThread,
            Kind::LandlockFile,
        ]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        _: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        landlock::codec::take(&mut tree.landlock, record)
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        landlock::codec::encode(&tree.landlock, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        landlock::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        // Like a seccomp filter, a Landlock domain can subvert a set-user-ID program.
        let confined: HashSet<u32> = tree
            .landlock
            .threads
            .iter()
            .filter(|one| one.subject.domain.get() != 0)
            .map(|one| one.tid.get())
            .collect();
        let threads = tree.processes.iter().flat_map(|image| &image.threads);
        let mut confined = threads.filter(|one| confined.contains(&one.tid()));
        let may_gain_privileges = |one: &ThreadImage| one.thread.flags.get() & NO_NEW_PRIVS == 0;
        found.add_if(
            "a Landlock domain without no_new_privs",
            confined.any(may_gain_privileges),
        );
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        if stage == CaptureStage::Environment {
            landlock::capture::describe(tree, &mut capture.search);
        }
        Ok(())
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            landlock::restore::check(tree, &check.plan, &mut check.report);
        }
    }

    fn restore(
        &self,
        stage: RestoreStage,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Installed => {
                restore.state.subjects.domains =
                    Domains::prepare(restore.helper, tree, restore.store)?;
                Ok(())
            }
            RestoreStage::Security => restore.state.subjects.domains.create(tree),
            _ => Ok(()),
        }
    }
}
