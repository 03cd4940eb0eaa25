// SPDX-License-Identifier: GPL-2.0

//! What security modules and audit know tasks and open files by: Landlock domains, login UIDs, audit sessions. The agent creates each
//! with the kernel's own calls, and the module only hands it on.

use super::garbled;
use super::Finder;
use crate::kx::audit;
use crate::kx::file::FileRef;
use crate::kx::landlock;
use crate::kx::landlock::Cred;
use crate::kx::netlink::Failure;
use crate::kx::subject::Still;
use crate::kx::task::Task;
use kernel::prelude::*;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::landlock::LandlockThread;
use pmig_wire::landlock::Subject;
use pmig_wire::membership::Login;
use pmig_wire::record::Record;

/// Changes the vessel's thread `tid`. If `exited` is not 0, it changes the zombie with that TID on this host instead, which must be
/// the vessel's leader or its child.
fn change(
    finder: &Finder<'_>,
    (tid, exited): (u32, u32),
    body: impl FnOnce(&Still<'_>) -> Result,
) -> Result<(), Failure> {
    if exited == 0 {
        let held = finder.find(tid)?.hold()?;
        return Ok(body(&Still::frozen(&held))?);
    }
    let leader = finder.parks.first().ok_or(ESRCH)?.task().leader();
    let task = Task::find(exited).filter(|task| *task == leader || task.parent() == leader);
    let zombie = task.as_ref().and_then(Still::zombie);
    let zombie = zombie
        .ok_or_else(|| Failure::new(ESRCH, format_args!("the vessel has no zombie {exited}")))?;
    Ok(body(&zombie)?)
}

/// Credentials with the domain that the agent has created for `subject`; `None` if it has no domain.
fn donor(subject: &Subject) -> Result<Option<Cred>, Failure> {
    if subject.domain.get() == 0 {
        return Ok(None);
    }
    let fd = subject.domain_fd.get();
    let cred = Cred::of_file(&FileRef::of_caller(fd)?).filter(Cred::is_confined);
    cred.map(Some).ok_or_else(|| {
        Failure::new(
            EBADF,
            format_args!("descriptor {fd} was not opened in a Landlock domain"),
        )
    })
}

/// Puts a thread or a zombie into its domain.
#[inline(never)]
pub(super) fn restore_domain(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<LandlockThread>()
        .map_err(|_| garbled(record.kind))?;
    let donor = donor(&one.subject)?;
    change(finder, (one.tid.get(), one.exited.get()), |task| {
        landlock::confine(task, donor.as_ref(), &one.subject)
    })
}

/// Gives an open file, which the caller has too, its domain and its restrictions.
#[inline(never)]
pub(super) fn restore_file(record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<LandlockFile>()
        .map_err(|_| garbled(record.kind))?;
    let donor = donor(&one.subject)?.ok_or_else(|| garbled(record.kind))?;
    Ok(landlock::confine_file(
        &FileRef::of_caller(one.fd.get())?,
        &donor,
        one,
    )?)
}

/// Gives a thread or a zombie its login UID and its audit session.
#[inline(never)]
pub(super) fn restore_login(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record.parse::<Login>().map_err(|_| garbled(record.kind))?;
    let donor = Task::find(one.donor.get()).ok_or(ESRCH)?;
    change(finder, (one.tid.get(), one.exited.get()), |task| {
        audit::inherit(task, &donor)
    })
}
