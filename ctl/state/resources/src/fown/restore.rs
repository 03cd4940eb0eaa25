// SPDX-License-Identifier: GPL-2.0
//! Restores `F_SETOWN`, `F_SETSIG` and `O_ASYNC`. This runs once all processes exist and after the last write or close,
//! which would raise the signal.

use linux_raw_sys::general;
use pmig_host::error::VesselError;
use pmig_image::file;
use pmig_image::tree::Tree;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::file::open;
use pmig_wire::fown::Owner;
use pmig_wire::record::Kind;
use std::cell::LazyCell;

/// Sets all owners, as root. `node` returns the vessel at a process index, with its file descriptors installed.
pub(crate) fn set<'a>(
    tree: &Tree,
    node: impl Fn(usize) -> Result<&'a Vessel, VesselError>,
) -> Result<(), VesselError> {
    const F_SETSIG: i32 = general::F_SETSIG as i32;
    const F_SETOWN_EX: i32 = general::F_SETOWN_EX as i32;
    let uses = LazyCell::new(|| tree.uses());
    let signals = |of: &&file::OpenFile| of.has(open::OWNER) || of.has(open::ASYNC);
    for of in tree.files.iter().filter(signals) {
        let first = uses.descriptors(of.id()).first();
        let holder = first.ok_or(VesselError::Incomplete(Kind::Descriptor))?;
        let (fd, name) = (holder.fd(), of.display());
        let vessel = node(holder.place)?.through(holder.tid)?;
        let mut list = List::new();
        // First, because `O_ASYNC` makes the caller the owner of a terminal that has none (tty_fasync(),
        // drivers/tty/tty_io.c).
        if of.has(open::ASYNC) {
            let flags = status_flags(of) | libc::O_ASYNC;
            let what = format!("set O_ASYNC on {name}");
            list.call(what, libc::SYS_fcntl, args![fd, libc::F_SETFL, flags]);
        }
        if let Some(owner) = tree.owner(of.id()) {
            let what = format!("set the signal of {name}");
            let arguments = args![fd, F_SETSIG, owner.signal.get()];
            list.call(what, libc::SYS_fcntl, arguments);
            let kind: u64 = match Owner::from_wire(owner.owner.get()) {
                Some(Owner::Nobody | Owner::Thread) => 0,
                Some(Owner::Process) => 1,
                Some(Owner::Group) => 2,
                _ => {
                    let object = format!("the owner of {name}");
                    return Err(VesselError::Unsupported { object });
                }
            };
            // The kernel records the UIDs of the `F_SETOWN` caller. The saved UID stays 0, to switch back.
            let become_user = "switch to the UIDs of the F_SETOWN caller";
            let arguments = args![owner.uid.get(), owner.euid.get(), 0];
            list.call(become_user, libc::SYS_setresuid, arguments);
            // struct f_owner_ex.
            let number = vessel.name_of(tree, owner.number.get())?;
            let target = list.words(&[kind | u64::from(number) << 32]);
            let what = format!("set the owner of {name}");
            list.call(what, libc::SYS_fcntl, args![fd, F_SETOWN_EX, target]);
            list.call("become root", libc::SYS_setresuid, args![0, 0, 0]);
        }
        vessel.run(&list)?;
    }
    Ok(())
}
