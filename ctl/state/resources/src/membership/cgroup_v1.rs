// SPDX-License-Identifier: GPL-2.0
//! cgroup v1 membership. Each thread joins the cgroup with the same path in the same hierarchy; if it cannot, that
//! is a risk where a controller confines it, and otherwise a note.
//!
//! For a peer that is restricted to certain users (`peers.NAME.users`), or an unprivileged user, cgroups are created
//! and joined with the rights of that user.

use pmig_core::obstacle::destination::CGROUP_V1_DIFFERS;
use pmig_core::obstacle::source::SETTING_STAYS;
use pmig_core::obstacle::Obstacle;
use pmig_host::paths::path_of;
use pmig_host::report::Report;
use pmig_image::membership::CgroupPath;
use pmig_image::tree::Tree;
use pmig_image::user::User;
use pmig_sys::credentials;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Reports the cgroups that cannot be joined here.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    let all: BTreeSet<&CgroupPath> = tree
        .memberships
        .cgroups
        .iter()
        .map(|one| &one.cgroup)
        .collect();
    // The root of a hierarchy imposes nothing, so nothing is lost without it.
    for cgroup in all.into_iter().filter(|one| one.path != b"/") {
        if let Err(reason) = mount_of(cgroup) {
            report.add(loss_of(cgroup), format!("{cgroup} ({reason})"));
        }
    }
}

/// systemd gives a unit its own limits on each host.
fn loss_of(cgroup: &CgroupPath) -> &'static Obstacle {
    match has_controllers(cgroup) && !is_of_unit(cgroup) {
        true => &SETTING_STAYS,
        false => &CGROUP_V1_DIFFERS,
    }
}

fn has_controllers(cgroup: &CgroupPath) -> bool {
    cgroup
        .hierarchy
        .split(',')
        .any(|option| !option.starts_with("name="))
}

fn is_of_unit(cgroup: &CgroupPath) -> bool {
    cgroup
        .components()
        .any(|name| name.ends_with(b".scope") || name.ends_with(b".service"))
}

/// Returns the mount point of the cgroup's hierarchy, or the reason why the cgroup cannot be joined.
fn mount_of(cgroup: &CgroupPath) -> Result<PathBuf, &'static str> {
    if cgroup.path.is_empty() {
        return Err("the root of a cgroup namespace is unknown");
    }
    // The same unit name here is another login, or another run of the service.
    if is_of_unit(cgroup) {
        return Err("it belongs to a systemd unit");
    }
    let options = || cgroup.hierarchy.split(',');
    let is_active = cgroups_of("self")
        .iter()
        .any(|one| one.hierarchy == cgroup.hierarchy);
    let mounts = mountinfo::of("self")
        .map_err(|_| "the mount table cannot be read")?
        .into_iter();
    let mut mounts = mounts.filter(|one| is_active && one.kind == "cgroup" && one.root == b"/");
    let mount = mounts.find(|one| {
        options().all(|option| one.file_system_options.iter().any(|own| own == option))
    });
    let mount = mount.ok_or("the hierarchy is not mounted")?;
    // The calling thread may see the mounts of the processes.
    let root = path_of(
        &[
            procfs::path::root(procfs::path::SELF).as_bytes(),
            mount.point.as_slice(),
        ]
        .concat(),
    )
    .to_owned();
    // A newly created cgroup would lack the limits of the original.
    let directory = cgroup
        .components()
        .fold(root.clone(), |path, name| path.join(path_of(name)));
    match has_controllers(cgroup) && !directory.is_dir() {
        true => Err("it does not exist"),
        false => Ok(root),
    }
}

fn cgroups_of(tid: &str) -> Vec<CgroupPath> {
    CgroupPath::all(&procfs::read(procfs::path::of(tid, "cgroup")).unwrap_or_default())
}

/// The cgroups that were created for a tree. Empty ones are removed on drop.
#[derive(Debug, Default)]
pub(crate) struct CgroupsV1 {
    /// Parents come before their children.
    created: Vec<PathBuf>,
}

impl CgroupsV1 {
    /// Moves tasks into their cgroups and returns notes on failures that [`check`] did not predict. `host_tid` maps a
    /// [`pmig_image::membership::CgroupMember::tid`] to its host TID, or to `None` to skip the task.
    pub(crate) fn join(
        &mut self,
        tree: &Tree,
        host_tid: impl Fn(u32) -> Option<u32>,
    ) -> Vec<String> {
        let mut members: BTreeMap<&CgroupPath, Vec<u32>> = BTreeMap::new();
        for one in &tree.memberships.cgroups {
            // Skip needless moves: each waits for an RCU grace period.
            let is_elsewhere = |tid: &u32| !cgroups_of(&tid.to_string()).contains(&one.cgroup);
            if let Some(tid) = host_tid(one.tid).filter(is_elsewhere) {
                members.entry(&one.cgroup).or_default().push(tid);
            }
        }
        let mut notes = Vec::new();
        for (cgroup, tids) in members {
            let Ok(root) = mount_of(cgroup) else { continue };
            let user = tree.guest.as_ref().map(User::file_credentials);
            if let Err(error) = credentials::assume(user.as_ref())
                .and_then(|_guard| self.enter(root, cgroup, &tids))
            {
                notes.push(
                    CGROUP_V1_DIFFERS
                        .message(&format!("{cgroup} ({error})"))
                        .to_string(),
                );
            }
        }
        notes
    }

    fn enter(
        &mut self,
        mut directory: PathBuf,
        cgroup: &CgroupPath,
        tids: &[u32],
    ) -> io::Result<()> {
        let device = fs::metadata(&directory)?.dev();
        for name in cgroup.components() {
            directory.push(std::ffi::OsStr::from_bytes(name));
            match fs::create_dir(&directory) {
                Ok(()) => self.created.push(directory.clone()),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
            // Another file system may be mounted within the hierarchy.
            if fs::symlink_metadata(&directory)?.dev() != device {
                return Err(io::ErrorKind::CrossesDevices.into());
            }
        }
        tids.iter()
            .try_for_each(|tid| fs::write(directory.join("tasks"), tid.to_string()))
    }
}

impl Drop for CgroupsV1 {
    fn drop(&mut self) {
        for directory in self.created.iter().rev() {
            let _ = fs::remove_dir(directory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaving_a_controller_is_a_risk() {
        for (text, expected) in [
            ("devices:/jobs", true),
            ("name=jobs:/first", false),
            ("pids:/user.slice/session-1.scope", false),
        ] {
            let cgroup = CgroupPath::parse(text.as_bytes()).expect("a cgroup");
            assert_eq!(loss_of(&cgroup).is_risk(), expected, "{text}");
        }
    }
}
