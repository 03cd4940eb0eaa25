// SPDX-License-Identifier: GPL-2.0
//! Describes a running podman container, and finds what podman could not recreate.

use crate::container::foreground::Foreground;
use crate::container::foreground::DEPUTY_MARK;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::json;
use crate::container::json::list;
use crate::container::json::text;
use crate::container::oci;
use crate::container::volumes;
use crate::podman::cli::Podman;
use crate::podman::container;
use crate::podman::foreground;
use crate::podman::pod::Pod;
use crate::podman::rootless;
use crate::podman::unit;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::stat::Stat;
use serde_json::Value;
use std::io;

impl Podman {
    /// Returns the container whose init process is `pid`, rootful or rootless.
    pub(crate) fn find_any(pid: u32) -> io::Result<Option<Container>> {
        let stat = Stat::read(pid).unless_gone()?;
        let Some(monitor) = stat.and_then(|stat| stat.ppid()) else {
            return Ok(None);
        };
        let Some((podman, id)) = rootless::of_monitor(monitor)? else {
            return Ok(None);
        };
        let Some(known) = podman.inspect_if_known(&id, "json")? else {
            return Ok(None);
        };
        let known: Value = serde_json::from_str(&known)?;
        let is_it = |own: &&Value| own["State"]["Pid"] == pid;
        let found = known.get(0).filter(is_it);
        found
            .map(|own| podman.describe(own, (pid, monitor)))
            .transpose()
    }

    fn describe(self, own: &Value, (pid, monitor): (u32, u32)) -> io::Result<Container> {
        let (id, pod) = (text(own, "/Id"), Pod::of(self, own)?);
        let unit = match self.user {
            None => unit::of(own, monitor)?,
            Some(_) => None,
        };
        let odd = match self.user {
            Some(_) => rootless::unsupported(own, pid)?,
            None => view::namespace(pid, "user")?
                .is_some_and(|own| own != u64::from(HostNamespaces::own().user))
                .then_some("it is root's, and has a user namespace: --userns, --uidmap"),
        };
        let odd = odd
            .or_else(|| unsupported(own, unit.is_some(), pod.as_ref()))
            .map(str::to_owned);
        let infra = pod
            .as_ref()
            .filter(|pod| pod.shares("ipc"))
            .and_then(Pod::running_infra);
        let is_apart = infra.map_or(Ok(false), |infra| {
            io::Result::Ok(shared_memory(infra)? != shared_memory(pid)?)
        })?;
        let odd = odd.or_else(|| {
            is_apart.then(|| "it has another IPC namespace or /dev/shm than its pod".to_owned())
        });
        let (volumes, uncopied) = volumes::locate(own)?;
        let odd = odd
            .map_or_else(|| self.unsupported_volume(own), |odd| Ok(Some(odd)))?
            .or(uncopied);
        let [input, output, errors] = match odd {
            None => self.with_state(id, |state| state.pipes())?,
            Some(_) => [0; 3],
        };
        let (siblings, sibling_pids) = pod
            .as_ref()
            .map(|pod| pod.others(self, id))
            .transpose()?
            .unwrap_or_default();
        let mut container = Container {
            image: ContainerImage {
                engine: self.engine_kind(),
                id: id.to_owned(),
                image: text(own, "/Image").to_owned(),
                name: text(own, "/Name").to_owned(),
                odd,
                restart: json::restart_policy(own),
                volumes: container::volumes(own),
                unit,
                ports: container::ports(pod.as_ref().map_or(own, |pod| &pod.infra)),
                input,
                outputs: [output, errors],
                is_ephemeral: json::is_set(own, "/HostConfig/AutoRemove"),
                changes: text(own, "/GraphDriver/Data/UpperDir").into(),
                pod: pod.as_ref().map(|pod| pod.name().to_owned()),
                siblings,
                sibling_pids,
                shares_ipc: infra.is_some() && !is_apart,
                infra: pod.as_ref().and_then(Pod::running_infra),
                addresses: self
                    .user
                    .map_or(Ok(Vec::new()), |_| rootless::addresses(pid))?,
                ..ContainerImage::default()
            },
            monitor,
            volumes,
            log: None,
        };
        // A relay attaches, and conmon closes stdin when that ends. A client that only waits must not cause that.
        container.image.is_attached = container.image.unit.is_none()
            && match own["Config"]["OpenStdin"] == true {
                true => foreground::has_client(monitor)?,
                false => self.is_awaited(&container.image, monitor)?,
            };
        Ok(container)
    }

    fn unsupported_volume(self, own: &Value) -> io::Result<Option<String>> {
        let names = container::volumes(own);
        let private = self.private_volumes(text(own, "/Id"), &names)?;
        Ok(names.iter().find_map(|name| {
            let Some(volume) = private.iter().find(|volume| volume["Name"] == **name) else {
                return Some(format!("its volume {name} is shared"));
            };
            let is_usual =
                volume["Driver"] == "local" && json::members(volume, "/Options").next().is_none();
            (!is_usual).then(|| format!("its volume {name} has a custom driver or options"))
        }))
    }
}

/// Identifies the IPC namespace and the `/dev/shm` of a process.
fn shared_memory(pid: u32) -> io::Result<(Option<u64>, Option<String>)> {
    let own = mountinfo::of(&pid.to_string())?
        .into_iter()
        .find(|one| one.point == b"/dev/shm");
    Ok((view::namespace(pid, "ipc")?, own.map(|own| own.device)))
}

fn unsupported(own: &Value, has_unit: bool, pod: Option<&Pod>) -> Option<&'static str> {
    let is_other = |id: &Value| pod.is_none_or(|pod| pod.infra["Id"] != *id);
    let runtime = text(own, "/OCIRuntime");
    let all = [
        (own["IsInfra"] == true, "it is the infra container of a pod"),
        (
            list(own, "/Dependencies").iter().any(is_other),
            "it depends on another container",
        ),
        (
            text(own, "/GraphDriver/Name") != "overlay",
            "its storage driver is not overlay",
        ),
        (
            !oci::RUNTIMES.iter().any(|(name, ..)| *name == runtime),
            "its runtime is neither crun nor runc",
        ),
        // podman would also do that while the container is frozen.
        (
            !["", "none"].contains(&text(own, "/Config/HealthcheckOnFailureAction")),
            "podman stops or restarts it when it is unhealthy: --health-on-failure",
        ),
        (
            has_unit && pod.is_some(),
            "it is both in a pod and a systemd service",
        ),
        (
            !has_unit && !text(own, "/Config/Labels/PODMAN_SYSTEMD_UNIT").is_empty(),
            "it belongs to a systemd service that is no quadlet of root",
        ),
        (
            text(own, "/Name").contains(DEPUTY_MARK),
            "it is the deputy of a container that has left",
        ),
    ];
    let found = all
        .into_iter()
        .find(|(is_so, _)| *is_so)
        .map(|(_, what)| what);
    found.or_else(|| pod?.unsupported())
}
