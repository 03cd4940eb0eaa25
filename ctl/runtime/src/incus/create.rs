// SPDX-License-Identifier: GPL-2.0
//! Creates an instance whose init is a placeholder.

use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::json;
use crate::container::json::text;
use crate::container::networks::Provided;
use crate::container::transfer::Parts;
use crate::container::workspace::Workspace;
use crate::incus::api;
use crate::incus::instance;
use crate::incus::instance::Instance;
use crate::incus::networks::reconnect;
use crate::lxc::directory;
use crate::lxc::hooks;
use crate::lxc::hooks::Hooks;
use serde_json::json;
use serde_json::Map;
use serde_json::Value;
use std::io;
use std::path::Path;

const RAW: &str = "raw.lxc";
/// In `raw.lxc`, all from this line on is pmig's.
const BEGIN: &str = "\n# pmig\n";
/// The ID map of the files on disk, which is empty with an idmapped mount.
const DISK_MAP: &str = "volatile.last_state.idmap";

/// Returns the key that takes the hooks out of the instance `own`, if it has them.
pub(super) fn without_hooks(own: &Value) -> Option<(String, Value)> {
    let (before, _) = own["config"][RAW].as_str()?.split_once(BEGIN)?;
    Some((RAW.to_owned(), before.into()))
}

fn with_hooks(own: &Value, hooks: &Hooks) -> io::Result<String> {
    let (local, all) = (
        own["config"][RAW].as_str(),
        own["expanded_config"][RAW].as_str().unwrap_or(""),
    );
    let all = all.split(BEGIN).next().unwrap_or(all);
    // The instance's key hides that of a profile.
    let [before, after] = if local.is_some() {
        [all, ""]
    } else {
        ["", all]
    };
    let (pre_start, start) = (
        hooks.command(hooks::PRE_START)?,
        hooks.command(hooks::START)?,
    );
    Ok(format!(
        "{before}{BEGIN}{after}\nlxc.hook.pre-start = {pre_start}\nlxc.hook.start-host = {start}"
    ))
}

/// Returns whether a key describes one run of an instance on one host.
fn is_transient(key: &str) -> bool {
    let is_state = key.contains(".last_state.") && key != DISK_MAP;
    key.starts_with("volatile.")
        && (is_state || key.ends_with(".host_name") || key.starts_with("volatile.idmap."))
}

/// Returns a key or device that the profiles of this host make different.
fn difference<'a>(source: &'a Value, here: &'a Value) -> Option<&'a String> {
    let differing = |part: &'static str| {
        let keys = json::members(source, part)
            .chain(json::members(here, part))
            .map(|(key, _)| key);
        keys.filter(move |key| {
            let [mut one, mut other] = [source, here].map(|own| {
                own.pointer(part)
                    .map_or(Value::Null, |all| all[key.as_str()].clone())
            });
            // The pool of the root disk is each host's own choice.
            for device in [&mut one, &mut other]
                .into_iter()
                .filter_map(Value::as_object_mut)
            {
                device.remove("pool");
            }
            one != other
        })
    };
    let is_own = |key: &&String| {
        !key.starts_with("volatile.") && !instance::restart_config("no").contains_key(*key)
    };
    differing("/expanded_config")
        .filter(is_own)
        .chain(differing("/expanded_devices"))
        .next()
}

/// Creates the stopped instance with the mark, and with an empty root file system.
fn define(one: &ContainerImage, source: &Value, workspace: &Workspace) -> io::Result<()> {
    let instance = Instance::of(&one.id)?;
    let config = json::members(source, "/config").filter(|(key, _)| !is_transient(key));
    let mut config: Map<String, Value> = config
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    config.extend(instance::restart_config("no"));
    let mut body = json!({ "name": instance.name, "type": "container", "source": { "type": "none" }, "config": config });
    for key in [
        "architecture",
        "description",
        "devices",
        "ephemeral",
        "profiles",
    ] {
        body[key] = source[key].clone();
    }
    workspace.will_create(EngineKind::Incus, &one.id, &one.owned())?;
    let created = api::call(
        &format!("POST {}", instance.beside("instances")),
        Some(&body),
    );
    // Another migration has taken the name meanwhile.
    if created
        .as_ref()
        .is_err_and(|error| error.to_string().contains("already exists"))
    {
        workspace.has_not_created()?;
    }
    created.map(drop)
}

/// Returns the PID of the placeholder.
pub(super) fn create(
    one: &ContainerImage,
    parts: Parts<'_>,
    networks: &[Provided],
    workspace: &Workspace,
) -> io::Result<u32> {
    let (instance, mut source): (_, Value) = (
        Instance::of(&one.id)?,
        serde_json::from_slice(parts.archive)?,
    );
    let is_copied = one.storage == Storage::Copied;
    if is_copied {
        reconnect(&mut source, networks)?;
        define(one, &source, workspace)?;
    }
    let get = || api::call(&format!("GET {}", instance.url("")), None);
    let (own, hooks) = (get()?, Hooks::new(workspace)?);
    if own["config"]["volatile.uuid"] != source["config"]["volatile.uuid"] {
        return Err(io::Error::other(format!(
            "{} is another instance than the saved one",
            one.name
        )));
    }
    if let Some(key) = difference(&source, &own).filter(|_| is_copied) {
        return Err(io::Error::other(format!(
            "the profiles of Incus on this host give the container another {key}"
        )));
    }
    let mut config = Map::from_iter([(RAW.to_owned(), with_hooks(&own, &hooks)?.into())]);
    // Otherwise the templates for a new instance would overwrite its files.
    config.insert(
        "volatile.apply_template".to_owned(),
        text(&source, "/config/volatile.apply_template").into(),
    );
    instance.set(&own, config)?;
    let fill = || match is_copied {
        true => directory::fill(Path::new(&one.id), parts, workspace),
        false => Ok(()),
    };
    let init = hooks.serve((one, workspace), || instance.set_state("start"), fill)?;
    // Incus has shifted the IDs of the root file system while that was empty.
    match !is_copied || get()?["config"][DISK_MAP] == source["config"][DISK_MAP] {
        true => Ok(init),
        false => Err(io::Error::other(
            "the storage pool of this host lacks idmapped mounts, or Incus has another ID map here",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_profiles_change_is_a_difference() {
        let instance = |memory: Value, pool: &str, bridge: &str| {
            json!({
                "expanded_config": { "limits.memory": memory, "volatile.eth0.host_name": pool, "boot.autostart": pool },
                "expanded_devices": { "root": { "pool": pool }, "eth0": { "parent": bridge } },
            })
        };
        let source = instance("1GiB".into(), "one", "br0");
        let of = |here: Value| difference(&source, &here).cloned();
        assert_eq!(of(instance("1GiB".into(), "other", "br0")), None);
        assert_eq!(
            of(instance(Value::Null, "one", "br0")).as_deref(),
            Some("limits.memory")
        );
        assert_eq!(
            of(instance("1GiB".into(), "one", "br1")).as_deref(),
            Some("eth0")
        );
    }
}
