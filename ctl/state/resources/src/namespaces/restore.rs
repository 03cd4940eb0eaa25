// SPDX-License-Identifier: GPL-2.0
//! Restores UTS and cgroup namespaces, and `ns_last_pid`.

use linux_raw_sys::general;
use pmig_host::error::VesselError;
use pmig_image::namespaces::UtsImage;
use pmig_image::tree::Tree;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;

/// Gives the restore helper, and so its descendants, the tree's cgroup and UTS namespaces.
pub(crate) fn unshare(restore_helper: &Vessel, tree: &Tree) -> Result<(), VesselError> {
    let mut list = List::new();
    if tree.shifted_root().is_some() {
        // A file can only be created with a mapped fsuid, which must not cost the helper its capabilities.
        list.call(
            "keep capabilities",
            libc::SYS_prctl,
            args![libc::PR_SET_SECUREBITS, libc::SECBIT_NO_SETUID_FIXUP],
        );
    }
    // A container's engine has created both.
    if tree.container.is_some() {
        tree.host_names
            .iter()
            .for_each(|names| set_names(&mut list, names));
        return restore_helper
            .privileged(|| restore_helper.run(&list))
            .map(drop);
    }
    if tree.cgroup_namespace.is_some() {
        let what = "create a cgroup namespace";
        list.call(what, libc::SYS_unshare, args![libc::CLONE_NEWCGROUP as u64]);
    }
    if let Some(names) = &tree.host_names {
        unshare_uts(&mut list, names);
    }
    restore_helper.run(&list).map(drop)
}

/// Appends the calls that create a UTS namespace with these names.
pub(crate) fn unshare_uts(list: &mut List, names: &UtsImage) {
    let what = "create a UTS namespace";
    list.call(what, libc::SYS_unshare, args![libc::CLONE_NEWUTS as u64]);
    set_names(list, names);
}

pub(crate) fn set_names(list: &mut List, names: &UtsImage) {
    let (host, domain) = (list.data(&names.host), list.data(&names.domain));
    let arguments = args![host, names.host.len()];
    list.call("set the hostname", libc::SYS_sethostname, arguments);
    let arguments = args![domain, names.domain.len()];
    list.call("set the domain name", libc::SYS_setdomainname, arguments);
}

/// Sets `ns_last_pid` in the PID namespace of `vessel`.
pub fn set_last_pid(vessel: &Vessel, last: u32) -> Result<(), VesselError> {
    const FSCONFIG_CMD_CREATE: u32 = general::fsconfig_command::FSCONFIG_CMD_CREATE as u32;
    let last = last.to_string();
    let mut list = List::new();
    // `/proc` may be mounted read-only, so use a fresh procfs.
    let what = "open ns_last_pid in a new procfs";
    let kind = list.data(b"proc\0");
    let context = list.call(what, libc::SYS_fsopen, args![kind, 0]);
    list.call(
        what,
        libc::SYS_fsconfig,
        args![context, FSCONFIG_CMD_CREATE, 0, 0, 0],
    );
    let mount = list.call(what, libc::SYS_fsmount, args![context, 0, 0]);
    let name = list.data(b"sys/kernel/ns_last_pid\0");
    let arguments = args![mount, name, libc::O_WRONLY];
    let file = list.call(what, libc::SYS_openat, arguments);
    let text = list.data(last.as_bytes());
    let arguments = args![file, text, last.len()];
    list.call("set the last PID", libc::SYS_write, arguments);
    for descriptor in [context, mount, file] {
        list.call("close a file", libc::SYS_close, args![descriptor]);
    }
    vessel.privileged(|| vessel.run(&list)).map(drop)
}
