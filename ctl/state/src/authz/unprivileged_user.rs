// SPDX-License-Identifier: GPL-2.0
//! Confines incoming processes of an unprivileged user to the privileges and limits that the user has on this host.
//!
//! The engine of a rootless container runs as the user, so its answers, its placeholder and its mounts are not trusted.
//! Each namespace that the restore changes must belong to a user namespace of that user, with the ID maps of the image. The
//! module refuses a placeholder that is traced, has used io_uring or shares anything, and gives it a new mm before any
//! privilege. Vessels resolve paths with the user's IDs and without `CAP_DAC_OVERRIDE`, and the agent changes files from a
//! user namespace that maps only those IDs.

use crate::authz::file_access;
use crate::authz::privileges;
use crate::authz::quotas;
use crate::image::cgroup::CgroupLocation;
use crate::image::tree::Tree;
use crate::user::User;
use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use pmig_proto::MigrationId;
use pmig_runtime::systemd::service;
use pmig_sys::command;
use pmig_wire::process::LIMIT_COUNT;
use std::io;

/// The column at which the values start in `/proc/PID/limits` (`proc_pid_limits()`, fs/proc/base.c).
const VALUES: usize = 26;

/// An unprivileged user on the destination.
#[derive(Clone, Debug)]
pub struct UnprivilegedUser {
    user: User,
    /// Names and values of the user's hard resource limits, in `RLIMIT_*` order.
    limits: [(String, u64); LIMIT_COUNT],
}

impl UnprivilegedUser {
    /// Determines the user's resource limits by opening a PAM session.
    pub fn new(user: User) -> io::Result<Self> {
        let text = command::run(&[
            "runuser",
            "-u",
            &user.name,
            "--",
            "cat",
            "/proc/self/limits",
        ])?;
        let hard = |line: &str| {
            let (name, values) = line.split_at_checked(VALUES)?;
            let value = match values.split_ascii_whitespace().nth(1)? {
                "unlimited" => u64::MAX,
                number => number.parse().ok()?,
            };
            Some((name.trim().to_lowercase(), value))
        };
        let limits: Vec<_> = text.lines().filter_map(hard).collect();
        let limits = limits.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
        Ok(Self { user, limits })
    }

    /// Returns the obstacles to restoring `tree` for this user, and notes on what [`UnprivilegedUser::confine`] would reduce.
    pub fn judge(&self, tree: &Tree) -> io::Result<Vec<Found>> {
        let demands = privileges::demands(&self.user, tree);
        let mut rights = demands.names;
        let (_, lockable) = self.limits[libc::RLIMIT_MEMLOCK as usize];
        rights.extend(quotas::violations(demands.quotas, lockable)?);
        let mut found: Vec<_> = rights
            .into_iter()
            .map(|object| Found::new(&destination::USER_RIGHTS, object))
            .collect();
        let paths = file_access::violations(&self.user, tree)?.into_iter();
        found.extend(paths.map(|path| Found::new(&destination::USER_PLACE, path)));
        for (index, (name, most)) in self.limits.iter().enumerate() {
            if tree
                .processes
                .iter()
                .any(|image| image.limits.limits[index].maximum.get() > *most)
            {
                found.push(Found::new(
                    &destination::USER_LIMITS,
                    format!("{name} {most}"),
                ));
            }
        }
        if !tree.groups.is_empty() {
            found.push(Found::new(
                &destination::USER_LIMITS,
                "its cgroups are not migrated",
            ));
        }
        Ok(found)
    }

    /// Applies the user's resource limits and file permissions to `tree`, and places it in the user's systemd slice.
    pub fn confine(&self, tree: &mut Tree, migration: MigrationId) {
        for image in &mut tree.processes {
            for (own, (_, most)) in image.limits.limits.iter_mut().zip(&self.limits) {
                own.current.set(own.current.get().min(*most));
                own.maximum.set(own.maximum.get().min(*most));
            }
        }
        // Paths may resolve differently than when they were checked.
        let user = self.user.for_tree(tree);
        tree.guest = Some(user.clone());
        tree.access.clear();
        for way in tree.ways.iter_mut().map(|one| &mut one.directory) {
            if let (false, Some(group)) = (user.is(way.uid, way.gid), self.user.groups.first()) {
                (way.uid, way.gid) = (self.user.uid.into(), (*group).into());
            }
        }
        tree.groups.clear();
        tree.group_place =
            (service::is_managed() && tree.container.is_none()).then(|| CgroupLocation {
                // Use only a prefix of the migration ID, which is a secret.
                path: format!(
                    "user.slice/user-{}.slice/run-pmig-{:.8}.scope",
                    self.user.uid,
                    migration.to_string()
                ),
                is_scope: true,
            });
    }
}
