// SPDX-License-Identifier: GPL-2.0
//! Volumes that several members of a group mount. The first of them replicates such a volume, and sets it aside.

use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::json::text;
use crate::docker::api;
use pmig_host::workload::Workload;
use serde_json::Value;
use std::io;

/// Returns the name as a workload of a container in a listing.
pub(super) fn workload_name(listed: &Value) -> String {
    EngineKind::Docker.workload_name(text(listed, "/Names/0").trim_start_matches('/'))
}

/// Returns why a container cannot take one of its named volumes along.
pub fn obstacle(image: &ContainerImage, workload: Option<&Workload>) -> io::Result<Option<String>> {
    let stays = |user: &&Value| {
        let mut group = workload.iter().flat_map(|workload| &workload.group);
        user["Id"] != image.id && group.all(|member| member.name != workload_name(user))
    };
    for name in image
        .volumes
        .iter()
        .filter(|_| image.engine == EngineKind::Docker)
    {
        if let Some(user) = api::containers("volume", name)?.iter().find(stays) {
            return Ok(Some(format!(
                "its volume {name} is shared with {}, which stays",
                workload_name(user)
            )));
        }
    }
    Ok(None)
}

/// Returns whether an entry of an undo log is one of the [`successors`], and not a volume.
pub(super) fn is_member(entry: &str) -> bool {
    entry.starts_with(&EngineKind::Docker.workload_name(""))
}

/// Returns the Docker containers that follow a Docker container in its group. It owns the volumes that it shares with them.
pub(crate) fn successors(workload: &Workload) -> Vec<String> {
    let names = workload
        .group
        .iter()
        .map(|member| &member.name)
        .filter(|name| is_member(name));
    names
        .skip_while(|name| **name != workload.name)
        .skip(1)
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::workload::Member;

    #[test]
    fn only_later_docker_containers_are_successors() {
        let names = [
            "container:incus/a",
            "container:docker/b",
            "container:docker/c",
            "d.service",
        ];
        let group = Vec::from(names.map(|name| Member {
            name: name.into(),
            ..Member::default()
        }));
        let found = names.map(|name| {
            successors(&Workload {
                name: name.into(),
                group: group.clone(),
                ..Workload::default()
            })
            .concat()
        });
        assert_eq!(found, ["", "container:docker/c", "", ""]);
    }
}
