// SPDX-License-Identifier: GPL-2.0
//! Captures the processes' homefs (FUSE) mounts and the file locks held through them.

use crate::homefs::locks::Reference;
use crate::shares::table;
use nix::fcntl::fcntl;
use nix::fcntl::FcntlArg;
use pmig_files::host_path::host_path;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::homefs::HomefsImage;
use pmig_image::homefs::KINDS;
use pmig_image::tree::Tree;
use pmig_relay::files::ClientOutline;
use pmig_relay::files::HeldLocks;
use pmig_relay::files::LockOwner;
use pmig_relay::files::LockRange;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program;
use pmig_relay::view;
use pmig_sys::file;
use pmig_sys::gone::is_gone;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::setns;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::file::FileLock;
use pmig_wire::file::LockKind;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Duration;
use zerocopy::FromZeros;

/// How long a client may be idle before it answers.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// Returns the PID in the type of a mount. Any user can name one so.
fn named_client(mount: &MountInfo) -> Option<u32> {
    let pid = mount
        .kind
        .strip_prefix("fuse.")?
        .strip_prefix(program::FUSE_SUBTYPE)?;
    pid.parse().ok()
}

fn client_among(mounts: &[MountInfo]) -> std::io::Result<Option<u32>> {
    for pid in mounts.iter().filter_map(named_client) {
        if program::is_file_client(pid)? {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

/// Returns the PID of the client whose mounts a process has.
pub fn client_of(pid: u32) -> std::io::Result<Option<u32>> {
    let mounts = match mountinfo::of(&pid.to_string()) {
        // A zombie has no mount namespace.
        Err(error) if is_gone(&error) || error.raw_os_error() == Some(libc::EINVAL) => Vec::new(),
        mounts => mounts?,
    };
    client_among(&mounts)
}

/// Replaces in `mounts` those that a client's processes got at their restore with the `host`'s, and returns its PID.
pub(crate) fn take_mounts(
    mounts: &mut Vec<MountInfo>,
    host: &[MountInfo],
) -> std::io::Result<Option<u32>> {
    let client = client_among(mounts)?;
    let is_served = |one: &MountInfo| client.is_some() && named_client(one) == client;
    let is_view = mounts.iter().any(|one| one.point == b"/" && is_served(one));
    mounts.retain(|one| !is_served(one));
    if is_view {
        let is_given = |one: &MountInfo| {
            let is_same = |own: &MountInfo| (&own.point, &own.device) == (&one.point, &one.device);
            (one.kind == "overlay" && one.source == view::OVERLAY_SOURCE.as_bytes())
                || host.iter().any(is_same)
                || host_path(one, host).as_ref() == Some(&one.point)
                // The host has replaced that symlink or file since.
                || one.root.ends_with(b"//deleted")
        };
        mounts.retain(|one| !is_given(one));
        // A copy outlives the host's automount, and an NFS client adds submounts in each namespace.
        let is_network = |one: &MountInfo| KINDS.contains(&one.kind.as_str());
        if let Some(pid) = client.filter(|_| mounts.iter().any(is_network)) {
            let view = HomefsImage::from_bytes(&describe(pid)?.image).and_then(|image| image.view);
            let at_home = view.ok_or(std::io::ErrorKind::InvalidData)?.network;
            mounts.retain(|one| {
                let one = table::entry(one);
                !at_home
                    .iter()
                    .any(|own| own.is_share() && one == *own || one.is_submount_of(own))
            });
        }
        let others = host
            .iter()
            .filter(|own| mounts.iter().all(|one| one.point != own.point));
        *mounts = [others.cloned().collect(), std::mem::take(mounts)].concat();
        mounts.sort_by(|one, other| one.point.cmp(&other.point));
    }
    Ok(client)
}

fn describe(pid: u32) -> std::io::Result<ClientOutline> {
    let (socket, theirs) = mailbox::pair()?;
    let order = Order::Describe { pause: false };
    mailbox::send(mailbox::of(pid)?.as_fd(), &order, &[theirs.as_fd()])?;
    drop(theirs);
    mailbox::await_answer(pid, socket.as_fd(), ANSWER_LIMIT)?;
    Ok(mailbox::receive(socket.as_fd())?.0)
}

fn outline(pid: u32) -> Result<ClientOutline, CaptureError> {
    describe(pid).map_err(io("ask the homefs client for its state"))
}

/// Returns whether the processes have lost the files of their home node.
pub(super) fn is_severed(tree: &Tree) -> Result<bool, CaptureError> {
    let outline = tree.homefs.client.map(outline).transpose()?;
    Ok(outline.is_some_and(|own| own.is_severed))
}

/// Returns what the processes see of their home node, and whether that can be reached.
pub(super) fn served(tree: &Tree) -> Result<Option<(HomefsImage, bool)>, CaptureError> {
    let outline = tree.homefs.client.map(outline).transpose()?;
    let Some(outline) = outline.filter(|own| !own.is_severed) else {
        return Ok(None);
    };
    let image =
        HomefsImage::from_bytes(&outline.image).ok_or(std::io::ErrorKind::InvalidData.into());
    let image = HomefsImage {
        home: outline.origin.map(|origin| (origin.host, origin.port)),
        has_locked: outline.locked_files != 0,
        ..image.map_err(io("read the state of the homefs client"))?
    };
    Ok(Some((image, outline.is_linked)))
}

/// Adds the locks that frozen processes hold through their client.
pub(super) fn locks(tree: &mut Tree) -> Result<(), CaptureError> {
    let Some(outline) = tree.homefs.client.map(outline).transpose()? else {
        return Ok(());
    };
    let is_served = tree
        .homefs
        .image
        .as_ref()
        .is_some_and(|image| image.home.is_some());
    if is_served && outline.is_severed {
        return Err(CaptureError::Lost(
            "the served directories have been severed".to_owned(),
        ));
    }
    if outline.locked_files == 0 {
        return Ok(());
    }
    let (uses, mut found, mut count) = (tree.uses(), Vec::new(), 0);
    let mut detached = Vec::new();
    let kinds = [FileKind::Regular, FileKind::Directory];
    let is_lockable = |of: &&OpenFile| kinds.contains(&of.kind()) && !of.has(open::PATH);
    let mut files: Vec<_> = tree.files.iter().filter(is_lockable).collect();
    // Each costs round trips, and few that are only mapped have a lock.
    files.sort_by_key(|of| {
        (
            !tree.homefs.serves(&of.path),
            uses.descriptors(of.id()).is_empty(),
        )
    });
    let kernel = setns::outside(|| Netlink.open().map_err(std::io::Error::other));
    let mut kernel = kernel.map_err(io("open the module"))?;
    for of in files {
        let holders = uses.descriptors(of.id());
        let Some(first) =
            Reference::first(tree, &uses, of.id()).filter(|_| count < outline.locked_files)
        else {
            continue;
        };
        let held = first
            .duplicate(kernel.as_mut())
            .and_then(|file| held(&file));
        let held = held.map_err(io(format!("read the locks of {}", of.display())))?;
        count += u32::from(held.is_some());
        for (owner, range) in held.into_iter().flatten() {
            if holders.is_empty() {
                detached.push(record(of.id(), owner, range));
                continue;
            }
            let is_owner = |place: &usize| match owner {
                LockOwner::Process(pid) => tree
                    .processes
                    .get(*place)
                    .is_some_and(|one| one.host_pid() == pid),
                _ => true,
            };
            let place = holders.iter().map(|one| one.place).find(is_owner);
            let lost = || CaptureError::Lost(format!("a lock on {} has no owner", of.display()));
            found.push((place.ok_or_else(lost)?, record(of.id(), owner, range)));
        }
    }
    if count < outline.locked_files {
        let text = "a locked file of the home node is neither open nor mapped in these processes";
        return Err(CaptureError::Lost(text.to_owned()));
    }
    tree.detached_locks.extend(detached);
    for (place, lock) in found {
        if let Some(image) = tree.processes.get_mut(place) {
            image.locks.push(lock);
        }
    }
    Ok(())
}

/// Returns the locks that were taken through an open file, if it is of homefs.
fn held(copy: &OwnedFd) -> std::io::Result<HeldLocks> {
    if !file::may_be_shared(copy.as_fd()) {
        return Ok(None);
    }
    let mut probe = libc::flock {
        l_type: libc::F_RDLCK as i16,
        l_whence: 0,
        l_start: 0,
        l_len: 1,
        l_pid: 0,
    };
    // It shows the client which lock owner the open file is.
    fcntl(copy, FcntlArg::F_OFD_GETLK(&mut probe))?;
    match file::homefs_locks(copy.as_fd()) {
        Err(error) if error.raw_os_error() == Some(libc::ENOTTY) => Ok(None),
        bytes => postcard::from_bytes(&bytes?).map_err(std::io::Error::other),
    }
}

fn record(file: u32, owner: LockOwner, range: LockRange) -> FileLock {
    let mut lock = FileLock::new_zeroed();
    lock.file.set(file);
    lock.kind.set(match owner {
        LockOwner::Process(_) => LockKind::Process,
        LockOwner::OpenFile => LockKind::OpenFile,
        LockOwner::Whole => LockKind::Whole,
    } as u32);
    lock.exclusive.set(range.is_exclusive.into());
    lock.start.set(range.start);
    lock.last.set(match range.last == i64::MAX as u64 {
        true => u64::MAX,
        false => range.last,
    });
    lock
}
