// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for Landlock domains.

use crate::engine::prelude::*;
use crate::landlock;
use crate::landlock::restore::Domains;
use pmig_image::thread::ThreadImage;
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

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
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
            !user.is_in_container() && confined.any(may_gain_privileges),
        );
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, capture| {
                landlock::capture::describe(tree, &mut capture.states.get_mut());
                Ok(())
            }),
            AdmitRecords(|records, name, found| {
                found.extend(landlock::obstacles::obstacles(records, name))
            }),
            CheckHost(|tree, check| landlock::restore::check(tree, &check.plan, &mut check.report)),
            RestoreInstalled(|tree, restore| {
                *restore.store.states.get_mut() =
                    Domains::prepare(restore.helper, tree, restore.store)?;
                Ok(())
            }),
            RestoreLimits(|tree, restore| restore.store.states.get_mut::<Domains>().create(tree)),
            ModuleCredentials(|_, process, out| {
                let (domains, tasks) = (process.states.get::<Domains>(), process.tasks.iter());
                for one in tasks.filter_map(|task| domains.of_task(*task)) {
                    out.record(&one, &[]);
                }
            }),
            // Open files come last, when no other record replaces their credentials.
            ModuleObjects(|tree, process, out| {
                if !process.tasks.is_empty() && process.index + 1 == tree.processes.len() {
                    let domains = process.states.get::<Domains>();
                    for one in &tree.landlock.files {
                        out.record(&domains.of_file(one), &[]);
                    }
                }
            }),
        ]
    }
}
