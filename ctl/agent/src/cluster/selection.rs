// SPDX-License-Identifier: GPL-2.0
//! Which processes `[balance]` selects, and which of them are the roots of jobs.

use crate::config::cluster::Balance;
use crate::plumbing::is_lxc_monitor;
use crate::plumbing::is_system_daemon;
use crate::plumbing::LOGIN_SERVERS;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree;
use pmig_host::process_tree::is_below;
use pmig_image::user::User;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use std::collections::HashMap;
use std::io;

/// Programs whose children are independent jobs. Any other process moves with its descendants, which may share files and
/// memory with it.
const LAUNCHERS: [&str; 25] = [
    "bash", "dash", "sh", "zsh", "fish", "ksh", "ksh93", "mksh", "csh", "tcsh", "make", "ninja",
    "xargs", "parallel", "tmux", "screen", "script", "sudo", "su", "runuser", "flock", "timeout",
    "time", "systemd", "conmon",
];

pub(super) fn is_launcher(process: &ProcessFacts) -> bool {
    let program = process
        .executable
        .file_name()
        .unwrap_or_default()
        .to_string_lossy();
    let names = [program.trim_end_matches(" (deleted)"), &process.comm];
    // The init of a container is its root.
    process.namespace_pids.last() != Some(&1)
        && (LAUNCHERS
            .iter()
            .chain(&LOGIN_SERVERS)
            .any(|one| names.contains(one))
            || is_lxc_monitor(&process.cgroup))
}

/// Returns whether Slurm accounts for a process. Not every `ProctrackType` uses cgroups, and a job may daemonize.
pub(super) fn is_slurms(process: &ProcessFacts) -> io::Result<bool> {
    let environment = procfs::read(procfs::path::of(process.pid, "environ")).unless_gone()?;
    let mut variables = environment
        .iter()
        .flat_map(|all| all.split(|byte| *byte == 0));
    if process.cgroup.contains("slurmstepd")
        || variables.any(|one| one.starts_with(b"SLURM_JOB_ID="))
    {
        return Ok(true);
    }
    for pid in process_tree::lineage(process.pid) {
        let stat = Stat::read(pid).unless_gone()?;
        if stat.is_some_and(|stat| stat.comm() == Some(b"slurmstepd")) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether an entry of `users` can match anybody.
pub(super) fn is_known(name: &str) -> bool {
    match name.strip_prefix('@') {
        Some(group) => matches!(nix::unistd::Group::from_name(group), Ok(Some(_))),
        None => name == "*" || name.parse::<u32>().is_ok() || User::named(name).is_ok(),
    }
}

/// `[balance]`, with a cache of what NSS has said.
#[derive(Default)]
pub(super) struct Selection {
    settings: Balance,
    users: HashMap<u32, bool>,
}

impl Selection {
    pub(super) fn set(&mut self, settings: &Balance) {
        if settings.users != self.settings.users {
            self.users.clear();
        }
        self.settings.clone_from(settings);
    }

    /// Returns whether a process is in one of the units, or with `suffix` in one of that type.
    pub(super) fn has_unit(&self, process: &ProcessFacts, suffix: &str) -> bool {
        let is_named = |part: &str| {
            self.settings
                .units
                .iter()
                .any(|unit| unit == part || part.strip_suffix(".service") == Some(unit))
        };
        // Below a unit, the owner of a delegated cgroup chooses the names.
        let parts = || process.cgroup.split('/').filter(|part| !part.is_empty());
        let slices = parts().take_while(|part| part.ends_with(".slice")).count();
        parts()
            .take(slices + 1)
            .any(|part| part.ends_with(suffix) && is_named(part))
    }

    pub(super) fn selects(&mut self, process: &ProcessFacts) -> bool {
        let is_in = |cgroup: &String| !cgroup.is_empty() && is_below(&process.cgroup, cgroup);
        // A daemon must be named, and not only its slice or its user.
        if is_system_daemon(&process.cgroup) {
            let is_unit = |cgroup: &&String| {
                cgroup.starts_with("/system.slice/")
                    && !cgroup.trim_end_matches('/').ends_with(".slice")
            };
            return self.has_unit(process, ".service")
                || self.settings.cgroups.iter().filter(is_unit).any(is_in);
        }
        self.has_unit(process, "")
            || self.settings.cgroups.iter().any(is_in)
            || self.has_user(process.uid)
    }

    fn has_user(&mut self, uid: u32) -> bool {
        let look_up = || {
            let user = User::with_uid(uid).ok();
            self.settings.users.iter().any(|name| match (name.strip_prefix('@'), &user) {
                (Some(group), Some(user)) => matches!(nix::unistd::Group::from_name(group), Ok(Some(own)) if user.groups.contains(&own.gid.as_raw())),
                _ => name == "*" && uid != 0 || name.parse() == Ok(uid) || user.as_ref().is_some_and(|own| own.name == *name),
            })
        };
        !self.settings.users.is_empty() && *self.users.entry(uid).or_insert_with(look_up)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_in_a_delegated_cgroup_selects_nobody() {
        let mut selection = Selection::default();
        selection.set(&Balance {
            units: vec!["render.service".into(), "batch.slice".into()],
            ..Balance::default()
        });
        for (cgroup, is_selected) in [
            ("/system.slice/render.service", true),
            ("/batch.slice/run-1.scope/inner", true),
            (
                "/user.slice/user-1000.slice/user@1000.service/app.slice/render.service",
                false,
            ),
            (
                "/user.slice/user-1000.slice/user@1000.service/batch.slice/run-1.scope",
                false,
            ),
        ] {
            let process = ProcessFacts {
                cgroup: cgroup.to_owned(),
                ..ProcessFacts::default()
            };
            assert_eq!(selection.selects(&process), is_selected, "{cgroup}");
        }
    }
}
