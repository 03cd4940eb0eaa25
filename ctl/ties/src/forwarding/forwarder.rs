// SPDX-License-Identifier: GPL-2.0
//! The agent's handle on a [forwarder](pmig_relay::forwarder) of its host.

use crate::carrier::Carrier;
use crate::liveness;
use crate::liveness::Liveness;
use crate::table::TieTable;
use pmig_host::stored_process::Process;
use pmig_net::transport::Connection;
use pmig_proto::MigrationId;
use pmig_relay::forwarder::Inventory;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::mailbox::Signs;
use pmig_relay::program::Spawned;
use pmig_relay::program::FORWARDER;
use pmig_relay::setup::Setup;
use pmig_relay::spec::Forwarded;
use pmig_runtime::systemd::scope;
use pmig_sys::process;
use pmig_sys::setns;
use pmig_sys::sync::lock;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::thread;
use std::time::Duration;

/// How often a link checks that it is still needed.
const INTERVAL: Duration = Duration::from_millis(200);
/// How long a forwarder may be idle before it answers, and may take to end.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Forwarder {
    pub(super) process: Process,
    pidfd: OwnedFd,
    mailbox: OwnedFd,
}

impl Forwarder {
    /// Executes one in the host's namespaces. It waits for its setup.
    pub(super) fn spawn() -> io::Result<Spawned> {
        setns::outside(|| {
            let spawned = Spawned::new(FORWARDER)?;
            let (pid, exempted) = (spawned.pid, spawned.exempt_from_oom_killer());
            let pidfd = process::pidfd_open(pid)?;
            // No downtime waits for systemd, and it works in the agent's cgroup too.
            thread::Builder::new().name("scope".into()).spawn(
                move || match scope::adopt_relay(pid).and(exempted) {
                    Err(error) if !process::pidfd_wait(pidfd.as_fd(), Duration::ZERO) => {
                        tracing::warn!(pid, %error, "cannot protect a forwarder")
                    }
                    _ => {}
                },
            )?;
            Ok(spawned)
        })
    }

    /// Starts that of the standby of `id`, or else a new one.
    pub(super) fn start(table: &TieTable, id: MigrationId, is_home: bool) -> io::Result<Self> {
        let standby = lock(&table.forwardings.standbys.of(id)).forwarder.take();
        let set_up = |spawned: Spawned| {
            let (process, pidfd) = (Process::of(spawned.pid)?, process::pidfd_open(spawned.pid)?);
            spawned.set_up(&Setup::Forwarder { is_home }, &[])?;
            Ok(Self {
                process,
                pidfd,
                mailbox: spawned.mailbox,
            })
        };
        setns::outside(|| {
            match standby.map(set_up) {
                Some(Ok(forwarder)) => return Ok(forwarder),
                Some(Err(error)) => tracing::warn!(%error, "a standby forwarder is replaced"),
                None => {}
            }
            set_up(Self::spawn()?)
        })
    }

    /// Returns `None` if it has ended.
    pub(super) fn open(process: &Process) -> io::Result<Option<Self>> {
        let Liveness::Alive { pidfd, mailbox } = liveness::insist(|| liveness::of(process))? else {
            return Ok(None);
        };
        Ok(Some(Self {
            process: process.clone(),
            pidfd: pidfd.as_fd().try_clone_to_owned()?,
            mailbox,
        }))
    }

    /// Waits at most `limit` for its end. Returns whether it has ended.
    pub(super) fn wait(&self, limit: Duration) -> bool {
        process::pidfd_wait(self.pidfd.as_fd(), limit)
    }

    /// After its end: returns whether that was orderly.
    pub(super) fn has_finished(&self) -> bool {
        let mut signs = Signs::default();
        signs.read(self.mailbox.as_fd());
        signs.is_finished
    }

    pub(super) fn order(&self, order: &Order) -> io::Result<()> {
        mailbox::send(self.mailbox.as_fd(), order, &[])
    }

    /// Has it reset its connections, and waits for its end.
    pub(super) fn sever(&self) -> io::Result<()> {
        let ordered = self.order(&Order::Sever);
        match self.wait(ANSWER_LIMIT) {
            true => Ok(()),
            false => ordered.and(Err(io::ErrorKind::TimedOut.into())),
        }
    }

    pub(super) fn relay<'a>(
        &self,
        all: impl IntoIterator<Item = (Forwarded, BorrowedFd<'a>)>,
    ) -> io::Result<()> {
        let (connections, sockets): (_, Vec<_>) = all.into_iter().unzip();
        mailbox::send(self.mailbox.as_fd(), &Order::Forward(connections), &sockets)
    }

    pub(super) fn inventory(&self) -> io::Result<Inventory> {
        let (own, theirs) = mailbox::pair()?;
        mailbox::send(
            self.mailbox.as_fd(),
            &Order::Describe { pause: false },
            &[theirs.as_fd()],
        )?;
        drop(theirs);
        mailbox::await_answer(self.process.pid, own.as_fd(), ANSWER_LIMIT)?;
        match mailbox::receive(own.as_fd()) {
            Err(_) if self.wait(ANSWER_LIMIT) => Ok(Inventory::default()),
            answer => Ok(answer?.0),
        }
    }

    /// Carries its frames over `connection`, until either ends.
    pub(super) fn link(
        &self,
        connection: Box<dyn Connection>,
        is_needed: impl Fn() -> bool,
        report: impl Fn(&str),
    ) -> io::Result<()> {
        let mut carrier = Carrier::start(connection, self.mailbox.as_fd(), &Order::Link)?;
        while is_needed() && !carrier.is_lost() && !carrier.is_local_closed() {
            let frames = carrier.read(self.pidfd.as_fd(), INTERVAL)?;
            for frame in &frames {
                if let Some(Notice::Failed(text)) = frame.notice() {
                    report(&text);
                }
            }
            carrier.send(&frames);
            carrier.take_failures().for_each(|text| report(&text));
        }
        Ok(())
    }
}
