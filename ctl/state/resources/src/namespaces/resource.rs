// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the namespaces of the whole tree.

use crate::engine::prelude::*;
use crate::namespaces;

pub(crate) struct NamespacesResource;

impl Resource for NamespacesResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::HostNames,
                Kind::UserNamespace,
                Kind::OwnNamespace,
                Kind::Boot,
            ],
            decode: |tree, _, record| namespaces::codec::take(tree, record),
            encode: namespaces::codec::encode,
            validate: namespaces::codec::validate,
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        // `users::require_owner` checks that they are his.
        if user.is_in_container() {
            return;
        }
        found.add_if("a container", tree.boot.is_some());
        found.add_if("a user namespace", tree.user_namespace.is_some());
        found.add_if(
            "a namespace",
            tree.host_names.is_some()
                || tree.ipc_namespace.is_some()
                || tree.cgroup_namespace.is_some(),
        );
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            CaptureEnvironment(|tree, _| {
                namespaces::capture::describe(tree);
                Ok(())
            }),
            RestorePrebuild(|tree, restore| match tree.container {
                Some(_) => namespaces::restore::unshare(restore.helper, tree),
                None => Ok(()),
            }),
            RestoreInherited(|tree, restore, _| namespaces::restore::unshare(restore.helper, tree)),
        ]
    }
}
