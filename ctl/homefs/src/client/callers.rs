// SPDX-License-Identifier: GPL-2.0
//! The task behind a request. FUSE tells its TID, fsuid and fsgid, and procfs the rest.

use crate::credentials;
use crate::credentials::Credentials;
use pmig_relay::files::FileUser;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;
use std::io;
use std::time::Duration;

/// How long a task that has sent a FUSE request may take to wait for it.
const SLEEP_LIMIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// That of the request.
    pub(super) id: u64,
    /// 0 if no task waits for it.
    pub(super) tid: u32,
    pub(super) subject: Subject,
}

/// Whose rights a request has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// Those of the job's user.
    Job,
    /// Those of the task.
    Task,
    /// Those of the task, which acts with this fsuid and fsgid.
    Ids(u32, u32),
    /// Those with which the file was opened. The writer may be gone before its data is sent.
    Opener,
}

impl Caller {
    pub(super) fn of(request: &fuser::Request) -> Self {
        let (id, tid) = (request.request_id().0, request.pid());
        let subject = match request.uid().zip(request.gid()) {
            _ if tid == 0 => Subject::Job,
            Some((uid, gid)) => Subject::Ids(uid, gid),
            None => Subject::Task,
        };
        Self { id, tid, subject }
    }

    /// Reads the credentials of the task, which cannot change them while it waits.
    pub(super) fn credentials(self) -> io::Result<Credentials> {
        credentials::as_root(|| {
            let status = Status::read(self.tid)?;
            let numbers = |key| {
                status
                    .field(key)
                    .map(procfs::numbers)
                    .ok_or(io::ErrorKind::InvalidData)
            };
            let last = |key| numbers(key)?.pop().ok_or(io::ErrorKind::InvalidData);
            let set = |key| status.capabilities(key).ok_or(io::ErrorKind::InvalidData);
            let fsuid = last("Uid:")?;
            let (uid, gid) = match self.subject {
                Subject::Ids(uid, gid) => (uid, gid),
                _ => (fsuid, last("Gid:")?),
            };
            // access(2) acts with the real IDs (`access_override_creds()`, fs/open.c).
            let mut capabilities = match uid {
                _ if uid == fsuid => set("CapEff:")?,
                0 => set("CapPrm:")?,
                _ => 0,
            };
            // Any user has them all in a user namespace of his own.
            let map = |task| procfs::read_to_string(procfs::path::of(task, "uid_map"));
            if capabilities != 0 && map(self.tid)? != map(std::process::id())? {
                capabilities = 0;
            }
            let groups = numbers("Groups:")?;
            Ok(Credentials {
                user: FileUser { uid, gid, groups },
                capabilities,
            })
        })
    }
}

/// Returns the system call of a task that has sent a request, and its first two arguments. `None` means that it is in none.
pub(super) fn system_call(tid: u32) -> io::Result<Option<(i64, [u64; 2])>> {
    let deadline = Deadline::after(SLEEP_LIMIT);
    // procfs has the call only once the task sleeps, which it is about to.
    credentials::as_root(|| loop {
        if let Some(call) = tasks::try_syscall(tid)? {
            return Ok(Some(call));
        }
        let text = procfs::read_to_string(procfs::path::of(tid, "syscall")).unless_gone()?;
        if text.is_none_or(|text| text.starts_with('-')) {
            return Ok(None);
        }
        if !deadline.pause(Duration::from_micros(200)) {
            return Err(io::ErrorKind::TimedOut.into());
        }
    })
}
