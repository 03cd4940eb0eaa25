// SPDX-License-Identifier: GPL-2.0
//! The socket, timer and path units that migrate with their service.
//!
//! The destination starts them with the standby, since systemd starts no socket of a running service. The placeholder so
//! inherits the listeners, and the restored processes get them from it. The source stops them before the frozen copy dies.

use crate::systemd::drop_in::STARTS;
use crate::systemd::fence;
use crate::systemd::fence::Fence;
use crate::systemd::manager::is_inactive;
use crate::systemd::manager::properties;
use crate::systemd::manager::properties_of_each;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Properties;
use crate::systemd::obstacles::is_armed;
use crate::systemd::service::main_process;
use pmig_core::obstacle::source::SERVICE_TRIGGERED;
use pmig_host::workload::Trigger;
use pmig_host::workload::Workload;
use pmig_proto::ObstacleReport;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::tasks;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

/// Returns the triggers of a service. A socket with `Accept=yes` belongs to no single instance.
fn of(name: &str) -> io::Result<Vec<Properties>> {
    let unit = properties(Some(name), "TriggeredBy")?;
    let mut names: Vec<_> = word(&unit, "TriggeredBy").split_whitespace().collect();
    names.sort_unstable();
    let mut found = properties_of_each(&names, "ActiveState,Accept,Transient")?;
    found.retain(|trigger| word(trigger, "Accept") != "yes");
    Ok(found)
}

/// Adds its active or enabled triggers to a workload whose processes are `pids`.
pub fn describe(workload: &mut Workload, pids: &[u32]) -> io::Result<()> {
    let Some(unit) = &workload.unit else {
        return Ok(());
    };
    // A transient one has no unit file to bring.
    for trigger in of(unit)?
        .iter()
        .filter(|trigger| word(trigger, "Transient") != "yes")
    {
        let name = word(trigger, "Id").to_owned();
        let (is_enabled, is_active) = (fence::is_enabled(&name)?, is_armed(trigger));
        if is_active || is_enabled == Some(true) {
            workload.triggers.push(Trigger {
                name,
                is_enabled,
                is_active,
            });
        }
    }
    // What PID 1 has in the service's fdstore stays refused, and so does the socket of a container.
    if *unit == workload.name
        && workload
            .triggers
            .iter()
            .any(|trigger| trigger.is_active && trigger.name.ends_with(".socket"))
        && word(
            &properties(Some(unit), "NFileDescriptorStore")?,
            "NFileDescriptorStore",
        ) == "0"
    {
        let mut of_manager = sockets(match Manager::of(unit) {
            Manager::System => 1,
            Manager::User(uid) => main_process(&format!("user@{uid}.service"))?,
        })?;
        for pid in pids {
            let inodes = sockets(*pid).unless_gone()?.unwrap_or_default().into_keys();
            workload
                .activated_sockets
                .extend(inodes.filter(|inode| of_manager.remove(inode).is_some()));
        }
    }
    Ok(())
}

/// Returns the `Listen` settings of a system service's active socket units, such as `[::]:22 (Stream)`.
pub fn listening(name: &str) -> io::Result<Vec<String>> {
    let mut all = Vec::new();
    if Manager::of(name) != Manager::System {
        return Ok(all);
    }
    for trigger in of(name)?.iter().filter(|trigger| is_armed(trigger)) {
        let unit = word(trigger, "Id");
        let shown = command::run(&[
            "systemctl",
            "show",
            "--value",
            "--property=Listen",
            "--",
            unit,
        ])?;
        all.extend(shown.lines().map(str::to_owned));
    }
    Ok(all)
}

/// Returns a file descriptor for the inode number of each socket of a process.
pub fn sockets(pid: u32) -> io::Result<BTreeMap<u64, u32>> {
    let mut found = BTreeMap::new();
    for fd in tasks::fds(pid)? {
        let fd = fd?;
        let link = fs::read_link(procfs::path::fd(pid, fd)).unless_gone()?;
        let inode = link.and_then(procfs::socket_inode);
        found.extend(inode.map(|inode| (inode, fd)));
    }
    Ok(found)
}

/// Withdraws the refusals of the triggers that migrate.
pub fn admit(workload: &Workload, obstacles: &mut Vec<ObstacleReport>) {
    obstacles.retain(|obstacle| {
        obstacle.code != SERVICE_TRIGGERED.code
            || workload
                .triggers
                .iter()
                .all(|trigger| trigger.name != obstacle.object)
    });
}

/// Returns the lines of a drop-in that name the triggers to start on this host.
pub(super) fn to_start(workload: &Workload) -> io::Result<String> {
    let mut lines = String::new();
    for Trigger { name, .. } in workload.triggers.iter().filter(|trigger| trigger.is_active) {
        // This validates the name, which the peer has sent.
        Fence::new(Path::new(fence::FENCES), name)?;
        if is_inactive(name)? {
            lines.extend([STARTS, name, "\n"]);
        }
    }
    Ok(lines)
}

/// Stops the triggers of a service that has left.
pub(super) fn stop(name: &str) -> io::Result<()> {
    of(name)?
        .iter()
        .filter(|trigger| is_armed(trigger))
        .try_for_each(|trigger| Manager::of(name).stop_alone(word(trigger, "Id")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::found::Found;

    #[test]
    fn only_a_trigger_that_stays_is_refused() {
        let triggers = vec![Trigger {
            name: "a.timer".into(),
            ..Trigger::default()
        }];
        let mut obstacles = ["a.timer", "a.target"]
            .map(|name| Found::new(&SERVICE_TRIGGERED, name).report())
            .to_vec();
        admit(
            &Workload {
                triggers,
                ..Workload::default()
            },
            &mut obstacles,
        );
        assert_eq!(
            obstacles
                .into_iter()
                .map(|obstacle| obstacle.object)
                .collect::<Vec<_>>(),
            ["a.target"]
        );
    }
}
