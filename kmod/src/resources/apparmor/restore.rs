// SPDX-License-Identifier: GPL-2.0

//! Restores AppArmor labels. From then on the vessel's threads are confined, and make no system calls of their own.

use crate::kx::file::FileRef;
use crate::kx::label;
use crate::kx::label::OfFile;
use crate::kx::label::OfTask;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::resources::vessel::bad;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_core::validate::Reason;
use pmig_wire::apparmor::FileLabel;
use pmig_wire::apparmor::ThreadLabel;
use pmig_wire::apparmor::MAX_LABELS;
use pmig_wire::apparmor::MAX_NAME;
use pmig_wire::apparmor::PEER_SEEN;
use pmig_wire::record::Record;
use zerocopy::little_endian::U32;

/// The labels that were looked up on this host for a vessel, in ID order.
pub(crate) struct Labels(KVVec<label::Label>);

impl Default for Labels {
    fn default() -> Self {
        Self(KVVec::new())
    }
}

impl Labels {
    /// Returns the label with this ID, or `None` for 0.
    fn get(&self, number: U32) -> Result<Option<&label::Label>, Failure> {
        match (number.get() as usize).checked_sub(1) {
            None => Ok(None),
            Some(place) => match self.0.get(place) {
                Some(found) => Ok(Some(found)),
                None => Err(bad(Reason::Label)),
            },
        }
    }
}

/// Looks up a label on this host.
#[inline(never)]
pub(crate) fn restore_label(labels: &mut Labels, record: &Record<'_>) -> Result<(), Failure> {
    let (one, name) = record
        .parse::<pmig_wire::apparmor::Label>()
        .map_err(|_| malformed(record.kind))?;
    let is_next = one.id.get() as usize == labels.0.len().saturating_add(1);
    if !is_next || labels.0.len() >= MAX_LABELS || name.is_empty() || name.len() > MAX_NAME {
        return Err(bad(Reason::Label));
    }
    let mut buffer = KVVec::with_capacity(MAX_NAME, GFP_KERNEL)?;
    buffer.resize(MAX_NAME, 0, GFP_KERNEL)?;
    let found = label::Label::find(name, &mut buffer).map_err(|errno| {
        Failure::new(
            errno,
            format_args!("cannot get AppArmor label {}", name.escape_ascii()),
        )
    })?;
    labels.0.push(found, GFP_KERNEL)?;
    Ok(())
}

/// Confines a thread.
#[inline(never)]
pub(crate) fn restore_thread(
    finder: &mut Finder<'_>,
    labels: &Labels,
    record: &Record<'_>,
) -> Result<(), Failure> {
    let (own, _) = record
        .parse::<ThreadLabel>()
        .map_err(|_| malformed(record.kind))?;
    let held = finder.find(own.tid.get())?.hold()?;
    let all = [
        (OfTask::Own, own.label),
        (OfTask::Previous, own.previous),
        (OfTask::Next, own.next),
        (OfTask::Bound, own.bound),
    ];
    for (which, number) in all {
        if let Some(label) = labels.get(number)? {
            label.give_task(&held, which)?;
        }
    }
    label::set_token(&held, own.token.get());
    Ok(())
}

/// Restores the labels of an open file that the caller also has open.
#[inline(never)]
pub(crate) fn restore_file(labels: &Labels, record: &Record<'_>) -> Result<(), Failure> {
    let (own, _) = record
        .parse::<FileLabel>()
        .map_err(|_| malformed(record.kind))?;
    let file = FileRef::of_caller(own.fd.get())?;
    if !label::has_any(&file) {
        return Err(bad(Reason::Label));
    }
    let all = [
        (OfFile::Opener, own.label),
        (OfFile::Socket, own.socket),
        (OfFile::Peer, own.peer),
    ];
    for (which, number) in all {
        if let Some(label) = labels.get(number)? {
            label.give_file(&file, which)?;
        }
    }
    if let (Some(peer), PEER_SEEN) = (labels.get(own.peer)?, own.flags.get()) {
        peer.see_peer(&file)?;
    }
    label::set_allowed(&file, own.allowed.get());
    Ok(())
}
