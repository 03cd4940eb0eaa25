// SPDX-License-Identifier: GPL-2.0
//! Keeps a supervisor from starting a container again after it has left.
//!
//! Any program can be one, so no client may see the container end: it gets a [deputy](super::attach), or the move is refused.
//! A systemd service that cannot [migrate with it](super::unit) and is known to restart is refused even so, since its client also ends when the container is restarted
//! on its new host.

use crate::activation::INVOCATIONS;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::engines::Dispatch;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::obstacles::triggers;
use crate::systemd::service;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::process;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Returns the obstacles for the container whose init process is `init`. Unless it `protects_clients`, the user accepts that they end.
pub fn obstacles(
    container: &ContainerImage,
    init: u32,
    protects_clients: bool,
) -> Result<Vec<Found>, Failure> {
    let find = || {
        let monitor = Stat::read(init)?.ppid().ok_or(io::ErrorKind::InvalidData)?;
        let mut found = restarting_services(container, monitor)?;
        if let Some(engine) = container.engine.engine().foreground() {
            if found.is_empty()
                && container.unit.is_none()
                && !container.is_attached
                && engine.is_awaited(container, monitor)?
            {
                found.push(of_waiting_client(&container.name, protects_clients));
            } else if found.is_empty() && engine.has_api_clients()? {
                found.push(api_note(&container.name));
            }
        }
        io::Result::Ok(found)
    };
    find().map_err(system_error("the supervisor of the container"))
}

/// Returns the obstacle for a client that gets no deputy of the container `name`.
pub(super) fn of_waiting_client(name: &str, protects_clients: bool) -> Found {
    match protects_clients {
        true => Found::new(&source::CONTAINER_AWAITED, name),
        false => Found::new(&source::CONTAINER_CLIENT, name),
    }
}

/// Such a client does not show which container it waits for.
fn api_note(name: &str) -> Found {
    Found {
        message: format!("the engine's API is in use, and shows {name} as removed from this host"),
        ..Found::new(&source::CONTAINER_CLIENT, name)
    }
}

/// Finds the clients that would end with the frozen copy of a container. They can come at any time after the admission.
#[derive(Debug)]
pub struct LateClients {
    /// The container that leaves.
    pub container: Container,
    /// Whether a unit that runs its client moves with it.
    pub has_launcher: bool,
    /// See [`Departure::idle_at`](crate::runtime::Departure::idle_at).
    pub idle_at: Option<Duration>,
}

impl LateClients {
    /// Returns what one of them has done, and what the kill means for it.
    fn find(&self) -> io::Result<Option<[&'static str; 2]>> {
        let Container { image, monitor, .. } = &self.container;
        let Some(engine) = image.engine.engine().foreground() else {
            return Ok(None);
        };
        if self
            .idle_at
            .map_or(Ok(false), |time| engine.has_executed(&image.id, time))?
        {
            return Ok(Some([
                "`exec` has started a command in it during the freeze",
                "that has ended here, and its writes may not have moved",
            ]));
        }
        let is_exposed = !image.is_attached && image.unit.is_none() && !self.has_launcher;
        Ok(
            (is_exposed && engine.is_awaited(image, *monitor)?).then_some([
                "a client has begun to wait for it",
                "that has seen it killed",
            ]),
        )
    }

    /// Fails if there is one.
    pub fn require_none(&self) -> io::Result<()> {
        self.find()?.map_or(Ok(()), |[cause, _]| {
            Err(io::Error::other(format!("{cause}: try again")))
        })
    }

    /// Returns the note for the user, once it is too late to fail.
    pub fn note(&self) -> Option<Found> {
        let name = &self.container.image.name;
        let engine = self.container.image.engine.engine().foreground()?;
        let unknown =
            |error| format!("cannot tell whether a client has seen {name} killed: {error}");
        let message = match self.find() {
            Ok(Some([cause, effect])) => format!("{name}: {cause}; {effect}"),
            Ok(None) => match engine.has_api_clients() {
                Ok(has_clients) => return has_clients.then(|| api_note(name)),
                Err(error) => unknown(error),
            },
            Err(error) => unknown(error),
        };
        Some(Found {
            message,
            ..Found::new(&source::CONTAINER_CLIENT, name)
        })
    }
}

/// Returns the system service that has started a process, by its environment.
fn invoker(pid: u32, invocations: &Path) -> io::Result<Option<String>> {
    let environment = procfs::read(procfs::path::of(pid, "environ")).unless_unreadable()?;
    let mut variables = environment
        .iter()
        .flat_map(|bytes| bytes.split(|byte| *byte == 0));
    let Some(id) = variables.find_map(|variable| variable.strip_prefix(b"INVOCATION_ID=")) else {
        return Ok(None);
    };
    for entry in fs::read_dir(invocations)? {
        let entry = entry?;
        if let Some(name) = entry
            .file_name()
            .to_string_lossy()
            .strip_prefix("invocation:")
            && name.ends_with(".service")
            && fs::read_link(entry.path()).unless_gone()?.as_deref() == Some(path_of(id))
        {
            return Ok(Some(name.to_owned()));
        }
    }
    Ok(None)
}

/// Returns the services that a process may belong to. Rootless podman and PAM sessions leave the cgroup of theirs.
pub(crate) fn services_of(pid: u32) -> io::Result<BTreeSet<(Manager, String)>> {
    let mut services = BTreeSet::new();
    for pid in session(pid)?.into_iter().chain([pid]) {
        let cgroup = process::cgroup_of(pid)?;
        services.extend(service::innermost(&cgroup).map(|name| (Manager::of(&name), name)));
        let invoker = invoker(pid, &view::on_host(Path::new(INVOCATIONS)))?;
        services.extend(invoker.map(|name| (Manager::System, name)));
    }
    Ok(services)
}

fn restarting_services(container: &ContainerImage, monitor: u32) -> io::Result<Vec<Found>> {
    if !service::is_managed() {
        return Ok(Vec::new());
    }
    let mut pids = match container.engine.engine().foreground() {
        Some(engine) => engine.waiters(container, monitor)?,
        None => Vec::new(),
    };
    pids.retain(|pid| !process::is_pmig(*pid));
    // A quadlet moves with its container.
    pids.extend(container.unit.is_none().then_some(monitor));
    let mut services = BTreeMap::new();
    for pid in pids {
        for (manager, name) in services_of(pid)? {
            let unit = manager.properties(Some(&name), "MainPID,Restart,UpheldBy")?;
            let main = word(&unit, "MainPID").parse().map_err(io::Error::other)?;
            // A script has the session of its commands. sshd, cron and tmux do not, and outlive them, as containerd does its shims.
            let ends_service = main == pid || pid != monitor && session(main)? == session(pid)?;
            if ends_service && !manager.is_stopping()? {
                services.insert((manager, name), unit);
            }
        }
    }
    let mut found = Vec::new();
    for ((manager, name), unit) in services {
        found.extend(triggers(manager, &unit)?);
        if word(&unit, "Restart") != "no" {
            let name = match manager {
                Manager::System => name,
                Manager::User(uid) => format!(
                    "{} (systemctl --user, as UID {uid})",
                    unit_name::local(&name)
                ),
            };
            found.push(Found::new(&source::CONTAINER_SUPERVISED, name));
        }
    }
    Ok(found)
}

pub(crate) fn session(pid: u32) -> io::Result<Option<u32>> {
    Ok(Stat::read(pid)
        .unless_gone()?
        .and_then(|stat| stat.session()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::unix::fs::symlink;
    use std::os::unix::process::CommandExt;
    use std::process::Child;
    use std::process::Command;
    use std::process::Stdio;

    /// Starts a process that looks like `podman wait NAME`, and ends with its stdin.
    fn client(name: &str) -> io::Result<Child> {
        let mut child = Command::new("sh")
            .arg0("podman")
            .args(["-c", "echo; read line", "wait", name])
            .env("INVOCATION_ID", "0f0f")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        child
            .stdout
            .as_mut()
            .expect("a pipe")
            .read_exact(&mut [0])?;
        Ok(child)
    }

    #[test]
    #[ignore = "needs root"]
    fn a_client_has_a_deputy_or_is_refused() -> io::Result<()> {
        let mut client = client("awaited")?;
        for (name, is_attached, protects, expected) in [
            ("awaited", false, true, "container-awaited"),
            ("awaited", true, true, ""),
            ("awaited", false, false, "container-client"),
            ("other", false, true, ""),
        ] {
            let container = ContainerImage {
                name: name.into(),
                id: "0f".repeat(32),
                is_attached,
                ..ContainerImage::default()
            };
            let found = obstacles(&container, client.id(), protects).expect("procfs");
            assert_eq!(
                found
                    .iter()
                    .map(|found| found.obstacle.code)
                    .collect::<String>(),
                expected
            );
            let leaving = Container {
                image: container,
                monitor: std::process::id(),
                volumes: Default::default(),
                log: None,
            };
            let late = LateClients {
                container: leaving,
                has_launcher: false,
                idle_at: None,
            };
            let is_spared = is_attached || name == "other";
            assert_eq!(late.require_none().is_ok(), is_spared);
            assert_eq!(
                late.note()
                    .map(|note| note.message.ends_with("has seen it killed")),
                (!is_spared).then_some(true)
            );
        }
        client.wait().map(drop)
    }

    #[test]
    fn a_service_is_found_outside_its_cgroup() -> io::Result<()> {
        let (mut client, units) = (client("invoked")?, tempfile::tempdir()?);
        symlink("1e1e", units.path().join("invocation:other.service"))?;
        assert_eq!(invoker(client.id(), units.path())?, None);
        symlink("0f0f", units.path().join("invocation:box.service"))?;
        assert_eq!(
            invoker(client.id(), units.path())?.as_deref(),
            Some("box.service")
        );
        client.wait().map(drop)
    }
}
