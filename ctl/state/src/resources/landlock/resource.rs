// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for Landlock domains.

use crate::engine::prelude::*;
use crate::image::thread::ThreadImage;
use crate::resources::landlock;
use crate::resources::landlock::restore::Domains;
use pmig_wire::thread::NO_NEW_PRIVS;
use std::collections::HashSet;

pub(crate) struct LandlockResource;

impl Resource for LandlockResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::LandlockDomain,
                Kind::LandlockRule,
                Kind::LandlockThread,
                Kind::LandlockFile,
            ],
            decode: |tree, _, record| landlock::codec::take(&mut tree.landlock, record),
            encode: |tree, out| landlock::codec::encode(&tree.landlock, out),
            validate: landlock::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Demands) {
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

    fn obstacles(&self, stage: AdmissionStage<'_>, found: &mut Vec<Found>) {
        if let AdmissionStage::Records(records, name) = stage {
            found.extend(landlock::obstacles::obstacles(records, name));
        }
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        if stage == CaptureStage::Environment {
            landlock::capture::describe(tree, &mut capture.states.get_mut());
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
        stage: RestoreStage<'_>,
        tree: &Tree,
        restore: &mut Restore<'_>,
    ) -> Result<(), VesselError> {
        match stage {
            RestoreStage::Installed => {
                *restore.store.states.get_mut() =
                    Domains::prepare(restore.helper, tree, restore.store)?;
                Ok(())
            }
            RestoreStage::Limits => restore.store.states.get_mut::<Domains>().create(tree),
            _ => Ok(()),
        }
    }

    fn module_records(
        &self,
        stage: RecordStage,
        tree: &Tree,
        process: &ModuleRecords<'_>,
        out: &mut Buffer,
    ) {
        let domains = process.states.get::<Domains>();
        if stage == RecordStage::Credentials {
            for one in process
                .tasks
                .iter()
                .filter_map(|task| domains.of_task(*task))
            {
                out.record(&one, &[]);
            }
        }
        // Open files come last, when no other record replaces their credentials.
        if stage == RecordStage::Objects
            && !process.tasks.is_empty()
            && process.index + 1 == tree.processes.len()
        {
            for one in &tree.landlock.files {
                out.record(&domains.of_file(one), &[]);
            }
        }
    }
}
