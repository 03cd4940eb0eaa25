// SPDX-License-Identifier: GPL-2.0
//! Begins a restore whose first vessel exists already: the deputy of the arriving process, or the placeholder of its container.

use crate::restorer::tree_restorer::helper::slots;
use crate::restorer::tree_restorer::TreeRestorer;
use pmig_host::error::VesselError;
use pmig_image::tree::Tree;
use pmig_resources::namespaces::users;
use pmig_resources::namespaces::users::PreparedUserNamespace;
use pmig_resources::registry;
use pmig_resources::registry::stage;
use pmig_vessels::control;
use pmig_vessels::idle::IdleProcess;
use pmig_vessels::layout;
use pmig_vessels::spawn;
use pmig_vessels::spawn::HelperNamespaces;
use pmig_vessels::spawn::Spawned;
use pmig_vessels::spawn_options::SpawnOptions;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;

impl TreeRestorer {
    /// Like [`Self::spawn`] for the frozen `tree`, in the namespaces and the cgroup of the deputy `pid`. `launch` gets the
    /// vessel program with its control memory, and the range of the stub. It must register the deputy with the module.
    pub fn recall(
        tree: &Tree,
        pid: u32,
        options: &SpawnOptions,
        launch: impl FnOnce([BorrowedFd<'_>; 2], Range<u64>) -> io::Result<()>,
    ) -> Result<Self, VesselError> {
        if let Some(tid) = Self::taken(tree)? {
            return Err(VesselError::PidTaken { tid });
        }
        let needs = registry::needs(tree);
        if let Some(index) = needs.taken_pty() {
            return Err(VesselError::TerminalTaken { index });
        }
        let spawned = launch_in(tree, pid, options, launch)?;
        let mut restorer = Self::from_spawned(spawned, HelperNamespaces::default(), options);
        (restorer.recalled, restorer.group) = (Some(pid), None);
        restorer.users = PreparedUserNamespace::of(None, tree)?;
        Ok(restorer)
    }

    /// Like [`Self::recall`] for the placeholder init `pid` of a container, which has all the namespaces of `tree`. That
    /// may be a survey. For a rootless container `launch` also gets the PID of a donor.
    pub fn convert(
        tree: &Tree,
        pid: u32,
        options: &SpawnOptions,
        launch: impl FnOnce([BorrowedFd<'_>; 2], Range<u64>, Option<u32>) -> io::Result<()>,
    ) -> Result<Self, VesselError> {
        // The placeholder is about to leave it.
        let users = PreparedUserNamespace::of_placeholder(tree, pid)?;
        let launch = |vessel: [BorrowedFd<'_>; 2], stub| {
            let donor = tree
                .container_user()
                .map(|_| IdleProcess::start(|_| ()))
                .transpose()?;
            launch(vessel, stub, donor.as_ref().map(IdleProcess::pid))?;
            // Only now can it no longer change them.
            users::require_owner_of_all(tree, pid)
        };
        let spawned = Spawned {
            own_pid: 1,
            ..launch_in(tree, pid, options, launch)?
        };
        let own = HelperNamespaces {
            pid_namespace: true,
            devpts: true,
            is_init: true,
            outer_child: 0,
        };
        let mut restorer = Self::from_spawned(spawned, own, options);
        restorer.converted = Some(pid);
        if let Some(root) = tree.rootless_credentials() {
            restorer.restore_helper.confine(&root)?;
        }
        for run in stage!(RestoreSpawned) {
            run(tree, &mut restorer.context(), options, false)?;
        }
        restorer.users = users;
        Ok(restorer)
    }
}

fn launch_in(
    tree: &Tree,
    pid: u32,
    options: &SpawnOptions,
    launch: impl FnOnce([BorrowedFd<'_>; 2], Range<u64>) -> io::Result<()>,
) -> Result<Spawned, VesselError> {
    let slots = slots(tree, &registry::needs(tree));
    let size = control::stub_size(slots);
    let address = layout::places(tree, size).first().copied();
    spawn::recall(
        slots,
        address.ok_or(VesselError::NoGap { size })?,
        pid,
        options,
        launch,
    )
}
