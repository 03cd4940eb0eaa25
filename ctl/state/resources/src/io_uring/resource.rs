// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for io_uring instances.

use crate::engine::obstacles::of_file;
use crate::engine::prelude::*;
use crate::io_uring;
use pmig_core::obstacle::source;
use pmig_image::io_uring::RingImage;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;

pub(crate) struct IoUringResource;

impl Resource for IoUringResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[
                Kind::Ring,
                Kind::RingSlot,
                Kind::RingGroup,
                Kind::RingPoller,
                Kind::RingMemory,
                Kind::RingCredentials,
                Kind::RingHandle,
                Kind::RingData,
            ],
            decode: |tree, counts, record| {
                io_uring::codec::take(tree, counts.of(Kind::RingData), record)
            },
            encode: io_uring::codec::encode,
            validate: io_uring::codec::validate,
            require_complete: io_uring::codec::complete,
            ..Codec::NONE
        }
    }

    fn authorize(&self, user: &User, tree: &Tree, found: &mut Demands) {
        found.add_if(
            "an io_uring",
            !tree.rings.iter().all(|one| is_unprivileged_ring(user, one)),
        );
    }

    fn file_kinds(&self) -> &'static [FileKind] {
        &[FileKind::IoUring]
    }

    fn needs(&self, tree: &Tree, needs: &mut Needs) {
        needs
            .held_files
            .extend(tree.rings.iter().flat_map(RingImage::targets));
        // `RLIMIT_NOFILE` also bounds a table of registered files.
        let tables = tree.rings.iter().map(|one| u64::from(one.ring.files.get()));
        needs.fd_limit = tables.fold(needs.fd_limit, u64::max);
        needs.is_sequential |= !tree.rings.is_empty();
    }

    fn stages(&self) -> &'static [Stage] {
        &[
            AdmitPlan(|tree, plan, found| {
                let rings = plan.early_rings(tree).into_iter();
                found.extend(
                    rings.map(|id| of_file(tree, &tree.uses(), id, &source::IO_URING_SHARED)),
                );
            }),
            CheckHost(|tree, check| io_uring::restore::check(tree, &mut check.report)),
            OpenObjects(|restorer| {
                restorer.create_each(Self.file_kinds(), io_uring::restore::make)
            }),
            RestoreUnmapped(|tree, restore, index| make_bound(tree, restore, index, false)),
            RestoreLateFiles(|tree, restore| {
                for index in 0..tree.processes.len() {
                    make_bound(tree, restore, index, true)?;
                }
                io_uring::restore::register_files(restore.helper, tree, restore.store)
            }),
            RestoreComplete(register),
            ModuleObjects(|tree, process, out| io_uring::codec::objects(tree, process.index, out)),
        ]
    }
}

fn make_bound(
    tree: &Tree,
    restore: &mut Restore<'_>,
    index: usize,
    is_late: bool,
) -> Result<(), VesselError> {
    let process = (restore.vessel(index)?, index);
    io_uring::restore::make_bound(process, tree, restore.store, is_late)
}

/// Registers the buffers of a process, and the ring fds of its threads.
fn register(vessel: &Vessel, tree: &Tree, index: usize) -> Result<(), VesselError> {
    if tree.rings.is_empty() {
        return Ok(());
    }
    let image = &tree.processes[index];
    io_uring::restore::register_buffers(vessel, tree, image)?;
    for thread in &image.threads {
        let mut list = List::new();
        io_uring::restore::of_thread(&mut list, tree, image, thread.tid());
        if !list.is_empty() {
            vessel.through(thread.tid())?.run(&list)?;
        }
    }
    Ok(())
}

/// An SQPOLL thread has root's credentials until the image gives it others.
fn is_unprivileged_ring(user: &User, one: &RingImage) -> bool {
    let own = &one.ring;
    let is_paid =
        own.state.get() & pmig_wire::io_uring::state::CHARGED != 0 && user.has_uid(own.payer);
    is_paid
        && own.setup.get() & pmig_wire::io_uring::setup::SQPOLL == 0
        && one.credentials.is_empty()
}
