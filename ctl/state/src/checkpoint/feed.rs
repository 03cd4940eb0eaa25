// SPDX-License-Identifier: GPL-2.0
//! Turns a checkpoint into the data stream that the source of a migration sends ([`pmig_wire::pages`]).

use pmig_checkpoint::error::ReadError;
use pmig_checkpoint::format::windows;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::format::PAGE;
use pmig_checkpoint::reader::Checkpoint;
use pmig_files::blocks::BlockRequest;
use pmig_files::stream::header;
use pmig_files::stream::send_end;
use pmig_image::ranges;
use pmig_image::shmem::Inode;
use pmig_image::tree::Tree;
use pmig_resources::codec::tree::TreeCodec;
use pmig_resources::ghost_files::capture::travelling;
use pmig_vessels::restore_plan::RestorePlan;
use pmig_wire::pages::PageHeader;
use pmig_wire::pages::HOLE_MAGIC;
use std::io;
use std::io::Write;
use zerocopy::IntoBytes;

/// Returns the saved part of the first process's initial environment.
pub fn environment(checkpoint: &Checkpoint, tree: &Tree) -> io::Result<Vec<u8>> {
    let first = tree.first().ok_or(io::ErrorKind::InvalidData)?;
    let (object, range) = (
        Object::memory(first.host_pid()),
        first.memory.env_start.get()..first.memory.env_end.get(),
    );
    let mut bytes = Vec::new();
    for part in ranges::clip(checkpoint.extents(object), &range) {
        bytes.extend(checkpoint.read(object, &part)?);
    }
    Ok(bytes)
}

/// Decodes the processes of a checkpoint. Their `sent_ahead` pages are those that may be loaded lazily.
pub fn tree_of(checkpoint: &Checkpoint) -> Result<Tree, ReadError> {
    let tree = Tree::from_records(&checkpoint.description.records).map_err(ReadError::damaged)?;
    tree.require_complete().map_err(ReadError::damaged)?;
    for image in &tree.processes {
        let extents = checkpoint.extents(Object::memory(image.host_pid()));
        let is_aligned = extents.iter().all(|one| (one.start | one.end) % PAGE == 0);
        if !is_aligned
            || !image.left_behind.is_empty()
            || !ranges::subtract(&image.sent_ahead, extents).is_empty()
        {
            return Err(ReadError::damaged("memory is missing"));
        }
    }
    match tree.homefs.image {
        Some(_) => Err(ReadError::damaged("it names a home node")),
        None => Ok(tree),
    }
}

/// Returns the bytes of shared memory and deleted files.
pub fn ghost_bytes(checkpoint: &Checkpoint, tree: &Tree) -> u64 {
    let ghosts = travelling(tree, &tree.uses()).into_iter();
    ghosts
        .map(|of| ranges::bytes(checkpoint.extents(Inode::of(of).into())))
        .sum()
}

/// Sends the ghost files, the `wanted` files, and the pages that are not loaded lazily.
pub fn feed(
    checkpoint: &Checkpoint,
    tree: &Tree,
    wanted: &[u8],
    to: &mut dyn Write,
) -> io::Result<()> {
    for of in travelling(tree, &tree.uses()) {
        send_file(checkpoint, of.id(), Inode::of(of).into(), to)?;
    }
    for want in BlockRequest::from_records(wanted).map_err(io::Error::other)? {
        let of = tree.file(want.file).ok_or(io::ErrorKind::NotFound)?;
        // The staged copy was seeded from this host's version.
        if !want.blocks.is_empty() {
            let mut hole = header(of.id(), 0, of.file.size.get());
            hole.magic.set(HOLE_MAGIC);
            to.write_all(hole.as_bytes())?;
        }
        send_file(checkpoint, of.id(), Object::file(&of.path), to)?;
    }
    send_end(to)?;
    let plan = RestorePlan::of(tree).map_err(io::Error::other)?;
    for image in plan.order().filter_map(|place| tree.processes.get(place)) {
        let object = Object::memory(image.host_pid());
        let eager = ranges::subtract(
            checkpoint.extents(object),
            &ranges::from_wire(&image.sent_ahead),
        );
        for part in eager.iter().flat_map(windows) {
            to.write_all(
                PageHeader::new(part.start, ((part.end - part.start) / PAGE) as u32).as_bytes(),
            )?;
            to.write_all(&checkpoint.read(object, &part)?)?;
        }
        to.write_all(PageHeader::new(0, 0).as_bytes())?;
    }
    to.flush()
}

fn send_file(
    checkpoint: &Checkpoint,
    id: u32,
    object: Object,
    to: &mut dyn Write,
) -> io::Result<()> {
    for part in checkpoint.extents(object).iter().flat_map(windows) {
        to.write_all(header(id, part.start, part.end - part.start).as_bytes())?;
        to.write_all(&checkpoint.read(object, &part)?)?;
    }
    Ok(())
}
