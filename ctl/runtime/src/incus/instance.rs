// SPDX-License-Identifier: GPL-2.0
//! An instance of Incus: what keeps it from moving, and the settings that pmig changes.

use crate::container::http::encoded;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::json;
use crate::container::json::text;
use crate::incus::api;
use crate::lxc::directory;
use pmig_host::file_systems::is_shared;
use pmig_host::view;
use serde_json::json;
use serde_json::Map;
use serde_json::Value;
use std::io;
use std::path::Path;

/// Holds a directory, or a symlink to one, for each container: `NAME`, or `PROJECT_NAME`.
pub(super) const CONTAINERS: &str = "/var/lib/incus/containers";
/// The mark.
pub(super) const MARK: &str = "user.pmig.migrating";
/// The keys that make up the restart policy.
const RESTART: [&str; 2] = ["boot.autostart", "boot.autorestart"];
/// Stands for a key that the instance itself does not set.
const UNSET: &str = "unset";
/// Storage drivers whose volumes other hosts have too.
const REMOTE: [&str; 3] = ["ceph", "lvmcluster", "linstor"];

/// An instance by its project and name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Instance<'a> {
    pub(super) project: &'a str,
    pub(super) name: &'a str,
}

impl<'a> Instance<'a> {
    /// Returns the instance in `directory`, if that is one of Incus.
    pub(super) fn at(directory: &'a Path) -> Option<Self> {
        let own = directory.strip_prefix(CONTAINERS).ok()?.to_str()?;
        let (project, name) = own.rsplit_once('_').unwrap_or(("default", own));
        Some(Self { project, name })
    }

    pub(super) fn of(id: &'a str) -> io::Result<Self> {
        Self::at(Path::new(id))
            .ok_or_else(|| io::Error::other(format!("{id} is no container of Incus")))
    }

    /// Returns the path of `object`, such as `profiles/default`, in its project.
    pub(super) fn beside(self, object: &str) -> String {
        format!("/1.0/{object}?project={}", encoded(self.project))
    }

    /// Returns its path, followed by `rest`.
    pub(super) fn url(self, rest: &str) -> String {
        self.beside(&format!("instances/{}{rest}", encoded(self.name)))
    }

    pub(super) fn get(self) -> io::Result<Option<Value>> {
        api::get(&self.url(""))
    }

    /// Sets these keys of the instance `own`, and unsets those whose value is empty.
    pub(super) fn set(self, own: &Value, config: Map<String, Value>) -> io::Result<()> {
        // A patch without the description erases that.
        let body = json!({ "config": config, "description": own["description"] });
        api::call(&format!("PATCH {}", self.url("")), Some(&body)).map(drop)
    }

    pub(super) fn set_state(self, action: &str) -> io::Result<()> {
        let body = json!({ "action": action, "force": action == "stop", "timeout": -1 });
        api::call(&format!("PUT {}", self.url("/state")), Some(&body)).map(drop)
    }

    /// Describes the container in `directory` with this `init`. `own` is the instance.
    pub(super) fn describe(
        self,
        own: &Value,
        directory: &Path,
        init: u32,
    ) -> io::Result<ContainerImage> {
        let values = RESTART.map(|key| own["config"][key].as_str().unwrap_or(UNSET));
        let sources = json::members(own, "/expanded_devices")
            .filter(|(_, one)| one["type"] == "disk" && one["required"] != "false");
        let sources = sources
            .map(|(_, one)| text(one, "/source"))
            .filter(|path| path.starts_with('/'));
        let odd = match self.obstacle(own)? {
            None if is_shared(&view::on_host(directory))? => {
                Some("its storage pool is on a shared file system".to_owned())
            }
            None => directory::obstacle(init, &directory.join(directory::ROOT))?
                .or(directory::copy_obstacle(directory)?),
            odd => odd,
        };
        Ok(ContainerImage {
            engine: EngineKind::Incus,
            id: directory.display().to_string(),
            name: self.name.to_owned(),
            odd,
            restart: values.join(":"),
            binds: sources.map(str::to_owned).collect(),
            storage: Storage::Copied,
            ..ContainerImage::default()
        })
    }

    /// Returns whether it has snapshots or backups, which Incus deletes with it.
    pub(super) fn has_snapshots(self) -> io::Result<bool> {
        let has = |kind: &str| {
            io::Result::Ok(
                !json::list(&api::get(&self.url(kind))?.unwrap_or_default(), "").is_empty(),
            )
        };
        Ok(has("/snapshots")? || has("/backups")?)
    }

    fn obstacle(self, own: &Value) -> io::Result<Option<String>> {
        let all = [
            (
                !["Running", "Ready"].contains(&text(own, "/status")),
                "it is frozen, or about to stop",
            ),
            (
                !["", "none"].contains(&text(own, "/location")),
                "it is in a cluster",
            ),
            (
                is_true(&own["expanded_config"]["security.protection.delete"]),
                "it has security.protection.delete",
            ),
            (self.has_snapshots()?, "it has snapshots or backups"),
        ];
        if let Some((_, text)) = all.iter().find(|(is_so, _)| *is_so) {
            return Ok(Some((*text).to_owned()));
        }
        for (name, device) in json::members(own, "/expanded_devices") {
            if let Some(what) = self.unsupported(device)? {
                return Ok(Some(format!("its device {name} is {what}")));
            }
        }
        Ok(None)
    }

    /// Says what a device is, unless the destination can create it.
    fn unsupported(self, device: &Value) -> io::Result<Option<String>> {
        let get = |kind: &str, key: &str| {
            api::call(
                &format!(
                    "GET {}",
                    self.beside(&format!("{kind}/{}", encoded(text(device, key))))
                ),
                None,
            )
        };
        let is_bridged = || {
            io::Result::Ok(match text(device, "/network") {
                "" => device["nictype"] == "bridged",
                _ => get("networks", "/network")?["type"] == "bridge",
            })
        };
        Ok(match text(device, "/type") {
            "none" => None,
            "disk" if device["path"] == "/" => REMOTE
                .contains(&text(&get("storage-pools", "/pool")?, "/driver"))
                .then(|| "in a remote storage pool".to_owned()),
            "disk" => {
                (!text(device, "/source").starts_with('/')).then(|| "a storage volume".to_owned())
            }
            "nic" => (!is_bridged()?).then(|| "not on a bridge".to_owned()),
            kind => Some(format!("of the type {kind}")),
        })
    }
}

/// As `util.IsTrue()` of Incus.
pub(super) fn is_true(value: &Value) -> bool {
    ["true", "1", "yes", "on"].contains(&value.as_str().unwrap_or("").to_lowercase().as_str())
}

/// Returns the keys that give an instance a restart policy; with `no`, the mark.
pub(super) fn restart_config(policy: &str) -> Map<String, Value> {
    let (values, mark) = match policy.split_once(':') {
        Some((start, restart)) => (
            [start, restart].map(|own| if own == UNSET { "" } else { own }),
            "",
        ),
        None => (["false"; 2], "true"),
    };
    let all = RESTART.into_iter().zip(values).chain([(MARK, mark)]);
    all.map(|(key, value)| (key.to_owned(), value.into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_names_the_project() {
        let at = |path| Instance::at(Path::new(path)).map(|own| (own.project, own.name));
        assert_eq!(
            at("/var/lib/incus/containers/web"),
            Some(("default", "web"))
        );
        assert_eq!(
            at("/var/lib/incus/containers/a_b_web"),
            Some(("a_b", "web"))
        );
        assert_eq!(at("/var/lib/lxc/web"), None);
    }

    #[test]
    fn a_restart_policy_replaces_the_mark() {
        let of = |policy| Value::from(restart_config(policy));
        assert_eq!(
            of("no"),
            json!({ "boot.autostart": "false", "boot.autorestart": "false", MARK: "true" })
        );
        assert_eq!(
            of("unset:true"),
            json!({ "boot.autostart": "", "boot.autorestart": "true", MARK: "" })
        );
    }
}
