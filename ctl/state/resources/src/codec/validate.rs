// SPDX-License-Identifier: GPL-2.0
//! Validates a decoded tree, and checks that a captured one is complete.

use crate::aio;
use crate::fdtable;
use crate::locks;
use crate::mm;
use crate::process;
use crate::registry::RESOURCES;
use crate::threads;
use pmig_core::validate::SCHED_DEADLINE;
use pmig_image::error::ImageError;
use pmig_image::process::Image;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_wire::record::Kind;
use pmig_wire::thread::NOTE_PRSTATUS;
use pmig_wire::thread::NOTE_XSTATE;
use pmig_wire::thread::PINNED;

/// Validates a freshly decoded tree.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    for resource in RESOURCES {
        (resource.codec().validate)(tree)?;
    }
    for (index, image) in tree.processes.iter().enumerate() {
        mm::validate::left_behind(tree, index, image)?;
        process::validate::process(tree, image)?;
        mm::validate::memory(tree, image)?;
        mm::validate::guards(image)?;
        mm::validate::keys(image)?;
        mm::validate::policies(image)?;
        mm::validate::inherited(tree, image)?;
        mm::validate::sent_ahead(image)?;
        aio::codec::validate(image)?;
        for table in image.tables() {
            fdtable::validate::descriptors(tree, &table)?;
            locks::validate::locks(tree, &table)?;
        }
        threads::validate::threads(image)?;
        threads::validate::segments(image)?;
        threads::validate::filters(image)?;
        threads::validate::signals(image)?;
        threads::validate::timers(image)?;
        threads::validate::usage(image)?;
        threads::validate::tracers(tree, image)?;
    }
    fdtable::validate::apart(tree)?;
    process::validate::kin(tree)
}

/// Checks that a captured tree has everything needed to resume its threads.
pub(crate) fn require_complete(tree: &Tree) -> Result<(), ImageError> {
    for resource in RESOURCES {
        (resource.codec().require_complete)(tree)?;
    }
    tree.processes.iter().try_for_each(complete_process)
}

fn complete_process(image: &Image) -> Result<(), ImageError> {
    if !image.is_alive() {
        return invalid(
            Kind::Process,
            image.pid().into(),
            "the process has no memory of its own",
        );
    }
    if image.process.threads.get() as usize != image.threads.len() {
        return invalid(
            Kind::Process,
            image.pid().into(),
            "the thread count does not match",
        );
    }
    mm::validate::complete_policies(image)?;
    aio::codec::complete(image)?;
    for one in &image.threads {
        let has = |note: u32| {
            let mut sets = one.registers.iter();
            sets.any(|set| set.registers.note.get() == note)
        };
        let runs = one.ended.is_none();
        if runs && ![NOTE_PRSTATUS, NOTE_XSTATE].into_iter().all(has) {
            return Err(ImageError::Missing(Kind::Registers));
        }
        if runs && one.restart.is_none() {
            return Err(ImageError::Missing(Kind::Restart));
        }
        if one.usage.is_none() {
            return Err(ImageError::Missing(Kind::ThreadUsage));
        }
        if one.thread.policy.get() == SCHED_DEADLINE && one.deadline.is_none() {
            return Err(ImageError::Missing(Kind::Deadline));
        }
        let is_pinned = one.thread.flags.get() & PINNED != 0;
        if is_pinned && one.placement.as_ref().is_none_or(|own| own.cpus.is_empty()) {
            return Err(ImageError::Missing(Kind::Placement));
        }
    }
    Ok(())
}
