// SPDX-License-Identifier: GPL-2.0

//! Restores SELinux contexts, in the vessel's last freeze.

use crate::kx::file::FileRef;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::kx::selinux;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate::Reason;
use pmig_wire::record::Record;
use pmig_wire::selinux::subject;
use pmig_wire::selinux::SelinuxContext;
use pmig_wire::selinux::SelinuxSocket;
use pmig_wire::selinux::MAX_CONTEXT;

/// Confines a thread.
#[inline(never)]
pub(crate) fn restore_thread(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (own, context) = record
        .parse::<SelinuxContext>()
        .map_err(|_| malformed(record.kind))?;
    if own.subject.get() != subject::THREAD || !(1..=MAX_CONTEXT).contains(&context.len()) {
        return Err(bad(Reason::Label));
    }
    let held = finder.find(own.id.get())?.hold()?;
    selinux::set_task(&held, context).map_err(|errno| {
        let context = context.escape_ascii();
        Failure::new(errno, format_args!("cannot set SELinux context {context}"))
    })
}

/// Labels a socket that the caller also has open.
#[inline(never)]
pub(crate) fn restore_socket(record: &Record<'_>) -> Result<(), Failure> {
    let (own, _) = record
        .parse::<SelinuxSocket>()
        .map_err(|_| malformed(record.kind))?;
    let file = FileRef::of_caller(own.fd.get())?;
    let template = FileRef::of_caller(own.template.get())?;
    let peer = (own.peer != own.template).then(|| FileRef::of_caller(own.peer.get()));
    Ok(selinux::set_socket(
        &file,
        &template,
        peer.transpose()?.as_ref(),
    )?)
}
