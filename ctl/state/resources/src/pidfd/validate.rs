// SPDX-License-Identifier: GPL-2.0
//! Validates the records of pidfds.

use pmig_image::error::ImageError;
use pmig_image::references::invalid;
use pmig_image::references::unresolved;
use pmig_image::references::FileRecords;
use pmig_image::tree::Tree;
use pmig_wire::file::FileKind;
use pmig_wire::pidfd::Pidfd;
use pmig_wire::pidfd::Target;
use pmig_wire::pidfd::PIDFD_AUTOKILL;
use pmig_wire::pidfd::PIDFD_CORE_DUMP;
use pmig_wire::pidfd::PIDFD_NO_STATUS;
use pmig_wire::pidfd::PIDFD_THREAD;
use pmig_wire::record::Kind;

/// Checks that each record is valid, and the only one of a pidfd.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut records = FileRecords::default();
    for one in &tree.pidfds {
        records.add(tree, Kind::Pidfd, one.file.get(), FileKind::Pidfd)?;
        pidfd(tree, one)?;
    }
    Ok(())
}

/// Checks a pidfd: a live target must be in the tree, and a reaped one needs a valid exit status.
fn pidfd(tree: &Tree, one: &Pidfd) -> Result<(), ImageError> {
    let id = one.file.get();
    let wrong = |reason| invalid(Kind::Pidfd, id.into(), reason);
    if one.flags.get() & !(PIDFD_THREAD | PIDFD_AUTOKILL | PIDFD_CORE_DUMP | PIDFD_NO_STATUS) != 0 {
        return wrong("unknown flags");
    }
    let number = one.number.get();
    match Target::from_wire(one.target.get()) {
        None => wrong("unknown pidfd target"),
        Some(Target::Task) => {
            let is_process = tree.place_of(number).is_some()
                || tree.zombies.iter().any(|zombie| zombie.pid.get() == number);
            let is_thread =
                one.flags.get() & PIDFD_THREAD != 0 && tree.numbers().any(|found| found == number);
            match is_process || is_thread {
                true => Ok(()),
                false => unresolved(Kind::Pidfd, id, Kind::Thread, number),
            }
        }
        Some(Target::Gone) if one.end().is_none() => wrong("invalid exit status"),
        Some(Target::Gone | Target::Outside) => Ok(()),
    }
}
