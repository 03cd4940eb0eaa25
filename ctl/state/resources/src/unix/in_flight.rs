// SPDX-License-Identifier: GPL-2.0
//! Gives the agent access to open files that the tree has only in queued `SCM_RIGHTS` messages.
//!
//! The agent inspects open files through file descriptors. For these files the module installs one in the agent, and
//! the message stays queued.

use nix::sys::stat::fstat;
use pmig_core::admission::moves_in_socket;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::socket_states::BorrowedInFlight;
use pmig_image::socket_states::InFlight;
use pmig_image::tree::Tree;
use pmig_sys::kernel::Kernel;
use pmig_sys::process;
use pmig_wire::file::open;
use pmig_wire::file::Descriptor;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Borrows a file descriptor for each such file that can migrate, until the tree is dropped. Running processes may have
/// received some of them meanwhile.
pub fn borrow_in_flight(
    tree: &mut Tree,
    kernel: &mut dyn Kernel,
    capture_mode: CaptureMode,
) -> Result<(), CaptureError> {
    let mut wanted = tree.in_flight();
    wanted.retain(|one| {
        let of = tree.file(one.file);
        of.is_some_and(|of| of.has(open::NOT_A_DESCRIPTOR) && moves_in_socket(&of.file))
    });
    if wanted.is_empty() {
        return Ok(());
    }
    let uses = LazyCell::new(|| tree.uses());
    let mut found: HashMap<u32, Arc<OwnedFd>> = HashMap::new();
    // An in-flight socket must precede the files queued in it; the module assigns IDs in discovery order.
    wanted.sort_by_key(|one| one.carrier);
    for one in wanted {
        if found.contains_key(&one.file) {
            continue;
        }
        let carrier = match (
            uses.descriptors(one.carrier).first(),
            found.get(&one.carrier),
        ) {
            (Some(holder), _) => process::copy_descriptor(holder.name()).map(Arc::new),
            (None, Some(fd)) => Ok(Arc::clone(fd)),
            // Admission refuses the carrier, or only an io_uring holds it.
            (None, None) => continue,
        };
        match carrier.and_then(|carrier| borrow(tree, kernel, &carrier, one)) {
            Ok(fd) => drop(found.insert(one.file, Arc::new(fd))),
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(io("access a file in flight in SCM_RIGHTS")(error)),
        }
    }
    let borrowed = found.into_iter().map(|(file, fd)| BorrowedInFlight {
        descriptor: Descriptor {
            fd: (fd.as_raw_fd() as u32).into(),
            file: file.into(),
            flags: 0.into(),
        },
        fd,
    });
    tree.socket_states.borrowed = borrowed.collect();
    Ok(())
}

fn borrow(
    tree: &Tree,
    kernel: &mut dyn Kernel,
    carrier: &OwnedFd,
    one: InFlight,
) -> std::io::Result<OwnedFd> {
    let fd = kernel.in_flight(carrier.as_fd(), one.index);
    let fd = fd.map_err(std::io::Error::other)?;
    let inode = tree.file(one.file).map(|of| of.file.inode.get());
    match Some(fstat(&fd)?.st_ino) == inode {
        true => Ok(fd),
        false => Err(std::io::Error::other("the queue has changed")),
    }
}
