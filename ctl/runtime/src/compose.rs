// SPDX-License-Identifier: GPL-2.0
//! Compose projects of root's Docker and podman, which exist only as labels.

use crate::container::attach::DEPUTY_MARK;
use crate::container::image::EngineKind;
use crate::container::json;
use crate::container::json::text;
use crate::docker::shim;
use crate::podman::rootless;
use pmig_host::process_tree;
use serde_json::Value;
use std::io;

/// The label with the name of the project.
const PROJECT: &str = "com.docker.compose.project";

fn label<'a>(container: &'a Value, name: &str) -> &'a str {
    text(
        container,
        &format!("/Config/Labels/com.docker.compose.{name}"),
    )
}

/// Returns the project of an inspected container. An image that Compose has built passes on the name, but no hash.
fn project(container: &Value) -> Option<&str> {
    let is_member = !label(container, "config-hash").is_empty()
        && !text(container, "/Name").contains(DEPUTY_MARK);
    Some(label(container, "project")).filter(|name| is_member && !name.is_empty())
}

fn init(container: &Value) -> Option<u32> {
    Some(json::number(container, "/State/Pid") as u32).filter(|pid| *pid != 0)
}

/// Inspects the containers of the project `name`, also the stopped ones.
fn containers(kind: EngineKind, name: &str) -> io::Result<Vec<Value>> {
    let mut found = kind
        .engine()
        .containers("label", &format!("{PROJECT}={name}"))?;
    found.retain(|container| project(container) == Some(name));
    found.sort_by(|first, second| text(first, "/Name").cmp(text(second, "/Name")));
    Ok(found)
}

/// Returns the init PIDs of the running containers of `project`.
pub fn members(project: &str) -> io::Result<Vec<u32>> {
    let mut pids = Vec::new();
    for kind in [EngineKind::Docker, EngineKind::Podman] {
        pids.extend(containers(kind, project)?.iter().filter_map(init));
    }
    Ok(pids)
}

/// Returns the project of the container whose init is `pid`.
pub fn project_of(pid: u32) -> io::Result<Option<String>> {
    let Some(monitor) = process_tree::parent(pid).filter(|parent| *parent != 0) else {
        return Ok(None);
    };
    let (kind, id) = match (shim::watched_id(monitor)?, rootless::of_monitor(monitor)?) {
        (Some(id), _) => (EngineKind::Docker, id),
        (_, Some((podman, id))) if podman.user.is_none() => (EngineKind::Podman, id),
        _ => return Ok(None),
    };
    let found = kind.engine().containers("id", &id)?;
    let container = found.iter().find(|container| init(container) == Some(pid));
    Ok(container.and_then(project).map(str::to_owned))
}
