// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for audit sessions, cgroup v1 membership and autogroups.

use crate::engine::prelude::*;
use crate::membership;
use crate::membership::cgroup_v1;
use crate::membership::cgroup_v1::CgroupsV1;
use crate::membership::loginuid::Logins;

pub(crate) struct MembershipResource;

impl Resource for MembershipResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Login, Kind::CgroupV1, Kind::Autogroup],
            decode: |tree, _, record| membership::codec::take(&mut tree.memberships, record),
            encode: |tree, out| membership::codec::encode(&tree.memberships, out),
            validate: membership::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {
        // They are restored with the user's permissions and login UID, whatever the image says.
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, _| membership::capture::describe(tree)),
            CheckHost(|tree, check| cgroup_v1::check(tree, &mut check.report)),
            RestoreInherited(|tree, restore, _| {
                let of_namespace = |tid| (tid == 0).then(|| restore.helper.pid());
                let mut groups = restore.store.states.get_mut::<CgroupsV1>();
                restore.notes.extend(groups.join(tree, of_namespace));
                Ok(())
            }),
            RestoreLimits(|tree, restore| {
                let (states, vessels) = (&restore.store.states, restore.vessels);
                let host_tid = |tid| vessels.values().find_map(|vessel| vessel.host_tid(tid));
                let mut notes = states.get_mut::<CgroupsV1>().join(tree, host_tid);
                notes.extend(membership::restore::set(tree, |index| restore.pid(index)));
                restore.notes.extend(notes);
                *states.get_mut() = Logins::open(tree, restore.notes);
                Ok(())
            }),
            ModuleCredentials(|_, process, out| {
                let (logins, tasks) = (process.states.get::<Logins>(), process.tasks.iter());
                for one in tasks.filter_map(|task| logins.of_task(*task)) {
                    out.record(&one, &[]);
                }
            }),
        ]
    }
}
