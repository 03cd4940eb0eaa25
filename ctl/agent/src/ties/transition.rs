// SPDX-License-Identifier: GPL-2.0
//! What the commit of a migration does to its relay, on either side.
//!
//! | this host | before the module commits | if its copy is thawed | if its copy is killed |
//! |---|---|---|---|
//! | source | records the plan of the deputy | drops that | makes the deputy instead |
//! | source with a proxy | keeps the proxy paused | resumes it | kills it first |
//! | destination | records the proxy | activates it | kills it too |
//! | destination with the deputy | records the recall | forgets the deputy | serves it again |
//!
//! Each step reads the records, so a later agent can take it.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use pmig_net::transport::address::PeerAddress;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program;
use pmig_relay::spec::Origin;
use pmig_state::resources::ties::capture::Duty;
use pmig_state::resources::ties::deputy::DeputyPlan;
use pmig_state::resources::ties::image::TiesImage;
use pmig_state::resources::ties::notes;
use pmig_state::resources::ties::restore::StartedProxy;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::SessionInfo;
use pmig_sys::process;
use pmig_wire::netlink::SessionState;

use crate::process::Process;
use crate::ties::homecoming;
use crate::ties::homecoming::recalled_by;
use crate::ties::homefs;
use crate::ties::record::End;
use crate::ties::record::Key;
use crate::ties::record::Record;
use crate::ties::table::TieTable;

/// How long a deputy may take to start. `execve` has to tear down the address space first.
const START_LIMIT: Duration = Duration::from_secs(120);

/// The relay of one side of one migration, if it has any.
#[derive(Clone, Debug)]
pub(crate) struct Transition {
    table: Option<Arc<TieTable>>,
    key: Key,
}

fn order(record: &Record, order: &Order) -> io::Result<()> {
    record.process.open().ok_or(io::ErrorKind::NotFound)?;
    mailbox::send(mailbox::of(record.process.pid)?.as_fd(), order, &[])
}

/// Forgets a proxy, so that nobody reports its end, and kills it.
fn kill_proxy(table: &TieTable, record: &Record) {
    table.remove(record.key());
    if let Some(pidfd) = record.process.open() {
        // It fails only if the proxy has ended.
        let _ = process::pidfd_send_signal(pidfd.as_fd(), libc::SIGKILL);
    }
}

fn set_departure(table: &TieTable, key: Key, migration: Option<MigrationId>) -> io::Result<()> {
    table.update(key, true, |record| {
        if let End::Proxy { leaves_by, .. } = &mut record.end {
            *leaves_by = migration;
        }
    })
}

fn resume_proxy(table: &TieTable, record: &Record) {
    let resumed = order(record, &Order::Resume);
    if let Err(error) = resumed.and(set_departure(table, record.key(), None)) {
        tracing::error!(pid = record.process.pid, %error, "cannot resume a proxy");
    }
}

fn departure(record: &Record) -> Option<MigrationId> {
    match record.end {
        End::Proxy { leaves_by, .. } => leaves_by,
        _ => None,
    }
}

/// Settles the records that the previous agent left, except those of the committed `sessions`, which are adopted.
/// `has_run` tells from the journal whether this host has taken the process of a migration.
pub(crate) fn recover(
    table: &TieTable,
    sessions: &[SessionInfo],
    has_run: impl Fn(MigrationId) -> bool,
) {
    let is_parked = |key: Key| {
        let mut all = sessions
            .iter()
            .filter(|one| one.state == SessionState::Committed);
        all.any(|one| (one.migration, one.role.into()) == key)
    };
    for record in table
        .records()
        .iter()
        .filter(|record| !is_parked(record.key()))
    {
        let (key, process) = (record.key(), &record.process);
        let is_alive = process.open().is_some();
        match recalled_by(record) {
            Some(migration) if is_parked((migration, Role::Destination)) => continue,
            Some(_) if record.is_active && process.is_of_this_boot() => {
                homecoming::resume(table, key);
                continue;
            }
            // The process has come home.
            Some(_) => {
                table.remove(key);
                continue;
            }
            None => {}
        }
        match (&record.end, departure(record)) {
            (_, Some(migration)) if is_parked((migration, Role::Source)) => table.release(key),
            // The process may run on another host, so it is not reported as lost.
            (_, Some(_)) if !is_alive => table.remove(key),
            (_, Some(_)) => {
                resume_proxy(table, record);
                table.release(key);
            }
            (End::Proxy { .. }, None) if !record.is_active && !has_run(record.migration) => {
                kill_proxy(table, record)
            }
            (End::Proxy { .. } | End::FileServer { .. } | End::FileClient { .. }, None) => {
                table.release(key)
            }
            (End::Deputy { .. }, None) if is_alive && program::is_run_by(process.pid) => {
                table.release(key)
            }
            (End::Deputy { .. }, None) if record.is_active && process.is_of_this_boot() => {
                table.release(key)
            }
            // After a reboot the process goes on without its ties.
            (End::Deputy { .. }, None) => table.remove(key),
        }
    }
}

impl Transition {
    pub(crate) fn new(table: Option<Arc<TieTable>>, migration: MigrationId, role: Role) -> Self {
        let key = (migration, role);
        Self { table, key }
    }

    fn table(&self) -> io::Result<&TieTable> {
        let missing = || io::Error::other("this agent has no state directory");
        self.table.as_deref().ok_or_else(missing)
    }

    /// Returns the record that this migration made, and that of the proxy which it takes away.
    fn records(&self) -> Option<(&TieTable, Option<Record>, Option<Record>)> {
        let table = self.table.as_deref()?;
        let mut all = table.records().into_iter();
        let leaving = all.find(|one| departure(one).map(|by| (by, Role::Source)) == Some(self.key));
        Some((table, table.get(self.key), leaving))
    }

    /// Returns the record of the deputy that this migration has recalled.
    fn recalled(&self) -> Option<(&TieTable, Record)> {
        let table = self.table.as_deref()?;
        let is_own =
            |one: &Record| recalled_by(one).map(|by| (by, Role::Destination)) == Some(self.key);
        Some((table, table.records().into_iter().find(is_own)?))
    }

    /// On the source, before the module commits.
    pub(crate) fn depart(&self, duty: Duty, image: &TiesImage) -> io::Result<()> {
        let (table, migration) = (self.table()?, self.key.0);
        match duty {
            Duty::Deputy(plan) => table.insert(Record {
                migration,
                process: Process::of(plan.pid)?,
                is_active: false,
                is_caller: false,
                recall: None,
                ties: notes::kinds(image),
                end: End::Deputy {
                    plan: Some(plan),
                    epoch: 0,
                    peer: String::new(),
                },
            }),
            Duty::Proxy(pid) => {
                let process = Process::of(pid)?;
                match table.records().iter().find(|one| one.process == process) {
                    // It only keeps terminals open, and ends with its processes. They must not be reported as lost.
                    record if image.state.is_severed => {
                        record.inspect(|record| table.remove(record.key()));
                        Ok(())
                    }
                    Some(record) => set_departure(table, record.key(), Some(migration)),
                    None => Err(io::Error::other("the proxy has no record")),
                }
            }
        }
    }

    /// Returns whether the proxy that leaves is known, so that it is resumed if the migration is aborted.
    pub(crate) fn has_departure(&self) -> bool {
        matches!(self.records(), Some((_, _, Some(_))))
    }

    /// On the destination, before the module commits. `root` is the host PID of the process that has the deputy.
    pub(crate) fn arrive(
        &self,
        proxy: &StartedProxy,
        root: u32,
        image: &TiesImage,
        source: &PeerAddress,
    ) -> io::Result<()> {
        // Its proxy needs no home node, and has ended by now unless it keeps a terminal.
        if image.state.is_severed {
            return Ok(());
        }
        let first = || Origin {
            host: source.host.clone(),
            port: source.port,
            migration: self.key.0,
            epoch: 0,
        };
        let origin = image.state.origin.clone().unwrap_or_else(first);
        mailbox::send(
            proxy.mailbox.as_fd(),
            &Order::Keep(Some(origin.clone())),
            &[],
        )?;
        self.table()?.insert(Record {
            migration: self.key.0,
            process: Process::of(proxy.pid)?,
            is_active: false,
            is_caller: false,
            recall: None,
            ties: notes::kinds(image),
            end: End::Proxy {
                root: Process::of(root)?,
                origin,
                leaves_by: None,
            },
        })?;
        // Once the journal says that the process runs here, only this record can tell its deputy of a crash.
        self.table()?.update(self.key, true, |_| ())
    }

    /// Before the copy on this host is thawed.
    pub(crate) fn before_thaw(&self) -> io::Result<()> {
        if let Some((table, deputy)) = self.recalled() {
            return table.update(deputy.key(), false, |record| record.is_active = false);
        }
        match (&self.table, self.key.1) {
            (Some(table), Role::Destination) => {
                table.update(self.key, false, |record| record.is_active = true)
            }
            _ => Ok(()),
        }
    }

    /// After the copy on this host was thawed, or was never committed.
    pub(crate) fn after_thaw(&self) {
        if let Some((table, deputy)) = self.recalled() {
            return table.remove(deputy.key());
        }
        let Some((table, _, leaving)) = self.records() else {
            return;
        };
        match self.key.1 {
            Role::Source => {
                table.remove(self.key);
                homefs::abort(table, self.key.0);
            }
            Role::Destination => table.release(self.key),
        }
        leaving.inspect(|proxy| resume_proxy(table, proxy));
    }

    /// Before the copy on this host is killed: its proxy must not report that. Returns the PID of a recalled deputy, which
    /// lives on.
    pub(crate) fn before_kill(&self) -> Option<u32> {
        if let Some((table, own, leaving)) = self.records() {
            let arriving = own.filter(|_| self.key.1 == Role::Destination);
            arriving
                .or(leaving)
                .inspect(|proxy| kill_proxy(table, proxy));
        }
        let (table, deputy) = self.recalled()?;
        homecoming::resume(table, deputy.key());
        Some(deputy.process.pid)
    }

    /// Ends the source's `session` with a deputy, if one is planned. Returns its PID, or `None` if the session is still to
    /// be killed.
    pub(crate) fn leave_deputy(&self, kernel: &mut dyn Kernel, session: u32) -> Option<u32> {
        let (table, record, _) = self.records()?;
        let Record {
            process,
            end: End::Deputy {
                plan: Some(plan), ..
            },
            ..
        } = record?
        else {
            return None;
        };
        if let Err(error) = start_deputy(&plan, &process, kernel, session) {
            tracing::error!(pid = plan.pid, %error, "cannot start the deputy: the process goes on without its ties");
            table.remove(self.key);
            return None;
        }
        let activated = table.update(self.key, false, |record| {
            record.is_active = true;
            if let End::Deputy { plan, .. } = &mut record.end {
                *plan = None;
            }
        });
        if let Err(error) = activated {
            tracing::warn!(%error, "cannot update the record of a relay");
        }
        table.release(self.key);
        Some(plan.pid)
    }
}

fn start_deputy(
    plan: &DeputyPlan,
    process: &Process,
    kernel: &mut dyn Kernel,
    session: u32,
) -> io::Result<()> {
    let pidfd = process.open().ok_or(io::ErrorKind::NotFound)?;
    let (own, theirs) = plan.mailbox()?;
    plan.execute(kernel, session, theirs.as_fd())?;
    drop(theirs);
    let has_answered = mailbox::wait(&[own.as_fd(), pidfd.as_fd()], START_LIMIT)?;
    let has_ended = process::pidfd_wait(pidfd.as_fd(), Duration::ZERO);
    match mailbox::next_sign(own.as_fd()) {
        Some(mailbox::STARTED) => Ok(()),
        // It is slow or stopped, and finds its link in the mailbox.
        _ if !has_answered && !has_ended => Ok(()),
        _ => Err(io::Error::other("it has ended at once")),
    }
}
