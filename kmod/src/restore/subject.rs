// SPDX-License-Identifier: GPL-2.0

//! Restores the Landlock domains, login UIDs and audit sessions of tasks and open files. The agent creates each with
//! the kernel's own system calls, and the module only transfers it.

use super::malformed;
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

/// Runs `body` on the vessel's thread `tid`. If `exited` is not 0, runs it on the zombie with that host TID instead,
/// which must be the vessel's leader or its child.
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
pub(super) fn restore_domain(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<LandlockThread>()
        .map_err(|_| malformed(record.kind))?;
    let donor = donor(&one.subject)?;
    change(finder, (one.tid.get(), one.exited.get()), |task| {
        landlock::confine(task, donor.as_ref(), &one.subject)
    })
}

/// Restores the domain and the restrictions of an open file that the caller also has open.
#[inline(never)]
pub(super) fn restore_file(record: &Record<'_>) -> Result<(), Failure> {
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

/// Restores the login UID and audit session of a thread or a zombie.
#[inline(never)]
pub(super) fn restore_login(finder: &mut Finder<'_>, record: &Record<'_>) -> Result<(), Failure> {
    let (one, _) = record
        .parse::<Login>()
        .map_err(|_| malformed(record.kind))?;
    let donor = Task::find(one.donor.get()).ok_or(ESRCH)?;
    change(finder, (one.tid.get(), one.exited.get()), |task| {
        audit::inherit(task, &donor)
    })
}
