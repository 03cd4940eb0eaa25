// SPDX-License-Identifier: GPL-2.0
//! `pmigctl ties`, `sever` and `attach`, in the agent.

use crate::agent::Agent;
use crate::forwarding;
use crate::home;
use crate::homefs;
use crate::record::End;
use crate::record::Record;
use crate::table::TieTable;
use pmig_host::process_tree;
use pmig_image::user::User;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_proto::RelayFailure;
use pmig_proto::TieReport;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program;
use pmig_resources::homefs::capture::client_of;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::stat::Stat;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// How long a proxy may be idle before it answers. It does not while its processes are frozen.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// A terminal that a client may use until it drops `lease`.
#[derive(Debug)]
pub struct Attachment {
    /// Its last output.
    pub scrollback: Vec<u8>,
    /// The pty master.
    pub master: OwnedFd,
    /// It becomes readable when the proxy ends.
    pub lease: OwnedFd,
}

/// Returns this host's relays and forwardings.
pub fn list(agent: &dyn Agent) -> Vec<TieReport> {
    let table = agent.ties();
    table
        .map(|table| [table.reports(), forwarding::requests::list(&table)].concat())
        .unwrap_or_default()
}

/// Returns the recent failures of relays, oldest first.
pub fn failures(agent: &dyn Agent) -> Vec<RelayFailure> {
    let table = agent.ties();
    table.map(|table| table.failures.list()).unwrap_or_default()
}

/// Returns the failures of the relay that `migration` has made.
pub fn failures_of(agent: &dyn Agent, migration: MigrationId) -> Vec<String> {
    let matching = failures(agent)
        .into_iter()
        .filter(|failure| failure.migration == migration);
    matching.map(|failure| failure.message).collect()
}

/// Returns the proxy that is `pid` or its nearest such ancestor.
fn proxy_of(pid: u32) -> Result<u32, Failure> {
    let stat = Stat::read(pid).unless_gone();
    if stat
        .map_err(pmig_proto::system_error("the process"))?
        .is_none()
    {
        let text = format!("there is no process {pid}");
        return Err(Failure::new(FailureCode::NoSuchProcess, text));
    }
    for ancestor in process_tree::lineage(pid) {
        if program::is_proxy(ancestor).map_err(pmig_proto::system_error("the proxy"))? {
            return Ok(ancestor);
        }
    }
    let text = format!("process {pid} has no relayed ties: see `pmigctl ties`");
    Err(Failure::new(FailureCode::NoRelay, text))
}

/// Fails if the `proxy` or the `client` of served files is being handed over: its successor would not know of an order
/// to sever.
fn ensure_ties_stay(
    agent: &dyn Agent,
    proxy: Option<u32>,
    client: Option<u32>,
) -> Result<(), Failure> {
    // Listing the migrations in doubt may wait for their peers.
    if proxy.or(client).is_none() {
        return Ok(());
    }
    let failed = pmig_proto::system_error("the relay");
    for root in agent.departing_pids() {
        let has_proxy = proxy.is_some() && process_tree::lineage(root).get(1) == proxy.as_ref();
        if has_proxy || client.is_some() && client_of(root).map_err(&failed)? == client {
            let text = format!(
                "process {root} is being migrated or checkpointed: sever its ties when that has ended"
            );
            return Err(Failure::new(FailureCode::Busy, text));
        }
    }
    Ok(())
}

/// Returns the record of the deputy `pid`, if it runs or could not be started.
fn deputy(table: &TieTable, pid: u32) -> io::Result<Option<Record>> {
    for record in table.records() {
        let End::Deputy { plan, .. } = &record.end else {
            continue;
        };
        // A deputy that cannot be started is given up, and the frozen copy is then killed.
        let has_failed = || {
            let failures = table.failures.list();
            plan.is_some()
                && failures
                    .iter()
                    .any(|failure| failure.migration == record.migration)
        };
        if record.process.pid == pid
            && (record.is_active || has_failed())
            && record.process.find()?.is_some()
        {
            return Ok(Some(record));
        }
    }
    Ok(None)
}

/// Ends the relay of the deputy or the migrated process `pid`. The process goes on without its ties.
pub fn sever(agent: &dyn Agent, pid: u32) -> Result<(), Failure> {
    let failed = pmig_proto::system_error("the relay");
    let order = |to: u32| mailbox::send(mailbox::of(to)?.as_fd(), &Order::Sever, &[]);
    let table = agent.ties();
    let deputy = table.as_ref().map_or(Ok(None), |table| deputy(table, pid));
    let (deputy, client) = (deputy.map_err(&failed)?, client_of(pid).map_err(&failed)?);
    let proxy = match proxy_of(pid) {
        Err(failure) if failure.code == FailureCode::SystemError => return Err(failure),
        proxy => proxy,
    };
    let check = || ensure_ties_stay(agent, proxy.as_ref().ok().copied(), client);
    if deputy.is_none() {
        check()?;
    }
    client.map_or(Ok(()), order).map_err(&failed)?;
    let mut had_files = client.is_some();
    if let Some(table) = &table {
        let is_its =
            |record: &&Record| matches!(record.end, End::FileServer { root, .. } if root == pid);
        for server in table.records().iter().filter(is_its) {
            homefs::end_server(table, server);
            had_files = true;
        }
        if let Some(record) = deputy {
            if record.is_active {
                home::sever(&record.process).map_err(failed)?;
            }
            table.remove(record.key());
            return Ok(());
        }
    }
    match &proxy {
        Ok(proxy) => order(*proxy).map_err(failed)?,
        Err(_) if had_files => {}
        Err(failure) => {
            let severed = table.map_or(Ok(false), |table| forwarding::requests::sever(&table, pid));
            return severed
                .map_err(failed)?
                .then_some(())
                .ok_or_else(|| failure.clone());
        }
    }
    // A migration that has begun since the first check may have paused the proxy ahead of the order.
    check().map_err(|failure| Failure {
        message: format!("the order was sent, but may be lost: {}", failure.message),
        ..failure
    })
}

/// Borrows the terminal of a process whose ties are severed, for the user `uid` or for root.
pub fn attach(pid: u32, uid: Option<u32>) -> Result<Attachment, Failure> {
    let failed = pmig_proto::system_error("the proxy");
    let proxy = proxy_of(pid)?;
    if let Some(user) = uid.map(User::with_uid).transpose().map_err(&failed)? {
        // Keys typed there reach every process that has the terminal.
        let mut all = process_tree::below(&[proxy]).map_err(&failed)?.into_iter();
        if let Some(other) = all.find(|other| *other != proxy && !user.has(*other)) {
            let text = format!("process {other} is not yours");
            return Err(Failure::new(FailureCode::PermissionDenied, text));
        }
    }
    let ask = || {
        let (lease, theirs) = mailbox::pair()?;
        mailbox::send(
            mailbox::of(proxy)?.as_fd(),
            &Order::Attach,
            &[theirs.as_fd()],
        )?;
        drop(theirs);
        mailbox::await_answer(proxy, lease.as_fd(), ANSWER_LIMIT)?;
        let (answer, mut files) = mailbox::receive::<Result<Vec<u8>, String>>(lease.as_fd())?;
        io::Result::Ok((lease, answer, files.pop()))
    };
    match ask().map_err(failed)? {
        (lease, Ok(scrollback), Some(master)) => Ok(Attachment {
            scrollback,
            master,
            lease,
        }),
        (_, answer, _) => {
            let text = format!(
                "cannot attach to process {pid}: {}",
                answer.err().unwrap_or_default()
            );
            Err(Failure::new(FailureCode::NoRelay, text))
        }
    }
}
