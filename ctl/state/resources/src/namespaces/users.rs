// SPDX-License-Identifier: GPL-2.0
//! The user namespace of the tree. That of a system container or a rootless one is created by its engine, and owns its other namespaces.

use crate::namespaces::capture::is_of_host;
use pmig_host::error::VesselError;
use pmig_host::namespaces::HostNamespaces;
use pmig_image::cause::Cause;
use pmig_image::namespaces::UserNamespaceImage;
use pmig_image::tree::Tree;
use pmig_sys::namespace;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_vessels::idle::IdleProcess;
use pmig_wire::namespace::IdRange;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::process::Child;
use std::process::Command;
use std::process::Stdio;
use std::time::Duration;

/// Captures the user namespace of the thread `tid`. Fails if its owner is neither root nor the user of the container, because that user has
/// capabilities in it and it cannot be recreated so. Unless it is a system container's, it must also map root to root, and
/// own no PID namespace.
pub(super) fn describe(tree: &Tree, tid: u32) -> Result<UserNamespaceImage, Cause> {
    const REMEDY: &str = "run the program without it, or in a podman, LXC or Incus container, or in bwrap with --unshare-pid";
    let require =
        |holds: bool, text: &str| holds.then_some(()).ok_or_else(|| Cause::new(text, REMEDY));
    let file = File::open(procfs::path::ns(tid, "user"))?;
    if let Some(uid) = tree.container_user() {
        require(
            namespace::is_of_user(file.as_fd(), uid)?,
            "it does not belong to the user of the container",
        )?;
        return Ok(maps(tid)?);
    }
    require(
        namespace::owner(file.as_fd())? == 0,
        "an unprivileged user created it",
    )?;
    let image = maps(tid)?;
    if tree.system_container().is_some() {
        require(is_of_host(tid, "user"), "it is nested in another")?;
        require(image.root().is_some(), "it has no root user")?;
    } else {
        require(is_of_host(tid, "pid"), "it comes with a PID namespace")?;
        require(inside(&image, 0) == Some(0), "it does not map root to root")?;
    }
    Ok(image)
}

pub(crate) fn maps(tid: u32) -> io::Result<UserNamespaceImage> {
    let text = |name: &str| procfs::read_to_string(procfs::path::of(tid, name));
    Ok(UserNamespaceImage {
        users: ranges(&text("uid_map")?),
        groups: ranges(&text("gid_map")?),
        no_groups: text("setgroups")?.trim() == "deny",
    })
}

/// Returns the user namespace that owns `of`, unless that is the host's.
pub(crate) fn owner_of(of: BorrowedFd<'_>) -> io::Result<Option<File>> {
    let owner = File::from(namespace::users(of)?);
    Ok((owner.metadata()?.ino() != u64::from(HostNamespaces::own().user)).then_some(owner))
}

/// Returns the user namespace that owns the PID namespace of a process, unless that is the host's.
fn of_container(pid: u32) -> io::Result<Option<File>> {
    owner_of(File::open(procfs::path::ns(pid, "pid"))?.as_fd())
}

/// Fails if the tree is a rootless container, and `of` is no namespace of its user. His engine may name any process as the
/// placeholder.
pub(crate) fn require_owner(tree: &Tree, of: BorrowedFd<'_>) -> io::Result<()> {
    match tree.container_user() {
        Some(uid) if !namespace::belongs_to(of, uid)? => Err(foreign()),
        _ => Ok(()),
    }
}

fn foreign() -> io::Error {
    io::Error::new(
        io::ErrorKind::PermissionDenied,
        "the engine has named a process in a namespace that is not its user's",
    )
}

/// Like [`require_owner`], for each namespace of the process `pid` that the restore changes.
pub fn require_owner_of_all(tree: &Tree, pid: u32) -> io::Result<()> {
    let kinds = [
        ("pid", true),
        ("mnt", true),
        ("uts", tree.host_names.is_some()),
        ("ipc", tree.ipc_namespace.is_some()),
        ("net", tree.network.is_some()),
    ];
    let mut changed = kinds
        .into_iter()
        .filter(|(_, is_changed)| *is_changed && tree.container_user().is_some());
    changed.try_for_each(|(kind, _)| {
        require_owner(tree, File::open(procfs::path::ns(pid, kind))?.as_fd())
    })
}

/// Fails unless the engine has given the placeholder `pid` the ID maps of the tree, whose IDs are the host's.
pub(crate) fn require_same_maps(tree: &Tree, pid: u32) -> io::Result<()> {
    let pidfd = process::pidfd_open(pid)?;
    require_owner_of_all(tree, pid)?;
    // A vessel of another restore is in his other namespaces, with the host's maps.
    if let Some(uid) = tree.container_user() {
        namespace::is_of_user(File::open(procfs::path::ns(pid, "user"))?.as_fd(), uid)?
            .then_some(())
            .ok_or_else(foreign)?;
    }
    let here = of_container(pid)?.map(|_| maps(pid)).transpose()?;
    // They must not be those of a process that has got its PID meanwhile.
    if process::pidfd_wait(pidfd.as_fd(), Duration::ZERO) {
        return Err(io::Error::other("its init has exited"));
    }
    let is_engines = tree.system_container().is_some() || tree.container_user().is_some();
    if here == tree.user_namespace || here.is_none() && !is_engines {
        return Ok(());
    }
    let text = |own: &Option<UserNamespaceImage>| {
        own.as_ref().map_or("none".to_owned(), |own| {
            lines(&own.users).trim().replace('\n', ", ")
        })
    };
    Err(io::Error::other(format!(
        "its ID map is {} here, and {} on the source: compare /etc/subuid and /etc/subgid",
        text(&here),
        text(&tree.user_namespace)
    )))
}

fn ranges(text: &str) -> Vec<IdRange> {
    let range = |line: &str| {
        let mut numbers = line.split_ascii_whitespace();
        let mut next = || numbers.next()?.parse::<u32>().ok();
        Some(IdRange {
            inside: next()?.into(),
            outside: next()?.into(),
            count: next()?.into(),
        })
    };
    text.lines().filter_map(range).collect()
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
pub struct PreparedUserNamespace {
    image: UserNamespaceImage,
    uids: BTreeSet<u32>,
    /// The process that has created the namespace, unless a container's engine has.
    creator: Option<Child>,
    /// The namespace, if an engine has created it.
    existing: Option<File>,
    donors: Vec<IdleProcess>,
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
    pub fn of(mut before: Option<Self>, tree: &Tree) -> Result<Option<Self>, VesselError> {
        match before.take_if(|one| {
            tree.user_namespace.as_ref() == Some(&one.image) && one.uids == real_users(tree)
        }) {
            Some(same) => Ok(Some(same)),
            None => Self::within(before.and_then(|mut old| old.existing.take()), tree),
        }
    }

    /// Like [`Self::of`], with the user namespace that the engine has given the placeholder `pid`, if any.
    pub fn of_placeholder(tree: &Tree, pid: u32) -> Result<Option<Self>, VesselError> {
        let open = || {
            let own = File::open(procfs::path::ns(pid, "user"))?;
            match tree.container_user() {
                Some(uid) if !namespace::is_of_user(own.as_fd(), uid)? => Err(foreign()),
                _ => Ok(
                    (own.metadata()?.ino() != u64::from(HostNamespaces::own().user)).then_some(own),
                ),
            }
        };
        Self::within(
            open().map_err(VesselError::agent("open the user namespace of a container"))?,
            tree,
        )
    }

    fn within(existing: Option<File>, tree: &Tree) -> Result<Option<Self>, VesselError> {
        let made = tree
            .user_namespace
            .as_ref()
            .map(|image| Self::make(image, real_users(tree), existing));
        made.transpose()
            .map_err(VesselError::agent("create a user namespace"))
    }

    fn make(
        image: &UserNamespaceImage,
        uids: BTreeSet<u32>,
        existing: Option<File>,
    ) -> io::Result<Self> {
        let mut users = Self {
            image: image.clone(),
            uids,
            creator: None,
            existing: existing.as_ref().map(File::try_clone).transpose()?,
            donors: Vec::new(),
        };
        let file = existing.map_or_else(|| users.create(), Ok)?;
        for uid in users.uids.clone() {
            let own = inside(image, uid);
            let own = own.ok_or_else(|| io::Error::other(format!("UID {uid} is not mapped")))?;
            let file = file.try_clone()?;
            let donor =
                IdleProcess::start(|command| namespace::enter_user(command, file.into(), own))?;
            users.donors.push(donor);
        }
        Ok(users)
    }

    fn create(&mut self) -> io::Result<File> {
        let place = procfs::path::task(self.creator.insert(start(namespace::unshare_user)?).id());
        if self.image.no_groups {
            fs::write(format!("{place}/setgroups"), "deny")?;
        }
        fs::write(format!("{place}/uid_map"), lines(&self.image.users))?;
        fs::write(format!("{place}/gid_map"), lines(&self.image.groups))?;
        File::open(format!("{place}/ns/user"))
    }

    /// Returns the host PIDs of the donors, for the module.
    pub fn donors(&self) -> Vec<u32> {
        self.donors.iter().map(IdleProcess::pid).collect()
    }
}

impl Drop for PreparedUserNamespace {
    fn drop(&mut self) {
        if let Some(mut creator) = self.creator.take()
            && let Err(error) = creator.wait()
        {
            tracing::warn!(%error, "cannot reap the creator of a user namespace");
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

    #[test]
    fn maps_of_ids_are_read() {
        let found = ranges("         0          0          1\n       102        103          4\n");
        let numbers = found.iter().map(|one| [one.inside, one.outside, one.count]);
        let numbers: Vec<[u32; 3]> = numbers.map(|one| one.map(|number| number.get())).collect();
        assert_eq!(numbers, [[0, 0, 1], [102, 103, 4]]);
    }
}
