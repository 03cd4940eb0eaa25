// SPDX-License-Identifier: GPL-2.0
//! Restores the mount and UTS namespaces that differ from those of the tree's first process.

use crate::engine::fdstore::FdStore;
use crate::mounts;
use crate::namespaces;
use pmig_host::error::VesselError;
use pmig_image::file::OpenFile;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_vessels::batch::BATCH;
use pmig_vessels::clone::CloneParams;
use pmig_vessels::opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use pmig_wire::mount::MountSource;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

/// The state of their restore.
#[derive(Debug, Default)]
pub(crate) struct NestedNamespaces {
    /// Maps each index of the tree's `spaces` to the PID of the first process in those namespaces.
    members: HashMap<usize, u32>,
    /// The temporary path of each staged file. A bind mount of it follows the rename.
    pub(super) staged: HashMap<Vec<u8>, Vec<u8>>,
}

impl NestedNamespaces {
    /// Moves a new process into its namespaces. It starts in those of `restorer`, or else in the restore helper's, which
    /// are the first process's.
    pub(crate) fn enter(
        &mut self,
        tree: &Tree,
        (vessel, image): (&Vessel, &Image),
        restorer: Option<&Image>,
        (restore_helper, store): (&Vessel, &FdStore),
    ) -> Result<(), VesselError> {
        let wanted = tree.space_of(image);
        let now = restorer.and_then(|restorer| tree.space_of(restorer));
        if wanted == now {
            return Ok(());
        }
        let known = match wanted {
            Some(place) => self.members.get(&place).copied(),
            None => Some(restore_helper.own_pid()),
        };
        if let Some(pid) = known {
            return join(vessel, pid, restore_helper);
        }
        if now.is_some() {
            join(vessel, restore_helper.own_pid(), restore_helper)?;
        }
        let Some((place, space)) = wanted.and_then(|place| Some((place, tree.spaces.get(place)?)))
        else {
            return Ok(());
        };
        let mut list = List::new();
        if !space.mounts.is_empty() {
            let what = "create a mount namespace";
            list.call(what, libc::SYS_unshare, args![libc::CLONE_NEWNS as u64]);
        }
        if let Some(names) = &space.host_names {
            namespaces::restore::unshare_uts(&mut list, names);
        }
        match tree.system_container().and(tree.user_namespace.as_ref()) {
            Some(_) => run_in_user_namespace(&list, vessel, restore_helper)?,
            None => drop(vessel.run(&list)?),
        }
        if !space.mounts.is_empty() {
            let mut own = space.as_tree();
            for one in own
                .mounts
                .iter_mut()
                .filter(|one| one.source == MountSource::Bind)
            {
                self.staged
                    .get(&one.from)
                    .inspect(|temporary| one.from.clone_from(temporary));
            }
            mounts::restore::make_nested(&own, vessel.pid(), tree.shifted_root().as_ref())?;
            for some in apart(tree, place).chunks(BATCH) {
                reopen((vessel, image), tree, some, (restore_helper, store))?;
            }
        }
        self.members.insert(place, vessel.own_pid());
        Ok(())
    }

    /// Moves a process into the first process's namespaces, whoever created it.
    pub(crate) fn leave(
        &self,
        vessel: &Vessel,
        restore_helper: &Vessel,
    ) -> Result<(), VesselError> {
        match self.members.is_empty() {
            true => Ok(()),
            false => join(vessel, restore_helper.own_pid(), restore_helper),
        }
    }
}

/// Returns the directories that are open only in processes of the namespaces at index `place`.
fn apart(tree: &Tree, place: usize) -> Vec<&OpenFile> {
    let open = |inside: bool| {
        let images = tree.processes.iter();
        let images = images.filter(move |image| (tree.space_of(image) == Some(place)) == inside);
        let tables = images.flat_map(Image::tables);
        tables.flat_map(|table| table.descriptors.iter().map(|one| one.file.get()))
    };
    let (own, others): (HashSet<u32>, HashSet<u32>) = (open(true).collect(), open(false).collect());
    let is_it = |of: &&OpenFile| {
        let is_directory = matches!(of.kind(), FileKind::Directory | FileKind::Path);
        is_directory && !of.is_made() && own.contains(&of.id()) && !others.contains(&of.id())
    };
    tree.files.iter().filter(is_it).collect()
}

/// Replaces directories in the fdstore with those of the vessel's mount namespace. The restore helper's would give access to hidden paths,
/// or bypass read-only mounts.
fn reopen(
    (vessel, image): (&Vessel, &Image),
    tree: &Tree,
    files: &[&OpenFile],
    (restore_helper, store): (&Vessel, &FdStore),
) -> Result<(), VesselError> {
    let mut list = List::new();
    let mut open = |of: &&OpenFile| {
        let path = list.path(tree.path_for(image, of));
        let how = opener::open_flags(of) | opener::status_flags(of) | libc::O_CLOEXEC;
        let what = format!("open {}", of.display());
        list.attempt(what, libc::SYS_openat, args![libc::AT_FDCWD, path, how, 0])
    };
    let opened: Vec<Call> = files.iter().map(&mut open).collect();
    let answers = vessel.run(&list)?;
    let mut list = List::new();
    for (of, opened) in files.iter().zip(opened) {
        let (number, own) = (store.fd_of(of.id())?, answers.of(opened));
        let Ok(own) = u32::try_from(own) else {
            continue;
        };
        let status = |pid: u32, fd: u32| {
            let found = fs::metadata(procfs::path::fd(pid, fd)).ok()?;
            Some((found.dev(), found.ino()))
        };
        // Another file system may be mounted there by now.
        if status(vessel.pid(), own) == status(restore_helper.pid(), number) {
            let arguments = args![own, number, libc::O_CLOEXEC];
            list.call("move a file descriptor", libc::SYS_dup3, arguments);
            let position = of.file.position.get();
            if !of.has(open::PATH) && position != 0 {
                let what = format!("seek in {}", of.display());
                list.call(
                    what,
                    libc::SYS_lseek,
                    args![number, position, libc::SEEK_SET],
                );
            }
        }
        list.call("close a file descriptor", libc::SYS_close, args![own]);
    }
    vessel.run(&list).map(drop)
}

/// Moves a vessel into the mount and UTS namespaces of the process `pid`.
fn join(vessel: &Vessel, pid: u32, restore_helper: &Vessel) -> Result<(), VesselError> {
    // One in a nested PID namespace cannot name it.
    let process = restore_helper.call(
        "open a pidfd of a vessel",
        libc::SYS_pidfd_open,
        args![pid, 0],
    )?;
    let (mut list, kinds) = (List::new(), libc::CLONE_NEWNS | libc::CLONE_NEWUTS);
    let what = "join the namespaces of another process";
    list.call(what, libc::SYS_setns, args![process, kinds as u64]);
    list.call("close a file descriptor", libc::SYS_close, args![process]);
    vessel.privileged(|| vessel.run(&list)).map(drop)
}

/// Has a temporary helper in the container's user namespace run `unshare`, so that this owns the new namespaces, and moves
/// `vessel` into them.
fn run_in_user_namespace(
    unshare: &List,
    vessel: &Vessel,
    restore_helper: &Vessel,
) -> Result<(), VesselError> {
    const WHAT: &str = "enter the user namespace of the container";
    let (helper, mut list) = (restore_helper.spawn(CloneParams::default())?, List::new());
    let path = list.path(b"/proc/self/ns/pid");
    let pids = list.call(
        WHAT,
        libc::SYS_openat,
        args![libc::AT_FDCWD, path, libc::O_RDONLY, 0],
    );
    let owner = list.call(WHAT, libc::SYS_ioctl, args![pids, libc::NS_GET_USERNS, 0]);
    list.call(WHAT, libc::SYS_setns, args![owner, libc::CLONE_NEWUSER]);
    helper.run(&list)?;
    helper.run(unshare)?;
    join(vessel, helper.own_pid(), restore_helper)?;
    helper.exit()?;
    restore_helper.reap(&helper)
}
