// SPDX-License-Identifier: GPL-2.0

//! Restores the Landlock domains of tasks and open files. The agent creates each domain with the kernel's own system
//! calls, and the module only transfers it.

use crate::kx::file::FileRef;
use crate::kx::landlock;
use crate::kx::landlock::Cred;
use crate::kx::netlink::Failure;
use crate::kx::prelude::*;
use crate::resources::vessel::malformed;
use crate::resources::vessel::Finder;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::landlock::LandlockThread;
use pmig_wire::landlock::Subject;
use pmig_wire::record::Record;

/// Returns credentials with the domain that the agent has created for `subject`, or `None` if it has no domain.
fn donor(subject: &Subject) -> Result<Option<Cred>, Failure> {
    if subject.domain.get() == 0 {
        return Ok(None);
    }
    let fd = subject.domain_fd.get();
    let cred = Cred::of_file(&FileRef::of_caller(fd)?).filter(Cred::is_confined);
    cred.map(Some).ok_or_else(|| {
        Failure::new(
            EBADF,
            format_args!("fd {fd} was not opened in a Landlock domain"),
        )
    })
}

/// Puts a thread or a zombie into its domain.
#[inline(never)]
pub(crate) fn restore_domain(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<LandlockThread>()
        .map_err(|_| malformed(record.kind))?;
    let donor = donor(&one.subject)?;
    finder.with_still((one.tid.get(), one.exited.get()), |task| {
        landlock::confine(task, donor.as_ref(), &one.subject)
    })
}

/// Restores the domain and the restrictions of an open file that the caller also has open.
#[inline(never)]
pub(crate) fn restore_file(record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<LandlockFile>()
        .map_err(|_| malformed(record.kind))?;
    let donor = donor(&one.subject)?.ok_or_else(|| malformed(record.kind))?;
    Ok(landlock::confine_file(
        &FileRef::of_caller(one.fd.get())?,
        &donor,
        one,
    )?)
}
