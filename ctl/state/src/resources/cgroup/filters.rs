// SPDX-License-Identifier: GPL-2.0
//! Finds processes that depend on the BPF device filter of their cgroup.

use crate::image::process::Image;
use crate::image::thread::ThreadImage;
use crate::image::tree::Tree;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::process::cgroup_directory;
use pmig_sys::bpf;
use pmig_wire::thread::NO_NEW_PRIVS;
use std::fs::File;
use std::os::fd::AsFd;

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
    let is_filtered = |one: &Image| {
        let group = cgroup_directory(one.host_pid()).and_then(File::open);
        match group.and_then(|group| bpf::device_filters(group.as_fd())) {
            Ok(count) => count != 0,
            // Without a mounted cgroup v2 hierarchy, or without cgroup BPF, nobody has attached a filter.
            Err(error) => !matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::EBADF | libc::EINVAL | libc::ENOSYS)
            ),
        }
    };
    let may = |one: &&Image| one.threads.iter().any(has) && is_filtered(one);
    let all = tree.processes.iter().filter(may);
    all.map(|one| Found::new(&source::DEVICE_FILTER, format!("process {}", one.pid())))
        .collect()
}
