// SPDX-License-Identifier: GPL-2.0
//! Turns the calling `pmigctl restore` into the deputy of a job restored in the foreground: it executes `pmig-relay`.

use crate::record::End;
use crate::record::Record;
use crate::table::TieTable;
use pmig_host::stored_process::Process;
use pmig_image::ties::TiesImage;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::mailbox;
use pmig_relay::poll;
use pmig_relay::program;
use pmig_sys::net::rights;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

/// How long the caller may take to become the deputy.
const START_LIMIT: Duration = Duration::from_secs(120);

/// A caller that is not the deputy yet. Dropping it severs the job's ties.
#[derive(Debug)]
pub struct CallerDeputy {
    table: Arc<TieTable>,
    record: Record,
}

impl CallerDeputy {
    /// Records it before the thaw, so that the proxy waits for it.
    pub fn expect(
        table: Arc<TieTable>,
        migration: MigrationId,
        caller: &Process,
        image: &TiesImage,
    ) -> io::Result<Self> {
        let end = End::Deputy {
            plan: None,
            epoch: 0,
            peer: String::new(),
        };
        let record = Record {
            is_caller: true,
            ..Record::pending(migration, caller.clone(), image, end)
        };
        table.insert(record.clone())?;
        Ok(Self { table, record })
    }

    /// Passes it the program and both ends of a mailbox, and serves it once it has started.
    pub fn start(mut self, caller: &UnixStream) -> io::Result<()> {
        let ((own, theirs), key) = (mailbox::pair()?, self.record.key());
        rights::send(
            caller.as_fd(),
            &[0],
            &[program::open()?, own.as_fd(), theirs.as_fd()],
        )?;
        drop(theirs);
        poll::wait(&[own.as_fd()], START_LIMIT)?;
        if mailbox::next_sign(own.as_fd()) != Some(mailbox::STARTED) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.table
            .update(key, false, |record| record.is_active = true)?;
        self.table.release(key);
        self.record.is_active = true;
        Ok(())
    }
}

impl Drop for CallerDeputy {
    fn drop(&mut self) {
        if !self.record.is_active {
            self.table.remove(self.record.key());
        }
    }
}

/// Returns the PID of the job for which the caller `pid` stands, if both are on this host.
pub fn job_of(table: &TieTable, pid: u32) -> io::Result<Option<u32>> {
    for deputy in table.records() {
        if !deputy.is_caller || deputy.process.pid != pid || deputy.process.has_ended()? {
            continue;
        }
        let proxy = table.get((deputy.migration, Role::Destination));
        return Ok(match proxy.map(|record| record.end) {
            Some(End::Proxy { root, .. }) if !root.has_ended()? => Some(root.pid),
            _ => None,
        });
    }
    Ok(None)
}
