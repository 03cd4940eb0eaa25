// SPDX-License-Identifier: GPL-2.0
//! Compose projects of root's Docker and podman, which exist only as labels.

use crate::container::foreground::DEPUTY_MARK;
use crate::container::image::EngineKind;
use crate::container::json;
use crate::container::json::text;
use crate::docker::shim;
use crate::engines::Dispatch;
use crate::podman::rootless;
use pmig_core::obstacle::source::CONTAINER_KIND;
use pmig_core::obstacle::source::CONTAINER_STAYS;
use pmig_host::found::Found;
use pmig_host::process_tree;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_sys::gone::UnlessGone;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The label with the name of the project.
const PROJECT: &str = "com.docker.compose.project";

pub(crate) fn label<'a>(container: &'a Value, name: &str) -> &'a str {
    text(
        container,
        &format!("/Config/Labels/com.docker.compose.{name}"),
    )
}

/// Returns the project of an inspected container. An image that Compose has built passes on the name, but no hash.
pub(crate) fn project(container: &Value) -> Option<&str> {
    let is_member = !label(container, "config-hash").is_empty()
        && !text(container, "/Name").contains(DEPUTY_MARK);
    Some(label(container, "project")).filter(|name| is_member && !name.is_empty())
}

pub(crate) fn init(container: &Value) -> Option<u32> {
    Some(json::number(container, "/State/Pid") as u32).filter(|pid| *pid != 0)
}

/// Inspects the containers of the project `name`, also the stopped ones.
pub(crate) fn containers(kind: EngineKind, name: &str) -> io::Result<Vec<Value>> {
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

/// Returns the Compose files of a container's project, its `.env`, and the files that they name by a relative path, as
/// `env_file` and `include` do.
fn files(container: &Value) -> io::Result<BTreeSet<PathBuf>> {
    let directory = Path::new(label(container, "project.working_dir"));
    let listed = |name| {
        label(container, name)
            .split(',')
            .map(|path| directory.join(path))
    };
    let is_file = |path: &PathBuf| path.is_absolute() && path.is_file();
    let mut found =
        BTreeSet::from_iter(listed("project.environment_file").chain([directory.join(".env")]));
    for path in listed("project.config_files").filter(is_file) {
        let content = fs::read(&path)?;
        let content = String::from_utf8_lossy(&content);
        let lines = content.lines().filter_map(|line| line.split('#').next());
        let words = lines.flat_map(|line| line.split(|letter| " \t\"'[]{},".contains(letter)));
        found.extend(
            words
                .filter(|word| !word.starts_with('/'))
                .map(|word| directory.join(word).components().collect()),
        );
        found.insert(path);
    }
    found.retain(is_file);
    Ok(found)
}

/// Returns the files of the project of an inspected container, and an obstacle for each container that stays with data. The first
/// running member has them for all.
pub(crate) fn belongings(
    kind: EngineKind,
    container: &Value,
) -> io::Result<(Vec<DataItem>, Vec<Found>)> {
    let all = project(container).map_or(Ok(Vec::new()), |name| containers(kind, name))?;
    belongings_among(container, &all)
}

fn belongings_among(container: &Value, all: &[Value]) -> io::Result<(Vec<DataItem>, Vec<Found>)> {
    let (running, stopped): (Vec<&Value>, Vec<&Value>) =
        all.iter().partition(|member| init(member).is_some());
    if running
        .first()
        .is_none_or(|first| first["Id"] != container["Id"])
    {
        return Ok(Default::default());
    }
    let (mut paths, mut mounted) = (BTreeSet::new(), Vec::new());
    for member in &running {
        paths.extend(files(member)?);
        for mount in json::mounts(member, "bind") {
            // A mount of the root directory is not copied.
            mounted.extend(
                fs::canonicalize(text(mount, "/Source"))
                    .unless_gone()?
                    .filter(|source| source.parent().is_some()),
            );
        }
    }
    let mut items = Vec::new();
    for path in paths {
        let target = fs::canonicalize(&path)?;
        if !mounted.iter().any(|source| target.starts_with(source)) {
            items.push(DataItem {
                path,
                is_file: true,
                treatment: Treatment::Copied,
                reason: "a file of its Compose project".into(),
                ..DataItem::default()
            });
        }
    }
    let is_stranded = |volume: &&Value| {
        let mut brought = running
            .iter()
            .flat_map(|member| json::mounts(member, "volume"));
        let is_empty =
            fs::read_dir(text(volume, "/Source")).is_ok_and(|mut entries| entries.next().is_none());
        !is_empty && brought.all(|other| other["Name"] != volume["Name"])
    };
    let obstacle = |member: &Value| {
        let name = text(member, "/Name").trim_start_matches('/');
        if let Some(volume) = json::mounts(member, "volume").find(is_stranded) {
            let volume = text(volume, "/Name");
            return Some(Found::new(&CONTAINER_KIND, format!("{name} (stopped, so its volume {volume} would stay: start or remove the container)")));
        }
        let volumes = json::mounts(member, "volume").map(|mount| text(mount, "/Name"));
        let binds = json::mounts(member, "bind").map(|mount| text(mount, "/Source"));
        let binds = binds.filter(|path| {
            !mounted
                .iter()
                .any(|source| Path::new(path).starts_with(source))
        });
        let data = Vec::from_iter(volumes.chain(binds)).join(", ");
        (!data.is_empty()).then(|| Found::new(&CONTAINER_STAYS, format!("{name} (with {data})")))
    };
    Ok((items, stopped.into_iter().filter_map(obstacle).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_first_member_brings_the_files_and_names_what_stays() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let at = |name: &str| top.path().join(name);
        for name in [".env", "db.env", "notes", "mounted", "compose.yaml"] {
            fs::write(
                at(name),
                "env_file: [./db.env, mounted] # notes\ncommand: /bin/sh",
            )?;
        }
        let labels = json!({ "com.docker.compose.project.working_dir": top.path(), "com.docker.compose.project.config_files": at("compose.yaml") });
        let member = |name: &str, pid: u32, mount: Value| json!({ "Id": name, "Name": name, "State": { "Pid": pid }, "Config": { "Labels": labels }, "Mounts": [mount] });
        fs::create_dir(at("dumps"))?;
        let all = [
            member(
                "backup",
                0,
                json!({ "Type": "volume", "Name": "dumps", "Source": at("dumps") }),
            ),
            member("db", 7, Value::Null),
            member("web", 8, json!({ "Type": "bind", "Source": at("mounted") })),
        ];
        let (items, notes) = belongings_among(&all[1], &all)?;
        assert_eq!(
            Vec::from_iter(items.into_iter().map(|item| item.path)),
            [".env", "compose.yaml", "db.env"].map(at)
        );
        assert_eq!(
            (notes[0].obstacle.code, notes[0].object.as_str()),
            ("container-stays", "backup (with dumps)")
        );
        assert!(belongings_among(&all[2], &all)?.0.is_empty());
        fs::write(at("dumps/monday"), "rows")?;
        let refusal = belongings_among(&all[1], &all)?.1.remove(0);
        assert!(refusal.refuses() && refusal.object.contains("volume dumps"));
        Ok(())
    }
}
