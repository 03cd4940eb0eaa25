// SPDX-License-Identifier: GPL-2.0
//! Finds processes that depend on a BPF filter of their cgroup.

use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::process::cgroup_directory;
use pmig_host::process::CGROUPS;
use pmig_image::process::Image;
use pmig_image::thread::ThreadImage;
use pmig_image::tree::Tree;
use pmig_sys::bpf;
use pmig_sys::bpf::CgroupHook;
use pmig_wire::thread::NO_NEW_PRIVS;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;

fn programs(cgroup: io::Result<PathBuf>, hook: CgroupHook) -> io::Result<u32> {
    match cgroup
        .and_then(File::open)
        .and_then(|cgroup| bpf::cgroup_programs(cgroup.as_fd(), hook))
    {
        // Without a mounted cgroup v2 hierarchy, or without cgroup BPF, nobody has attached a filter.
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::ESRCH | libc::EBADF | libc::EINVAL | libc::ENOSYS)
            ) =>
        {
            Ok(0)
        }
        count => count,
    }
}

/// Returns a risk for each filter that confines a job more than the rest of this host, such as the `IPAddressDeny=` of a scope.
/// A supervisor recreates those of its service or container, and a checkpoint is restored in the cgroup of its caller.
pub fn lost_filters(tree: &Tree) -> Vec<Found> {
    let mut found = Vec::new();
    if tree.copied.is_checkpoint
        || !tree.services.is_empty()
        || tree.container.is_some()
        || tree.has_other_root()
    {
        return found;
    }
    for (hooks, filter) in [
        (
            &[CgroupHook::Ingress, CgroupHook::Egress][..],
            "the IP address filter of its cgroup",
        ),
        (&[CgroupHook::Device], "the device filter of its cgroup"),
    ] {
        let is_confined = || {
            for hook in hooks {
                for image in &tree.processes {
                    let count = programs(cgroup_directory(image.host_pid()), *hook)?;
                    if count > 0 && count > programs(Ok(CGROUPS.into()), *hook)? {
                        return Ok(true);
                    }
                }
            }
            io::Result::Ok(false)
        };
        match is_confined() {
            Ok(false) => {}
            Ok(true) => found.push(Found::new(&source::SETTING_STAYS, filter)),
            Err(error) => found.push(Found::new(
                &source::SETTING_STAYS,
                format!("{filter}, which cannot be read ({error}),"),
            )),
        }
    }
    found
}

/// Returns obstacles for processes that can have `CAP_MKNOD` and are kept from using devices only by their cgroup's BPF
/// device filter.
pub(super) fn device_filter_obstacles(tree: &Tree) -> Vec<Found> {
    /// `CAP_MKNOD` of include/uapi/linux/capability.h
    const CAP_MKNOD: u64 = 1 << 27;
    // Without `no_new_privs`, root regains the bounding set at every `execve`.
    let has = |one: &ThreadImage| {
        let Some(own) = &one.credentials else {
            return false;
        };
        let own = &own.credentials;
        let is_bound = one.thread.flags.get() & NO_NEW_PRIVS != 0;
        let all = if is_bound {
            own.permitted
        } else {
            own.bounding
        };
        all.get() & CAP_MKNOD != 0
    };
    let is_filtered = |image: &Image| {
        !matches!(
            programs(cgroup_directory(image.host_pid()), CgroupHook::Device),
            Ok(0)
        )
    };
    let may = |one: &&Image| one.threads.iter().any(has) && is_filtered(one);
    let all = tree.processes.iter().filter(may);
    all.map(|one| Found::new(&source::DEVICE_FILTER, format!("process {}", one.pid())))
        .collect()
}
