// SPDX-License-Identifier: GPL-2.0
//! Containers that are systemd services, as quadlets make them. conmon is the main process, and the container's cgroup is
//! below the service's (`--cgroups=split`).

use crate::container::json::text;
use crate::container::wrapper;
use crate::podman::cli::Podman;
use crate::podman::container;
use crate::systemd::restore;
use crate::systemd::service;
use pmig_host::process::cgroup_of;
use pmig_host::process_tree;
use pmig_host::view;
use serde_json::Value;
use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

/// Returns the service whose main process is `monitor`, if the container is in its cgroup.
pub(super) fn of(own: &Value, monitor: u32) -> io::Result<Option<String>> {
    let cgroup = cgroup_of(monitor)?;
    match service::name_of(&cgroup)
        .filter(|name| service::name_of(text(own, "/State/CgroupPath")) == Some(name))
    {
        Some(name) if service::main_process(name)? == monitor => Ok(Some(name.to_owned())),
        _ => Ok(None),
    }
}

/// Returns the PID of the init process of the container that the service `name` is.
pub(crate) fn init_of(name: &str) -> io::Result<Option<u32>> {
    let main = service::main_process(name)?;
    if main == 0 || !container::is_monitor(main)? {
        return Ok(None);
    }
    let below = process_tree::below(&[main])?;
    Ok(below
        .into_iter()
        .find(|pid| process_tree::parent(*pid) == Some(main)))
}

/// Returns a command that runs `podman` in the cgroup of the service `name`.
pub(super) fn within(name: &str, podman: &Command) -> io::Result<Command> {
    let cgroup =
        restore::cgroup(name)?.ok_or_else(|| io::Error::other(format!("{name} does not run")))?;
    let script = format!(
        "echo 0 >{} && exec \"$@\"",
        wrapper::quoted(cgroup.join("cgroup.procs"))?
    );
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", &script, "sh"])
        .arg(podman.get_program())
        .args(podman.get_args());
    for (name, value) in podman.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    Ok(shell)
}

/// Writes the `--cidfile` of a container, by which its service stops it.
pub(super) fn write_id(id: &str) -> io::Result<()> {
    match Podman::ROOT
        .inspect_with(id, "{{.HostConfig.ContainerIDFile}}")?
        .as_str()
    {
        "" => Ok(()),
        path => fs::write(view::on_host(Path::new(path)), id),
    }
}
