// SPDX-License-Identifier: GPL-2.0
//! Restores UTS, cgroup and user namespaces, and `ns_last_pid`.

use crate::image::namespaces::UserNamespaceImage;
use crate::image::namespaces::UtsImage;
use crate::image::tree::Tree;
use crate::vessels::syscall_list::args;
use crate::vessels::syscall_list::List;
use crate::vessels::vessel::Vessel;
use linux_raw_sys::general;
use pmig_host::error::VesselError;
use pmig_sys::namespace;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_wire::namespace::IdRange;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;

/// Gives the restore helper, and so its descendants, the tree's cgroup and UTS namespaces.
pub(crate) fn unshare(restore_helper: &Vessel, tree: &Tree) -> Result<(), VesselError> {
    let mut list = List::new();
    // A container's engine has created both.
    if tree.container.is_some() {
        tree.host_names
            .iter()
            .for_each(|names| set_names(&mut list, names));
        return restore_helper.run(&list).map(drop);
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

fn set_names(list: &mut List, names: &UtsImage) {
    let (host, domain) = (list.data(&names.host), list.data(&names.domain));
    let arguments = args![host, names.host.len()];
    list.call("set the hostname", libc::SYS_sethostname, arguments);
    let arguments = args![domain, names.domain.len()];
    list.call("set the domain name", libc::SYS_setdomainname, arguments);
}

/// Sets `ns_last_pid` in the PID namespace of `vessel`.
pub(crate) fn set_last_pid(vessel: &Vessel, last: u32) -> Result<(), VesselError> {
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
    vessel.run(&list).map(drop)
}

fn lines(ranges: &[IdRange]) -> String {
    let line = |range: &IdRange| format!("{} {} {}\n", range.inside, range.outside, range.count);
    ranges.iter().map(line).collect()
}

/// A user namespace with one donor process for each real UID of the vessels.
///
/// The module moves the vessels into it once they are complete: `setns` refuses multi-threaded processes, and restoring
/// needs the host's privileges.
#[derive(Debug)]
pub(crate) struct PreparedUserNamespace {
    image: UserNamespaceImage,
    uids: BTreeSet<u32>,
    /// The first one created the namespace.
    donors: Vec<Child>,
}

/// Returns the real UIDs of all threads.
fn real_users(tree: &Tree) -> BTreeSet<u32> {
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    let credentials = threads.filter_map(|one| one.credentials.as_ref());
    credentials.map(|own| own.credentials.uid.get()).collect()
}

/// Maps a host UID into the namespace.
fn inside(image: &UserNamespaceImage, uid: u32) -> Option<u32> {
    image.users.iter().find_map(|range| {
        let place = uid.checked_sub(range.outside.get())?;
        let is_here = place < range.count.get();
        is_here.then(|| range.inside.get().saturating_add(place))
    })
}

/// Starts `cat`, after `configure` has seen the command, and waits until it runs. It exits at the end of its input.
pub(crate) fn start(configure: impl FnOnce(&mut Command)) -> io::Result<Child> {
    let mut command = Command::new("cat");
    configure(&mut command);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = setns::outside(|| command.spawn())?;
    if let (Some(input), Some(output)) = (&mut child.stdin, &mut child.stdout) {
        input.write_all(b"?")?;
        output.read_exact(&mut [0])?;
    }
    Ok(child)
}

impl PreparedUserNamespace {
    /// Returns the tree's user namespace, if it has one. Reuses `before`, created for a survey, if it still matches.
    pub(crate) fn of(before: Option<Self>, tree: &Tree) -> Result<Option<Self>, VesselError> {
        let uids = real_users(tree);
        let Some(image) = &tree.user_namespace else {
            return Ok(None);
        };
        match before.filter(|one| (&one.image, &one.uids) == (image, &uids)) {
            Some(same) => Ok(Some(same)),
            None => Self::make(image, uids)
                .map(Some)
                .map_err(VesselError::agent("create a user namespace")),
        }
    }

    fn make(image: &UserNamespaceImage, uids: BTreeSet<u32>) -> io::Result<Self> {
        let first = start(namespace::unshare_user)?;
        let place = procfs::path::task(first.id());
        let mut users = Self {
            image: image.clone(),
            uids,
            donors: vec![first],
        };
        if image.no_groups {
            fs::write(format!("{place}/setgroups"), "deny")?;
        }
        fs::write(format!("{place}/uid_map"), lines(&image.users))?;
        fs::write(format!("{place}/gid_map"), lines(&image.groups))?;
        for uid in users.uids.clone() {
            let own = inside(image, uid);
            let own = own.ok_or_else(|| io::Error::other(format!("UID {uid} is not mapped")))?;
            let file = File::open(format!("{place}/ns/user"))?;
            let donor = start(|command| namespace::enter_user(command, file.into(), own))?;
            users.donors.push(donor);
        }
        Ok(users)
    }

    /// Returns the host PIDs of the donors, for the module.
    pub(crate) fn donors(&self) -> Vec<u32> {
        self.donors.iter().skip(1).map(Child::id).collect()
    }
}

impl Drop for PreparedUserNamespace {
    fn drop(&mut self) {
        for mut donor in self.donors.drain(..) {
            drop(donor.stdin.take());
            if let Err(error) = donor.wait() {
                tracing::warn!(%error, "cannot reap a user namespace donor");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_written_as_the_kernel_reads_them() {
        let range = |inside: u32, outside: u32| IdRange {
            inside: inside.into(),
            outside: outside.into(),
            count: 1.into(),
        };
        assert_eq!(lines(&[range(0, 0), range(7, 8)]), "0 0 1\n7 8 1\n");
        let image = UserNamespaceImage {
            users: vec![range(0, 0), range(7, 8)],
            groups: Vec::new(),
            no_groups: false,
        };
        let names = [0, 7, 8, 9].map(|uid| inside(&image, uid));
        assert_eq!(names, [Some(0), None, Some(7), None]);
    }
}
