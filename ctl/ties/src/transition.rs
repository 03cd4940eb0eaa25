// SPDX-License-Identifier: GPL-2.0
//! What the commit of a migration does to its relay, on either side.
//!
//! | this host | before the module commits | if its copy is thawed | if its copy is killed |
//! |---|---|---|---|
//! | source | records the plan of the deputy | drops that | makes the deputy instead |
//! | source with a proxy | keeps the proxy paused | resumes it | kills it first |
//! | destination | records the proxy, or has before the freeze | activates it | kills it too |
//! | destination with the deputy | records the recall | forgets the deputy | serves it again |
//!
//! Each step reads the records, so a later agent can take it.

use crate::forwarding;
use crate::home;
use crate::homecoming;
use crate::homecoming::recalled_by;
use crate::homefs;
use crate::liveness;
use crate::liveness::Liveness;
use crate::locks;
use crate::record::End;
use crate::record::Key;
use crate::record::Record;
use crate::table::TieTable;
use pmig_host::stored_process::Process;
use pmig_image::ties::TiesImage;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::mailbox::Signs;
use pmig_relay::poll;
use pmig_relay::program;
use pmig_relay::spec::Origin;
use pmig_resources::engine::proxy::Proxy;
use pmig_resources::ties::capture::Duty;
use pmig_resources::ties::deputy::DeputyPlan;
use pmig_sys::exit_watch::ExitWatch;
use pmig_sys::gone::UnlessGone;
use pmig_sys::kernel::Kernel;
use pmig_sys::kernel::SessionInfo;
use pmig_sys::process;
use pmig_wire::netlink::SessionState;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// How long a deputy may take to start. `execve` has to tear down the address space first.
const START_LIMIT: Duration = Duration::from_secs(120);
/// How long one that has closed its files may take to exit.
const EXIT_LIMIT: Duration = Duration::from_secs(30);

/// The relay of one side of one migration, if it has any.
#[derive(Clone, Debug)]
pub struct Transition {
    table: Option<Arc<TieTable>>,
    key: Key,
}

/// The record of a proxy, on disk since before the freeze. It is removed on drop, unless the proxy has arrived.
#[derive(Debug)]
pub struct ProxyIntent {
    table: Arc<TieTable>,
    record: Record,
}

impl ProxyIntent {
    /// Returns whether it is `record`, but for the start time that the restore has given the root. The thaw records that.
    fn covers(&self, record: &Record) -> bool {
        let mut intended = self.record.clone();
        if let (End::Proxy { root, .. }, End::Proxy { root: now, .. }) =
            (&mut intended.end, &record.end)
            && root.pid == now.pid
        {
            root.clone_from(now);
        }
        intended == *record
    }
}

impl Drop for ProxyIntent {
    fn drop(&mut self) {
        let key = self.record.key();
        if !self.table.has(key)
            && let Err(error) = Record::remove(self.table.directory(), key).unless_gone()
        {
            tracing::warn!(%error, "cannot remove the record of a relay");
        }
    }
}

/// Gives a relay an order, unless it has ended.
fn order(record: &Record, order: &Order) -> io::Result<()> {
    liveness::insist(|| match liveness::of(&record.process)? {
        Liveness::Alive { mailbox, .. } => mailbox::send(mailbox.as_fd(), order, &[]),
        Liveness::Ended(_) => Ok(()),
    })
}

/// Forgets a proxy, so that nobody reports its end, and kills it.
fn kill_proxy(table: &TieTable, record: &Record) {
    table.remove(record.key());
    if let Err(error) = liveness::kill(&record.process) {
        tracing::error!(pid = record.process.pid, %error, "cannot kill a proxy");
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
    if let Err(error) = resumed.and_then(|()| set_departure(table, record.key(), None)) {
        let text = format!(
            "cannot resume the proxy, whose ties wait until the agent is restarted: {error}"
        );
        table.report(record, &text);
    }
}

fn departure(record: &Record) -> Option<MigrationId> {
    match record.end {
        End::Proxy { leaves_by, .. } => leaves_by,
        _ => None,
    }
}

/// Settles the records that the previous agent left, except those of the committed `sessions`, which are adopted.
/// `has_run` tells from the journal whether this host has taken the process of a migration. Fails if it cannot tell
/// whether a relay lives.
pub fn recover(
    table: &TieTable,
    sessions: &[SessionInfo],
    has_run: impl Fn(MigrationId) -> bool,
) -> io::Result<()> {
    let parked = sessions
        .iter()
        .filter(|session| session.state == SessionState::Committed);
    let parked: Vec<Key> = parked
        .map(|session| (session.migration, session.role.into()))
        .collect();
    let is_parked = |key: Key| parked.contains(&key);
    forwarding::transition::recover(table, &parked, &has_run)?;
    for record in table
        .records()
        .iter()
        .filter(|record| !is_parked(record.key()))
    {
        let (key, process) = (record.key(), &record.process);
        let is_alive = liveness::insist(|| process.find())?.is_some();
        match recalled_by(record) {
            Some(migration) if is_parked((migration, Role::Destination)) => continue,
            Some(_) if record.is_active && process.is_of_this_boot()? => {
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
            (End::Deputy { .. }, None) if record.is_active && process.is_of_this_boot()? => {
                table.release(key)
            }
            (End::Deputy { .. }, None) if is_alive && program::is_run_by(process.pid)? => {
                table.release(key)
            }
            // After a reboot the process goes on without its ties.
            (End::Deputy { .. }, None) => table.remove(key),
        }
    }
    Ok(())
}

impl Transition {
    /// Refers to the relay of this host's `role` in `migration`.
    pub fn new(table: Option<Arc<TieTable>>, migration: MigrationId, role: Role) -> Self {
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
        let leaving =
            all.find(|record| departure(record).map(|by| (by, Role::Source)) == Some(self.key));
        Some((table, table.get(self.key), leaving))
    }

    /// Returns the record of the deputy that this migration has recalled.
    fn recalled(&self) -> Option<(&TieTable, Record)> {
        let table = self.table.as_deref()?;
        let is_own = |record: &Record| {
            recalled_by(record).map(|by| (by, Role::Destination)) == Some(self.key)
        };
        Some((table, table.records().into_iter().find(is_own)?))
    }

    /// On the source, before the module commits.
    pub fn depart(&self, duty: Duty, image: &TiesImage) -> io::Result<()> {
        let (table, migration) = (self.table()?, self.key.0);
        match duty {
            Duty::Deputy(plan) => {
                let process = Process::of(plan.pid)?;
                let end = End::Deputy {
                    plan: Some(plan),
                    epoch: 0,
                    peer: String::new(),
                };
                table.insert(Record::pending(migration, process, image, end))
            }
            Duty::Proxy(pid) => {
                let process = Process::of(pid)?;
                match table
                    .records()
                    .iter()
                    .find(|record| record.process == process)
                {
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
    pub fn has_departure(&self) -> bool {
        matches!(self.records(), Some((_, _, Some(_))))
    }

    /// Returns the record of the proxy `pid`, and its origin. `root` is the host PID of the process that has the deputy.
    fn proxy_record(
        &self,
        [pid, root]: [u32; 2],
        image: &TiesImage,
        source: &PeerAddress,
    ) -> io::Result<(Record, Origin)> {
        let first = || Origin {
            host: source.host.clone(),
            port: source.port,
            migration: self.key.0,
            epoch: 0,
        };
        let origin = image.state.origin.clone().unwrap_or_else(first);
        let end = End::Proxy {
            root: Process::of(root)?,
            origin: origin.clone(),
            leaves_by: None,
        };
        let record = Record::pending(self.key.0, Process::of(pid)?, image, end);
        Ok((record, origin))
    }

    /// On the destination, before the freeze: writes what [`Self::arrive`] will, if the processes do not change.
    pub fn intend_arrival(
        &self,
        [proxy, root]: [u32; 2],
        image: &TiesImage,
        source: &PeerAddress,
    ) -> io::Result<Option<ProxyIntent>> {
        let Some(table) = self.table.clone().filter(|_| !image.state.is_severed) else {
            return Ok(None);
        };
        let (record, _) = self.proxy_record([proxy, root], image, source)?;
        let intent = ProxyIntent { table, record };
        intent.record.write(intent.table.directory(), true)?;
        Ok(Some(intent))
    }

    /// On the destination, before the module commits. `root` is the host PID of the process that has the deputy.
    pub fn arrive(
        &self,
        (proxy, root): (&Proxy, u32),
        image: &TiesImage,
        source: &PeerAddress,
        intent: Option<&ProxyIntent>,
    ) -> io::Result<()> {
        // Its proxy needs no home node, and has ended by now unless it keeps a terminal.
        if image.state.is_severed {
            return Ok(());
        }
        let (record, origin) = self.proxy_record([proxy.process.pid(), root], image, source)?;
        mailbox::send(proxy.mailbox.as_fd(), &Order::Keep(Some(origin)), &[])?;
        let table = self.table()?;
        // Once the journal says that the process runs here, only this record can tell its deputy of a crash.
        if !intent.is_some_and(|intent| intent.covers(&record)) {
            record.write(table.directory(), true)?;
        }
        table.add(record);
        Ok(())
    }

    /// Before the copy on this host is thawed.
    pub fn before_thaw(&self) -> io::Result<()> {
        // The processes would conflict with the locks that a file server holds for them.
        match (&self.table, self.key) {
            (Some(table), (migration, Role::Destination)) => locks::release(table, migration),
            (Some(table), (migration, Role::Source)) => homefs::abort(table, migration),
            (None, _) => {}
        }
        if let Some((table, deputy)) = self.recalled() {
            return table.update(deputy.key(), false, |record| record.is_active = false);
        }
        match (&self.table, self.key.1) {
            (Some(table), Role::Destination) => {
                let root = table.get(self.key).map(|record| Process::of(record.pid()));
                let now = root.transpose().unless_gone()?.flatten();
                table.update(self.key, false, |record| {
                    record.is_active = true;
                    // An earlier agent may have left only its intent.
                    if let (End::Proxy { root, .. }, Some(now)) = (&mut record.end, now) {
                        *root = now;
                    }
                })
            }
            _ => Ok(()),
        }
    }

    /// After the copy on this host was thawed, or was never committed.
    pub fn after_thaw(&self) {
        if let Some(table) = &self.table {
            forwarding::transition::after_thaw(table, self.key);
        }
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

    /// Lists in `pmigctl status` what has failed for the process `pid` after the commit.
    pub fn report(&self, pid: u32, failures: &[String]) {
        if let Some(table) = &self.table {
            failures
                .iter()
                .for_each(|text| table.failures.report(self.key.0, pid, text));
        }
    }

    /// Returns the migration, and this host's side of it.
    pub fn key(&self) -> (MigrationId, Role) {
        self.key
    }

    /// Before the copy on this host is killed: its proxy must not report that. Returns the PID of a recalled deputy, which
    /// lives on.
    pub fn before_kill(&self) -> Option<u32> {
        if let Some((table, own, leaving)) = self.records() {
            forwarding::transition::before_kill(table, self.key);
            let arriving = own.filter(|_| self.key.1 == Role::Destination);
            arriving
                .or(leaving)
                .inspect(|proxy| kill_proxy(table, proxy));
        }
        let (table, deputy) = self.recalled()?;
        homecoming::resume(table, deputy.key());
        Some(deputy.process.pid)
    }

    /// Before an arrival whose first process is `pid` is given up: no process will have run with its homefs client.
    pub fn disown_client(&self, pid: u32) {
        let (Some(table), Role::Destination) = (&self.table, self.key.1) else {
            return;
        };
        let is_its =
            |record: &Record| matches!(record.end, End::FileClient { root, .. } if root == pid);
        for client in table.records().into_iter().filter(is_its) {
            let disown = |record: &mut Record| {
                if let End::FileClient { root, .. } = &mut record.end {
                    *root = 0;
                }
            };
            table.update_or_warn(client.key(), disown);
        }
    }

    /// After the copy on this host was killed.
    pub fn after_kill(&self) {
        if let Some(table) = &self.table {
            forwarding::transition::after_kill(table, self.key);
        }
    }

    /// Ends the source's `session` with a deputy, if one is planned. Returns its PID, or `None` if the session is still to
    /// be killed. On failure the frozen copy has to stay: its parent would take its end for that of the process.
    pub fn leave_deputy(
        &self,
        kernel: &mut dyn Kernel,
        session: u32,
    ) -> Result<Option<u32>, Failure> {
        let Some((table, Some(record), _)) = self.records() else {
            return Ok(None);
        };
        let End::Deputy {
            plan: Some(plan), ..
        } = &record.end
        else {
            return Ok(None);
        };
        let started = start_deputy(plan, &record.process, kernel, session).map_err(|error| {
            let pid = plan.pid;
            let text = format!("the process runs on the destination, but its deputy cannot be started, which is retried until `pmigctl sever {pid}`: {error}");
            table.report(&record, &text);
            Failure::new(FailureCode::SystemError, text)
        })?;
        let Some((pidfd, own)) = started else {
            table.report(&record, "the frozen copy was killed: the process goes on without its ties, but its parent has seen it end");
            table.remove(self.key);
            return Ok(None);
        };
        // After the limit it is slow or stopped, and its thread waits for it.
        let _ = liveness::insist(|| poll::wait(&[own.as_fd(), pidfd.as_fd()], START_LIMIT));
        let mut signs = Signs::default();
        signs.read(own.as_fd());
        if let Some(cause) = &signs.failure {
            table.report(&record, &home::failure(cause));
        }
        // Its thread would find no status once it is reaped, and take it for killed.
        let limit = if signs.is_closed {
            EXIT_LIMIT
        } else {
            Duration::ZERO
        };
        if process::pidfd_wait(pidfd.as_fd(), limit) {
            let status = liveness::insist(|| pidfd.status());
            let (text, notice) = home::verdict(status.as_ref().ok().copied().flatten(), true);
            if notice == Notice::Severed || status.is_err() {
                table.report(
                    &record,
                    &status.map_or_else(
                        |error| format!("the deputy has ended at once: {error}"),
                        |_| text,
                    ),
                );
                table.remove(self.key);
                return Ok(Some(plan.pid));
            }
        }
        table.update_or_warn(self.key, |record| {
            record.is_active = true;
            if let End::Deputy { plan, .. } = &mut record.end {
                *plan = None;
            }
        });
        table.release(self.key);
        Ok(Some(plan.pid))
    }
}

/// Has the frozen `process` execute its deputy. Returns its pidfd and the agent's end of its mailbox, or `None` if it is dead.
fn start_deputy(
    plan: &DeputyPlan,
    process: &Process,
    kernel: &mut dyn Kernel,
    session: u32,
) -> io::Result<Option<(ExitWatch, OwnedFd)>> {
    let Some(pidfd) = liveness::watch(process)? else {
        return Ok(None);
    };
    let execute =
        |(own, theirs): (_, OwnedFd)| plan.execute(kernel, session, theirs.as_fd()).map(|()| own);
    match plan.mailbox().and_then(execute) {
        Err(_) if process::pidfd_wait(pidfd.as_fd(), Duration::ZERO) => Ok(None),
        own => Ok(Some((pidfd, own?))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::homefs::HomefsImage;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    fn an_intent_without_a_commit_leaves_nothing() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let load = || Arc::new(TieTable::load(&state.path().join("ties")));
        let migration = MigrationId::random().expect("an ID");
        let source = PeerAddress::parse("home", 7).expect("an address");
        let mut helper = Command::new("cat").stdin(Stdio::piped()).spawn()?;
        let pids = [helper.id(); 2];
        let intend = || {
            let transition = Transition::new(Some(load()), migration, Role::Destination);
            transition.intend_arrival(pids, &TiesImage::default(), &source)
        };
        drop(intend()?);
        assert_eq!(load().records(), []);
        // The agent dies.
        std::mem::forget(intend()?);
        let table = load();
        assert!(table.has((migration, Role::Destination)));
        recover(&table, &[], |_| false)?;
        assert_eq!(helper.wait()?.signal(), Some(libc::SIGKILL));
        assert!(load().records().is_empty() && table.failures.list().is_empty());
        Ok(())
    }

    #[test]
    fn the_file_server_has_ended_before_a_rollback_thaws() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let table = Arc::new(TieTable::load(&state.path().join("ties")));
        let [migration, export] = [(); 2].map(|()| MigrationId::random().expect("an ID"));
        let image = HomefsImage {
            export,
            home: None,
            user: Default::default(),
            directories: Vec::new(),
            has_locked: false,
            view: None,
        };
        let mut server = Command::new("cat").stdin(Stdio::piped()).spawn()?;
        homefs::add_server(&table, &image, migration, [server.id(), 7])?;
        Transition::new(Some(table.clone()), migration, Role::Source).before_thaw()?;
        let signal = server.try_wait()?.and_then(|status| status.signal());
        assert_eq!(signal, Some(libc::SIGKILL));
        assert!(table.records().is_empty() && table.failures.list().is_empty());
        Ok(())
    }
}
