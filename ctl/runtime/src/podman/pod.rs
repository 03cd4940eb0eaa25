// SPDX-License-Identifier: GPL-2.0
//! A pod. The destination creates it anew, with its own infra container, when the first of its containers arrives.

use crate::container::json;
use crate::container::json::list;
use crate::container::json::text;
use crate::podman::cli::Podman;
use crate::podman::container;
use crate::podman::rootless;
use pmig_host::process_tree;
use pmig_sys::procfs;
use serde::Deserialize;
use serde::Serialize;
use serde_json::Value;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// The options of `podman pod create` that take a value of `podman pod inspect`, or each of a list.
const OPTIONS: [(&str, &str); 15] = [
    ("name", "/Name"),
    ("hostname", "/Hostname"),
    ("exit-policy", "/ExitPolicy"),
    ("restart", "/RestartPolicy"),
    ("cgroup-parent", "/CgroupParent"),
    ("memory", "/memory_limit"),
    ("memory-swap", "/memory_swap"),
    ("cpu-shares", "/cpu_shares"),
    ("cpuset-cpus", "/cpuset_cpus"),
    ("cpuset-mems", "/cpuset_mems"),
    ("blkio-weight", "/blkio_weight"),
    ("add-host", "/InfraConfig/HostAdd"),
    ("dns", "/InfraConfig/DNSServer"),
    ("dns-search", "/InfraConfig/DNSSearch"),
    ("dns-option", "/InfraConfig/DNSOption"),
];
/// Those without a value.
const SWITCHES: [(&str, &str); 3] = [
    ("no-hosts", "/InfraConfig/NoManageHosts"),
    ("no-hostname", "/InfraConfig/NoManageHostname"),
    ("dns=none", "/InfraConfig/NoManageResolvConf"),
];
/// What differs in a pod that was created anew. The addresses are compared with the network namespace.
const OF_INSTANCE: [&str; 12] = [
    "Id",
    "Created",
    "CreateCommand",
    "State",
    "CgroupPath",
    "InfraContainerID",
    "NumContainers",
    "Containers",
    "LockNumber",
    "StaticIP",
    "StaticMAC",
    "InfraConfig",
];

/// What podman tells about a pod and its infra container.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Pod {
    pod: Value,
    pub(super) infra: Value,
}

fn first(answer: &str) -> io::Result<Value> {
    Ok(serde_json::from_str::<Value>(answer)?
        .get(0)
        .cloned()
        .unwrap_or_default())
}

impl Pod {
    /// Returns the pod of a container, if it has one.
    pub(super) fn of(podman: Podman, container: &Value) -> io::Result<Option<Self>> {
        let id = text(container, "/Pod");
        (!id.is_empty())
            .then(|| Self::named(podman, id))
            .transpose()
    }

    pub(super) fn named(podman: Podman, name: &str) -> io::Result<Self> {
        let pod = first(&podman.run(&["pod", "inspect", "--", name])?)?;
        let infra = match text(&pod, "/InfraContainerID") {
            "" => Value::Null,
            id => first(&podman.inspect_with(id, "json")?)?,
        };
        Ok(Self { pod, infra })
    }

    pub(super) fn name(&self) -> &str {
        text(&self.pod, "/Name")
    }

    /// Returns the PID of its infra container.
    pub(super) fn running_infra(&self) -> Option<u32> {
        u32::try_from(self.infra["State"]["Pid"].as_u64()?)
            .ok()
            .filter(|pid| *pid != 0)
    }

    /// Returns where the `/dev/shm` of its started infra container is mounted: in the OCI bundle.
    pub(super) fn shared_memory(&self) -> io::Result<PathBuf> {
        match text(&self.infra, "/OCIConfigPath") {
            "" => Err(io::Error::other(format!(
                "the pod {} has not been started",
                self.name()
            ))),
            config => Ok(Path::new(config).with_file_name("shm")),
        }
    }

    /// Returns whether its containers share this kind of namespace.
    pub(super) fn shares(&self, kind: &str) -> bool {
        list(&self.pod, "/SharedNamespaces")
            .iter()
            .any(|one| one == kind)
    }

    /// Returns the IDs of its containers, except for its infra container and `id`, and the PIDs of those that run.
    pub(super) fn others(&self, podman: Podman, id: &str) -> io::Result<(Vec<String>, Vec<u32>)> {
        let all = list(&self.pod, "/Containers")
            .iter()
            .map(|one| text(one, "/Id"));
        let mut ids: Vec<&str> = all
            .filter(|one| *one != id && self.infra["Id"] != *one)
            .collect();
        if ids.is_empty() {
            return Ok(Default::default());
        }
        ids.sort_unstable();
        let pids = podman.run(
            &[
                &["container", "inspect", "--format={{.State.Pid}}", "--"],
                &ids[..],
            ]
            .concat(),
        )?;
        let pids = pids
            .lines()
            .map(|line| line.parse().map_err(io::Error::other));
        let mut pids = pids.collect::<io::Result<Vec<u32>>>()?;
        pids.retain(|pid| *pid != 0);
        Ok((ids.into_iter().map(str::to_owned).collect(), pids))
    }

    /// Returns why it cannot be recreated, if it cannot.
    pub(super) fn unsupported(&self) -> Option<&'static str> {
        let all = [
            (
                self.running_infra().is_none(),
                "its pod has no running infra container",
            ),
            (
                list(&self.pod, "/Containers")
                    .iter()
                    .any(|one| one["State"] != "running"),
                "its pod has a container that does not run",
            ),
            (
                ["pid", "cgroup", "user"]
                    .iter()
                    .any(|kind| self.shares(kind)),
                "its pod shares a PID, cgroup or user namespace",
            ),
            (
                !list(&self.pod, "/mounts").is_empty() || !list(&self.pod, "/devices").is_empty(),
                "its pod has volumes or devices",
            ),
        ];
        all.into_iter()
            .find(|(is_so, _)| *is_so)
            .map(|(_, what)| what)
    }

    /// Returns the options of `podman pod create`.
    fn options(&self) -> Vec<String> {
        let word = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        let mut all = Vec::new();
        for (name, pointer) in OPTIONS {
            let values = match self.pod.pointer(pointer) {
                Some(Value::Array(values)) => values.iter().collect(),
                value => Vec::from_iter(value.filter(|own| !own.is_null() && *own != "")),
            };
            all.extend(
                values
                    .into_iter()
                    .map(|value| format!("--{name}={}", word(value))),
            );
        }
        let switches = SWITCHES
            .iter()
            .filter(|(_, pointer)| json::is_set(&self.pod, pointer));
        all.extend(switches.map(|(name, _)| format!("--{name}")));
        let shared: Vec<String> = list(&self.pod, "/SharedNamespaces")
            .iter()
            .map(word)
            .collect();
        all.push(format!("--share={}", shared.join(",")));
        if let Some((quota, period)) = self.pod["cpu_quota"]
            .as_f64()
            .zip(self.pod["cpu_period"].as_f64())
        {
            all.push(format!("--cpus={}", quota / period));
        }
        all.extend(
            self.infra["HostConfig"]["ShmSize"]
                .as_u64()
                .map(|size| format!("--shm-size={size}")),
        );
        all.extend(
            json::members(&self.pod, "/Labels")
                .map(|(name, value)| format!("--label={name}={}", word(value))),
        );
        for (port, bindings) in json::members(&self.pod, "/InfraConfig/PortBindings") {
            all.extend(list(bindings, "").iter().map(|one| {
                let address = match text(one, "/HostIp") {
                    // That is how podman shows none, which stands for IPv6 as well.
                    "" | "0.0.0.0" => String::new(),
                    address if address.contains(':') => format!("[{address}]:"),
                    address => format!("{address}:"),
                };
                format!("--publish={address}{}:{port}", text(one, "/HostPort"))
            }));
        }
        all.extend(self.networks().iter().map(|one| format!("--network={one}")));
        all
    }

    /// Returns the values of `--network` that give it its addresses again.
    fn networks(&self) -> Vec<String> {
        let mode = text(&self.infra, "/HostConfig/NetworkMode");
        if mode != "bridge" {
            let options = self.pod["InfraConfig"]["NetworkOptions"][mode]
                .as_array()
                .into_iter()
                .flatten();
            let options: Vec<&str> = options.filter_map(Value::as_str).collect();
            return vec![[mode, &options.join(",")]
                .join(":")
                .trim_end_matches(':')
                .to_owned()];
        }
        let each = json::members(&self.infra, json::NETWORKS).map(|(name, own)| {
            let settings = [
                ("ip", "/IPAddress"),
                ("ip6", "/GlobalIPv6Address"),
                ("mac", "/MacAddress"),
            ];
            let settings = settings
                .map(|(key, pointer)| (key, text(own, pointer)))
                .into_iter();
            // podman adds the short ID of the infra container and the hostname itself.
            let is_given = |alias: &&str| {
                !text(&self.infra, "/Id").starts_with(alias) && self.pod["Hostname"] != *alias
            };
            let aliases = list(own, "/Aliases")
                .iter()
                .filter_map(Value::as_str)
                .filter(is_given);
            let all = settings
                .filter(|(_, value)| !value.is_empty())
                .chain(aliases.map(|alias| ("alias", alias)));
            format!(
                "{name}:{}",
                all.map(|(key, value)| format!("{key}={value}"))
                    .collect::<Vec<_>>()
                    .join(",")
            )
        });
        each.collect()
    }

    /// Returns the name of a setting in which `other` differs.
    fn difference<'a>(&'a self, other: &'a Self) -> Option<&'a String> {
        ["", "/InfraConfig"].into_iter().find_map(|pointer| {
            let names = json::members(&self.pod, pointer).chain(json::members(&other.pod, pointer));
            let mut names = names
                .map(|(name, _)| name)
                .filter(|name| !OF_INSTANCE.contains(&name.as_str()));
            names.find(|name| self.setting(pointer, name) != other.setting(pointer, name))
        })
    }

    /// podman lists the members of a set in any order.
    fn setting(&self, parent: &str, name: &str) -> Vec<String> {
        let mut all = match self.pod.pointer(&format!("{parent}/{name}")) {
            Some(Value::Array(values)) => values.iter().map(Value::to_string).collect(),
            Some(Value::Object(own)) if own.is_empty() => Vec::new(),
            None | Some(Value::Null) => Vec::new(),
            Some(value) => vec![value.to_string()],
        };
        all.sort();
        all
    }

    /// Creates it on this host, without its container. Its infra container is not started.
    pub(super) fn create(&self, podman: Podman) -> io::Result<()> {
        let options = self.options();
        let words = ["pod", "create"]
            .into_iter()
            .chain(options.iter().map(String::as_str));
        podman.run(&words.collect::<Vec<_>>())?;
        match self.difference(&Self::named(podman, self.name())?) {
            Some(name) => Err(io::Error::other(format!(
                "podman cannot give the pod {} its {name} again",
                self.name()
            ))),
            None => Ok(()),
        }
    }
}

/// Returns the inits of all containers in the pod of the container whose init is `pid`; none if it has no siblings. The first
/// is the one that should bring what they share.
pub fn inits(pid: u32) -> io::Result<Vec<u32>> {
    let Some((podman, id)) = process_tree::parent(pid)
        .map(rootless::of_monitor)
        .transpose()?
        .flatten()
    else {
        return Ok(Vec::new());
    };
    let Some(own) = podman
        .inspect_if_known(&id, "json")?
        .as_deref()
        .map(first)
        .transpose()?
    else {
        return Ok(Vec::new());
    };
    let pod = Pod::of(podman, &own)?.filter(|pod| {
        own["State"]["Pid"] == pid && own["IsInfra"] != true && pod.unsupported().is_none()
    });
    let mut all = pod.map_or(Ok(Vec::new()), |pod| {
        Ok::<_, io::Error>(pod.others(podman, &id)?.1)
    })?;
    if !all.is_empty() {
        all.insert(0, pid);
        all.sort_by_cached_key(|init| !maps_shared_memory(*init));
    }
    Ok(all)
}

/// Returns whether a container is seen to use `/dev/shm` or System V shared memory. A wrong answer only leads to a refusal.
fn maps_shared_memory(init: u32) -> bool {
    let maps = |pid| procfs::read_to_string(procfs::path::of(pid, "maps")).unwrap_or_default();
    let mut all = process_tree::below(&[init])
        .unwrap_or_default()
        .into_iter()
        .map(maps);
    all.any(|maps| maps.contains(" /dev/shm/") || maps.contains(" /SYSV"))
}

impl Podman {
    /// Returns the containers of the pod `name` but its infra container; `None` if there is no such pod.
    pub(super) fn members_of(self, name: &str) -> io::Result<Option<Vec<String>>> {
        if !container::is_listed(&self.run(&["pod", "ps", "--format={{.Name}}"])?, name) {
            return Ok(None);
        }
        let pod = first(&self.run(&["pod", "inspect", "--", name])?)?;
        let all = list(&pod, "/Containers")
            .iter()
            .filter(|one| one["Id"] != pod["InfraContainerID"]);
        Ok(Some(all.map(|one| text(one, "/Id").to_owned()).collect()))
    }

    /// Removes a pod, unless it is gone or has got another container.
    pub(super) fn remove_empty_pod(self, name: &str) -> io::Result<()> {
        let remove = || {
            let all = self.run(&["pod", "ps", "--format={{.Name}}/{{.NumberOfContainers}}"])?;
            match container::is_listed(&all, &format!("{name}/1")) {
                true => self
                    .run(&["pod", "rm", "--force", "--time=0", "--", name])
                    .map(drop),
                false => Ok(()),
            }
        };
        // The migration of a sibling may be removing it too.
        remove().or_else(|_| remove())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod() -> Pod {
        Pod {
            pod: json!({
                "Id": "98", "Name": "web", "Hostname": "", "Labels": {"a": "b"}, "memory_limit": 4096, "SharedNamespaces": ["uts", "net"],
                "InfraConfig": {"PortBindings": {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "81"}, {"HostIp": "::1", "HostPort": "82"}]},
                    "HostAdd": ["x:1.2.3.4"], "DNSServer": null, "NoManageHosts": false},
            }),
            infra: json!({
                "Id": "4f95", "HostConfig": {"NetworkMode": "bridge"},
                "NetworkSettings": {"Networks": {"lan": {"IPAddress": "10.88.0.2", "GlobalIPv6Address": "", "Aliases": ["4f9", "db"]}}},
            }),
        }
    }

    #[test]
    fn a_pod_is_created_with_its_settings_and_addresses() {
        let expected = "--name=web --memory=4096 --add-host=x:1.2.3.4 --share=uts,net --label=a=b --publish=81:80/tcp \
                        --publish=[::1]:82:80/tcp --network=lan:ip=10.88.0.2,alias=db";
        assert_eq!(pod().options().join(" "), expected);
    }

    #[test]
    fn a_setting_that_is_lost_is_named() {
        let (old, mut new) = (pod(), pod());
        (new.pod["Id"], new.pod["SharedNamespaces"]) = (json!("77"), json!(["net", "uts"]));
        assert_eq!(old.difference(&new), None);
        new.pod["InfraConfig"]["HostAdd"] = Value::Null;
        assert_eq!(old.difference(&new).map(String::as_str), Some("HostAdd"));
    }
}
