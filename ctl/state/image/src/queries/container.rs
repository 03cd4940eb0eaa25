// SPDX-License-Identifier: GPL-2.0
//! What a tree tells about the container that it runs as.

use crate::tree::Tree;
use crate::user::User;
use pmig_host::paths::is_below;
use pmig_runtime::container::image::ContainerImage;

impl Tree {
    /// Returns whether the processes use a terminal of their container.
    pub fn has_console(&self) -> bool {
        !self.streams.consoles.is_empty()
    }

    /// Returns its container, if that is one of LXC or Incus.
    pub fn system_container(&self) -> Option<&ContainerImage> {
        self.container.as_ref().filter(|own| own.engine.is_system())
    }

    /// Returns whether `path` is mounted from the engine's directory of a container, as `/etc/hosts` is.
    pub fn is_generated(&self, path: &[u8]) -> bool {
        let around = self
            .mounts
            .iter()
            .filter(|mount| self.container.is_some() && is_below(path, &mount.path));
        around
            .max_by_key(|mount| mount.path.len())
            .is_some_and(|mount| {
                let names: Vec<_> = mount.from.split(|byte| *byte == b'/').collect();
                // In a pod, the ID is that of the infra container.
                let is_id =
                    |name: &[u8]| name.len() == 64 && name.iter().all(u8::is_ascii_hexdigit);
                names
                    .windows(2)
                    .any(|pair| pair[0].ends_with(b"containers") && is_id(pair[1]))
            })
    }

    /// Returns whether other containers of its pod move with it.
    pub fn has_siblings(&self) -> bool {
        self.container
            .as_ref()
            .is_some_and(|own| !own.siblings.is_empty())
    }

    /// Returns whether one of them brings what they share.
    pub fn is_follower(&self) -> bool {
        self.container.as_ref().is_some_and(|own| own.is_follower)
    }

    /// Returns whether one of them brings its IPC objects and its `/dev/shm`.
    pub fn is_ipc_follower(&self) -> bool {
        self.container
            .as_ref()
            .is_some_and(|own| own.is_follower && own.shares_ipc)
    }

    /// Returns the UID of the user whose rootless container it is.
    pub fn container_user(&self) -> Option<u32> {
        self.container.as_ref()?.engine.user()
    }

    /// Returns whether a container engine connects its network namespace to the host, and disconnects it.
    pub fn has_engines_network(&self) -> bool {
        self.container.is_some() && self.system_container().is_none()
    }

    /// Returns whether the first vessel of these processes could become their proxy.
    pub fn can_have_proxy(&self) -> bool {
        let is_apart =
            self.network.is_some() || self.user_namespace.is_some() || !self.mounts.is_empty();
        !is_apart
            && self.container.is_none()
            && self.services.is_empty()
            && self.place_of(1).is_none()
    }
}

impl User {
    /// Returns the user with the IDs that he has in `tree`, if that is his rootless container. The destination verifies them
    /// against the user namespace that his engine creates.
    pub fn for_tree(&self, tree: &Tree) -> Self {
        let own = tree
            .user_namespace
            .as_ref()
            .filter(|_| tree.container_user() == Some(self.uid));
        Self {
            container_ids: own.map(|own| own.ranges()).filter(|ids| !ids.has_user(0)),
            ..self.clone()
        }
    }
}
