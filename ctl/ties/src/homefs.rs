// SPDX-License-Identifier: GPL-2.0
//! Records the homefs servers and clients of this host, and links each server to its clients.
//!
//! Neither takes part in the commit. A client ends with the last process that has its mounts, and a server with its last
//! client. A client's link is that of a proxy ([`super::remote`]).

use crate::agent::Agent;
use crate::calls;
use crate::carrier;
use crate::carrier::Carrier;
use crate::liveness;
use crate::liveness::Liveness;
use crate::record::End;
use crate::record::Key;
use crate::record::Record;
use crate::suspend;
use crate::table::Caller;
use crate::table::TieTable;
use pmig_host::stored_process::Process;
use pmig_image::homefs::HomefsImage;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::frame::Frame;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::spec::Origin;
use pmig_resources::homefs::restore::NewClient;
use pmig_runtime::systemd::login;
use pmig_runtime::systemd::manager;
use pmig_sys::process;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::Duration;

/// How often a thread checks that it is still needed.
const INTERVAL: Duration = Duration::from_millis(200);
/// How long a server may be idle before it answers.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
const LOST: &str =
    "the file server has crashed, or its host has: file access waits until `pmigctl sever`";
/// The kind of this tie.
const KIND: &str = "files";

fn insert(table: &TieTable, id: MigrationId, pid: u32, end: End) -> io::Result<Key> {
    let record = Record {
        migration: id,
        process: Process::of(pid)?,
        is_active: true,
        is_caller: false,
        recall: None,
        ties: vec![KIND.to_owned()],
        end,
    };
    let key = record.key();
    table.insert(record)?;
    table.release(key);
    Ok(key)
}

/// Returns whether the server of `image` is on this host.
pub fn is_home(table: Option<&TieTable>, image: &HomefsImage) -> bool {
    table.is_some_and(|table| table.has((image.export, Role::Source)))
}

/// If the server of a view is on this host: has it free the addresses of the processes' listeners or their PIDs, as `order`
/// says, until the result is dropped.
pub fn yield_to_homecoming(
    table: Option<&TieTable>,
    image: Option<&HomefsImage>,
    order: &Order,
) -> io::Result<Option<OwnedFd>> {
    let both = table.zip(image.filter(|image| image.view.is_some()));
    let Some(record) = both.and_then(|(table, image)| table.get((image.export, Role::Source)))
    else {
        return Ok(None);
    };
    let Liveness::Alive { mailbox, .. } = liveness::of(&record.process)? else {
        return Ok(None);
    };
    let (own, theirs) = mailbox::pair()?;
    mailbox::send(mailbox.as_fd(), order, &[theirs.as_fd()])?;
    drop(theirs);
    mailbox::await_answer(record.process.pid, own.as_fd(), ANSWER_LIMIT)?;
    mailbox::receive::<()>(own.as_fd()).map(|_| Some(own))
}

/// Records the server `pid`, which `migration` has started for the process `root`.
pub fn add_server(
    table: &TieTable,
    image: &HomefsImage,
    migration: MigrationId,
    [pid, root]: [u32; 2],
) -> io::Result<()> {
    let is_temporary = image.view.as_ref().is_some_and(|view| view.is_temporary);
    let end = End::FileServer {
        root,
        started_by: migration,
        peer: String::new(),
        is_view: image.view.is_some(),
        is_temporary,
        held_user: is_temporary.then_some(image.user.uid),
        reclaimed: None,
    };
    insert(table, image.export, pid, end).map(drop)
}

/// Ends the server that an aborted migration has started, and waits for that: it may hold locks of the processes, which stay.
pub(super) fn abort(table: &TieTable, migration: MigrationId) {
    for record in started_by(table, migration) {
        end_server(table, &record);
        let has_ended = || match record.process.has_ended()? {
            true => Ok(()),
            false => Err(io::ErrorKind::TimedOut.into()),
        };
        if let Err(error) = liveness::insist(has_ended) {
            let text = format!(
                "the file server holds the locks of the process too, until it has ended: {error}"
            );
            table.report(&record, &text);
        }
    }
}

/// Releases the locks of the processes that `migration` has moved, if their host is unreachable.
pub(super) fn drop_locks(table: &TieTable, migration: MigrationId) {
    for record in started_by(table, migration) {
        let order = || match liveness::of(&record.process)? {
            Liveness::Alive { mailbox, .. } => {
                mailbox::send(mailbox.as_fd(), &Order::DropLocks, &[])
            }
            Liveness::Ended(_) => Ok(()),
        };
        if let Err(error) = order() {
            table.report(
                &record,
                &format!("cannot release the locks of the killed process: {error}"),
            );
        }
    }
}

fn started_by(table: &TieTable, migration: MigrationId) -> impl Iterator<Item = Record> + use<> {
    let is_its = move |record: &Record| matches!(record.end, End::FileServer { started_by, .. } if started_by == migration);
    table.records().into_iter().filter(is_its)
}

/// Kills a server, or gives up one that is suspended or lost. Its clients hear that the tie is severed.
pub(super) fn end_server(table: &TieTable, record: &Record) {
    match liveness::kill(&record.process).and_then(|()| suspend::discard(table, record)) {
        Ok(()) => table.remove(record.key()),
        Err(error) => table.report(record, &format!("cannot end the file server: {error}")),
    }
}

/// The client of an incoming migration.
#[derive(Debug)]
pub struct LinkedClient {
    client: NewClient,
    key: Key,
    origin: Origin,
    is_view: bool,
}

impl LinkedClient {
    /// Has a new client linked to the server of `image`, which has come from `source`.
    pub fn new(
        table: &TieTable,
        client: NewClient,
        image: &HomefsImage,
        source: &PeerAddress,
    ) -> io::Result<Self> {
        let first = || (source.host.clone(), source.port);
        let (host, port) = image.home.clone().unwrap_or_else(first);
        let origin = Origin {
            host,
            port,
            migration: image.export,
            // The session. Attempts to reach several hosts may overlap, so it is no count.
            epoch: getrandom::u32().map_err(io::Error::other)?,
        };
        let end = End::FileClient {
            root: 0,
            origin: origin.clone(),
            is_recallable: image
                .view
                .iter()
                .any(|view| view.is_temporary && !view.is_confined),
        };
        let id = MigrationId::random().map_err(io::Error::other)?;
        let key = insert(table, id, client.process.pid, end)?;
        Ok(Self {
            client,
            key,
            origin,
            is_view: image.view.is_some(),
        })
    }

    /// Waits until it has left the agent's cgroup.
    pub fn wait_for_scope(&mut self) -> io::Result<()> {
        self.client.adoption.wait()
    }

    /// See [`Order::Frozen`].
    pub fn note_freeze(&self) -> io::Result<()> {
        mailbox::send(self.client.process.mailbox.as_fd(), &Order::Frozen, &[])
    }

    /// See [`Order::Thawed`].
    pub fn note_thaw(&self) -> io::Result<()> {
        mailbox::send(self.client.process.mailbox.as_fd(), &Order::Thawed, &[])
    }

    /// Before the processes are committed. `pid` is the first one's, and `members` are the own and the host PID of each.
    pub fn keep(&self, table: &TieTable, pid: u32, members: &[(u32, u32)]) -> io::Result<()> {
        // At home they need no stand-ins.
        if self.is_view && !table.has((self.origin.migration, Role::Source)) {
            let pidfds = members.iter().map(|(_, pid)| process::pidfd_open(*pid));
            let pidfds = pidfds.collect::<io::Result<Vec<_>>>()?;
            let order = Order::Members(members.iter().map(|(pid, _)| *pid).collect());
            mailbox::send(
                self.client.process.mailbox.as_fd(),
                &order,
                &pidfds.iter().map(AsFd::as_fd).collect::<Vec<_>>(),
            )?;
        }
        let order = Order::Keep(Some(self.origin.clone()));
        mailbox::send(self.client.process.mailbox.as_fd(), &order, &[])?;
        table.update(self.key, false, |record| {
            if let End::FileClient { root, .. } = &mut record.end {
                *root = pid;
            }
        })
    }
}

/// Serves the server of `record` until it ends or the agent stops.
pub(super) fn serve(
    agent: &dyn Agent,
    table: &TieTable,
    record: &Record,
    callers: &Receiver<Caller>,
) {
    let resume = || suspend::resume(table, record.clone());
    let Some(record) = &calls::until_known(
        agent,
        table,
        record,
        callers,
        "the suspended file server",
        resume,
    ) else {
        return;
    };
    let open = || liveness::of(&record.process);
    let (watch, mailbox) =
        match calls::until_known(agent, table, record, callers, "the file server", open) {
            Some(Liveness::Alive { pidfd, mailbox }) => (pidfd, mailbox),
            Some(Liveness::Ended(status)) => return outlive(agent, table, record, callers, status),
            None => return,
        };
    let (pidfd, mailbox) = (watch.as_fd(), mailbox.as_fd());
    let hold_session = |uid| {
        // logind opens none during a shutdown, whose order keeps the files until the agent has stopped.
        if let Err(error) = login::hold_served_session(uid)
            && !matches!(manager::is_shutting_down(), Ok(true))
        {
            table.report(
                record,
                &format!("its files in /run/user and /dev/shm end with its user's logout: {error}"),
            );
        }
    };
    let report_losses = || {
        let mut signs = mailbox::Signs::default();
        signs.read(mailbox);
        for text in signs.losses {
            table.report(record, &text);
        }
    };
    thread::scope(|scope| {
        if let End::FileServer {
            held_user: Some(uid),
            ..
        } = record.end
        {
            // The job's first request does not wait for logind.
            scope.spawn(move || hold_session(uid));
        }
        while !agent.is_ended() && !process::pidfd_wait(pidfd, Duration::ZERO) {
            report_losses();
            let (connection, session) = match callers.recv_timeout(INTERVAL) {
                Ok(caller) => caller,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => break,
            };
            let link = move || {
                let carrier = Carrier::start(connection, mailbox, &Order::Session(session))?;
                table.count_link(record.key(), 1);
                let carried = carry(agent, record, carrier, pidfd);
                table.count_link(record.key(), -1);
                carried
            };
            // Its client calls again.
            let run = move || {
                drop(
                    link().inspect_err(|error| tracing::debug!(%error, "a homefs link has failed")),
                )
            };
            drop(
                thread::Builder::new()
                    .name("tie".into())
                    .spawn_scoped(scope, run),
            );
        }
    });
    if process::pidfd_wait(pidfd, Duration::ZERO) {
        report_losses();
        let status = liveness::insist(|| watch.status());
        return outlive(agent, table, record, callers, status.ok().flatten());
    }
    let stop = || match suspend::is_due(record)? {
        _ if !agent.is_ended() => Ok(()),
        true => suspend::suspend(table, record, mailbox),
        false if manager::is_shutting_down()? => {
            end_server(table, record);
            io::Result::Ok(())
        }
        false => Ok(()),
    };
    if let Err(error) = stop() {
        table.report(
            record,
            &format!("the file server may not outlive a reboot: {error}"),
        );
    }
    report_losses();
}

/// Forgets a server that has ended with its last client, or at a shutdown without systemd. After a crash the client of a
/// view must not take the paths of its own host for these, so it waits until it ends or is severed.
fn outlive(
    agent: &dyn Agent,
    table: &TieTable,
    record: &Record,
    callers: &Receiver<Caller>,
    status: Option<ExitStatus>,
) {
    let is_orderly =
        status.is_some_and(|status| status.success() || status.signal() == Some(libc::SIGTERM));
    if is_orderly || !matches!(record.end, End::FileServer { is_view: true, .. }) {
        return table.remove(record.key());
    }
    let mut is_reported = false;
    while !agent.is_ended() && table.has(record.key()) {
        let Ok((connection, _)) = callers.recv_timeout(INTERVAL) else {
            continue;
        };
        match carrier::turn_away(connection, &Notice::Failed(LOST.to_owned())) {
            Ok(true) => return table.remove(record.key()),
            _ if !std::mem::replace(&mut is_reported, true) => table.report(record, LOST),
            _ => {}
        }
    }
}

fn carry(
    agent: &dyn Agent,
    record: &Record,
    mut carrier: Carrier,
    server: BorrowedFd<'_>,
) -> io::Result<()> {
    while !agent.is_ended()
        && !carrier.has_heard_end()
        && !carrier.is_lost()
        && !carrier.is_local_closed()
    {
        let frames = carrier.read(server, INTERVAL)?;
        carrier.send(&frames);
    }
    // A client whose server has ended hears of that when it calls again.
    if carrier.has_heard_end() {
        carrier.send(&[Frame::of(&Notice::Done)]);
    } else if agent.is_ended()
        && matches!(
            (manager::is_shutting_down(), suspend::is_due(record)),
            (Ok(true), Ok(false))
        )
    {
        carrier.send(&[Frame::of(&Notice::Severed)]);
    }
    Ok(())
}
