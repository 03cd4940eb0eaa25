// SPDX-License-Identifier: GPL-2.0
//! Finds the systemd services that would start a container again after it has left.
//!
//! A deputy does not prevent that. Its client also ends when the relay is severed, or the container is restarted on its new host.

use crate::container::image::ContainerImage;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::obstacles::triggers;
use crate::systemd::obstacles::user_service;
use crate::systemd::service;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::process;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::stat::Stat;
use std::collections::BTreeMap;
use std::io;

/// Returns a refusal for each such service of the container whose init process is `init`.
pub fn obstacles(container: &ContainerImage, init: u32) -> Result<Vec<Found>, Failure> {
    find(container, init).map_err(system_error("the supervisor of the container"))
}

fn find(container: &ContainerImage, init: u32) -> io::Result<Vec<Found>> {
    let parent = Stat::read(init)?.ppid();
    let Some(monitor) = parent.filter(|_| service::is_managed()) else {
        return Ok(Vec::new());
    };
    let mut pids = match container.engine.engine().foreground() {
        Some(engine) => engine.waiters(container, monitor)?,
        None => Vec::new(),
    };
    pids.retain(|pid| !process::is_pmig(*pid));
    // A quadlet moves with its container.
    pids.extend(container.unit.is_none().then_some(monitor));
    let mut services = BTreeMap::new();
    for pid in pids {
        let cgroup = process::cgroup_of(pid)?;
        let system_service = || Some((Manager::System, service::name_of(&cgroup)?.to_owned()));
        let Some((manager, name)) = user_service(&cgroup).or_else(system_service) else {
            continue;
        };
        let unit = manager.properties(Some(&name), "MainPID,Restart,UpheldBy")?;
        let main = word(&unit, "MainPID").parse().map_err(io::Error::other)?;
        // A script has the session of its commands. sshd, cron and tmux do not, and outlive them, as containerd does its shims.
        let ends_service = main == pid || pid != monitor && session(main)? == session(pid)?;
        if ends_service && !manager.is_stopping()? {
            services.insert((manager, name), unit);
        }
    }
    let mut found = Vec::new();
    for ((manager, name), unit) in services {
        found.extend(triggers(manager, &unit)?);
        if word(&unit, "Restart") != "no" {
            let name = match manager {
                Manager::System => name,
                Manager::User(uid) => format!("{name} (systemctl --user, as UID {uid})"),
            };
            found.push(Found::new(&source::CONTAINER_SUPERVISED, name));
        }
    }
    Ok(found)
}

fn session(pid: u32) -> io::Result<Option<u32>> {
    Ok(Stat::read(pid)
        .unless_gone()?
        .and_then(|stat| stat.session()))
}
