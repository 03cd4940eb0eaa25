// SPDX-License-Identifier: GPL-2.0
//! Keeps Docker and podman from creating a container again on the host that it has left.
//!
//! Its name passes to a *fence*: a stopped container without mounts or networks, whose program does not exist. Names are
//! unique, so `run --name`, `start` and `compose up` all fail, whatever runs them. That needs neither the agent nor the module.

use crate::container::engine::Engine;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::json;
use crate::container::json::text;
use crate::container::workspace::Workspace;
use serde_json::Value;
use std::io;

/// The label of a fence. Its value is the name.
pub(crate) const LABEL: &str = "pmig.fence";
/// What `ps --all` and the error of `start` show.
pub(crate) const PROGRAM: &str = "/moved-by-pmig";
/// Begins `IMAGE/NAME` among what a container owns, if its removal leaves a fence.
const PREFIX: &str = "fence:";

/// Returns that entry. A quadlet has none: it would replace the fence, and its unit is fenced instead.
pub(crate) fn entry(container: &ContainerImage) -> Option<String> {
    let has_names = matches!(
        container.engine,
        EngineKind::Docker | EngineKind::Podman | EngineKind::Rootless(_)
    );
    (has_names && container.unit.is_none() && container.storage != Storage::Kept)
        .then(|| format!("{PREFIX}{}/{}", container.image, container.name))
}

/// Splits what a container owns into the entry of its fence, and the rest.
pub(crate) fn split(owned: &[String]) -> (Option<String>, Vec<String>) {
    let (mut fences, rest): (Vec<String>, _) = owned
        .iter()
        .cloned()
        .partition(|entry| entry.starts_with(PREFIX));
    (fences.pop(), rest)
}

fn parse(entry: &str) -> Option<(&str, &str)> {
    entry.strip_prefix(PREFIX)?.split_once('/')
}

/// Returns whether an inspected container is the fence of `name`.
pub(crate) fn is_fence(container: &Value, name: &str) -> bool {
    container["Config"]["Labels"][LABEL] == name
        && text(container, "/Name").trim_start_matches('/') == name
        && json::number(container, "/State/Pid") == 0
}

/// Returns the ID of the fence of `name`.
pub(crate) fn find(engine: &dyn Engine, name: &str) -> io::Result<Option<String>> {
    let labelled = engine.containers("label", &format!("{LABEL}={name}"))?;
    let fence = labelled.iter().find(|container| is_fence(container, name));
    Ok(fence.map(|fence| text(fence, "/Id").to_owned()))
}

/// Creates the fence of `entry`, unless it exists.
pub(crate) fn close(engine: &dyn Engine, entry: Option<&str>) -> io::Result<()> {
    let Some((image, name)) = entry.and_then(parse) else {
        return Ok(());
    };
    match engine.create_fence(name, image) {
        Err(error) if !matches!(find(engine, name), Ok(Some(_))) => Err(io::Error::other(format!(
            "nothing keeps a second {name} from starting here: {error}"
        ))),
        _ => Ok(()),
    }
}

/// Like [`close`], after a failed removal. If the container `id` still has the name, it gets another.
pub(crate) fn close_over(engine: &dyn Engine, entry: Option<&str>, id: &str) -> io::Result<()> {
    close(engine, entry).or_else(|error| {
        let ((_, name), foreground) = entry
            .and_then(parse)
            .zip(engine.foreground())
            .ok_or(error)?;
        foreground.retire(id, &format!("{name}-pmig-remains-{id:.12}"), &[])?;
        close(engine, entry)
    })
}

/// Removes the fence of `name`. Returns whether there was one.
pub(crate) fn remove(engine: &dyn Engine, name: &str) -> io::Result<bool> {
    find(engine, name)?.map_or(Ok(false), |id| engine.remove(&id, &[]).map(|()| true))
}

/// Frees the name for `container`, which arrives as `id`. Returns the entry by which an abort brings the fence back.
pub(crate) fn open_for(
    engine: &dyn Engine,
    container: &ContainerImage,
    id: &str,
    workspace: &Workspace,
) -> io::Result<Option<String>> {
    let Some(fence) = find(engine, &container.name)? else {
        return Ok(None);
    };
    let mut owned = container.owned();
    owned.extend(entry(container));
    workspace.will_create(engine.kind(), id, &owned)?;
    engine.remove(&fence, &[])?;
    Ok(entry(container))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_is_logged_beside_the_volumes() {
        let mut container = ContainerImage {
            engine: EngineKind::Docker,
            name: "web".into(),
            image: "0f".into(),
            ..ContainerImage::default()
        };
        let (fence, rest) = split(&["fence".into(), entry(&container).expect("an entry")]);
        assert_eq!(fence.as_deref().and_then(parse), Some(("0f", "web")));
        assert_eq!(rest, ["fence"]);
        container.engine = EngineKind::Lxc;
        assert_eq!(entry(&container), None);
    }

    #[test]
    fn no_other_container_is_taken_for_a_fence() {
        for (name, label, pid, expected) in [
            ("/web", "web", 0, true),
            ("web", "web", 0, true),
            ("web", "", 0, false),
            ("kept", "web", 0, false),
            ("web", "web", 7, false),
        ] {
            let container = serde_json::json!({ "Name": name, "State": { "Pid": pid }, "Config": { "Labels": { LABEL: label } } });
            assert_eq!(is_fence(&container, "web"), expected, "{container}");
        }
    }
}
