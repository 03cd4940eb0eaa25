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
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_image::cgroup::CgroupLocation;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_image::user::User;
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

    /// Returns the obstacles to restoring `tree` for this user.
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
        found.extend(self.lowered_limits(tree));
        if !tree.groups.is_empty() {
            found.push(Found::process(&source::CGROUP_CHANGES));
        }
        Ok(found)
    }

    /// Returns a risk for each soft limit that [`UnprivilegedUser::confine`] would lower, and that a growing job runs into. The
    /// defaults of the others differ with the size of a host, and the restore checks what is in use of them.
    fn lowered_limits(&self, tree: &Tree) -> Vec<Found> {
        let growing = [
            libc::RLIMIT_CPU,
            libc::RLIMIT_FSIZE,
            libc::RLIMIT_DATA,
            libc::RLIMIT_STACK,
            libc::RLIMIT_AS,
        ];
        let lowered = growing.into_iter().filter_map(|resource| {
            let (name, most) = &self.limits[resource as usize];
            let is_above =
                |image: &Image| image.limits.limits[resource as usize].current.get() > *most;
            let text = || format!("{name} {most}");
            tree.processes
                .iter()
                .any(is_above)
                .then(|| Found::new(&destination::USER_LIMITS, text()))
        });
        lowered.collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lower_soft_limit_that_a_job_grows_into_is_a_risk() {
        let user = UnprivilegedUser {
            user: User::named("nobody").expect("a user"),
            limits: std::array::from_fn(|_| ("limit".to_owned(), 100)),
        };
        for (resource, soft, expected) in [
            (libc::RLIMIT_CPU, 101, "user-limits"),
            (libc::RLIMIT_CPU, 100, ""),
            (libc::RLIMIT_NPROC, 101, ""),
        ] {
            let mut image = Image::empty(5);
            image
                .limits
                .limits
                .iter_mut()
                .for_each(|limit| limit.current.set(0));
            let limit = &mut image.limits.limits[resource as usize];
            (limit.current, limit.maximum) = (soft.into(), u64::MAX.into());
            let found = user.lowered_limits(&image.into());
            assert_eq!(
                String::from_iter(found.iter().map(|found| found.obstacle.code)),
                expected
            );
        }
    }
}
