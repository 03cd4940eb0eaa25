// SPDX-License-Identifier: GPL-2.0
//! Captures the signal owners of open files through a duplicate fd (`F_GETOWN_EX`, `F_GETSIG`, `F_GETOWNER_UIDS`;
//! fs/fcntl.c).

use crate::pidfd::capture::numbers;
use pmig_files::held;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::error::io;
use pmig_image::error::CaptureError;
use pmig_image::file::OpenFile;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::file::SigioTarget;
use pmig_wire::file::open;
use pmig_wire::fown::FileOwner;
use pmig_wire::fown::Owner;
use pmig_wire::fown::OWNER_SEVERAL;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::os::fd::AsFd;

/// Captures the owner of each open file that has one.
pub(crate) fn describe(tree: &mut Tree, capture_mode: CaptureMode) -> Result<(), CaptureError> {
    let own = numbers(tree);
    let uses = LazyCell::new(|| tree.uses());
    let mut all = Vec::new();
    for of in tree.files.iter().filter(|of| of.has(open::OWNER)) {
        let descriptors = uses.descriptors(of.id());
        // Admission refuses such a file if it has no file descriptor.
        let Some(first) = descriptors.first() else {
            continue;
        };
        let is_several = descriptors.iter().any(|other| other.fd() != first.fd());
        match inspect(of, first.name(), &own, capture_mode) {
            Ok(mut one) => {
                one.file.set(of.id());
                if is_several && of.has(open::ASYNC) {
                    one.flags.set(OWNER_SEVERAL);
                }
                all.push(one);
            }
            // A running process may have closed the fd.
            Err(_) if capture_mode == CaptureMode::Running => {}
            Err(error) => return Err(error),
        }
    }
    tree.owners = all;
    Ok(())
}

fn inspect(
    of: &OpenFile,
    name: (u32, u32),
    own: &HashMap<u32, u32>,
    capture_mode: CaptureMode,
) -> Result<FileOwner, CaptureError> {
    let (_, fd) = name;
    let copy = held::duplicate(of, name, capture_mode);
    let copy = copy.map_err(io(format!("duplicate file descriptor {fd}")))?;
    let found = file::owner(copy.as_fd());
    let found = found.map_err(io(format!("get the owner of file descriptor {fd}")))?;
    let (owner, number) = match found.whom {
        SigioTarget::Nobody => (Owner::Nobody, 0),
        SigioTarget::Thread(number) => named(Owner::Thread, number, own),
        SigioTarget::Process(number) => named(Owner::Process, number, own),
        SigioTarget::Group(number) => named(Owner::Group, number, own),
    };
    Ok(FileOwner {
        file: 0.into(),
        flags: 0.into(),
        owner: (owner as u32).into(),
        number: number.into(),
        signal: found.signal.into(),
        uid: found.uid.into(),
        euid: found.euid.into(),
    })
}

fn named(owner: Owner, number: u32, own: &HashMap<u32, u32>) -> (Owner, u32) {
    match own.get(&number) {
        Some(number) => (owner, *number),
        None => (Owner::Outside, 0),
    }
}
