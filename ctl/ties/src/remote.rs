// SPDX-License-Identifier: GPL-2.0
//! Serves a proxy or a homefs client: keeps it connected to its home node.

use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::process::ExitStatus;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use nix::unistd::gethostname;
use pmig_net::transport::unix::UnixConnection;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::Purpose;
use pmig_proto::Role;
use pmig_relay::frame::Frame;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox::Order;
use pmig_relay::mailbox::Signs;
use pmig_relay::spec::Origin;
use pmig_sys::process;

use crate::agent::Agent;
use crate::calls;
use crate::calls::call;
use crate::carrier;
use crate::carrier::Carrier;
use crate::direct::DirectLink;
use crate::liveness;
use crate::liveness::Liveness;
use crate::record::End;
use crate::record::Key;
use crate::record::Record;
use crate::table::TieTable;

/// How often the thread checks that it is still needed.
const INTERVAL: Duration = Duration::from_millis(200);
/// The pause between connection attempts is a quarter of the time without a connection, within these bounds.
const PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(3)];
/// How long the end of a relay is offered to a home node that does not answer.
const PARTING_LIMIT: Duration = Duration::from_secs(7 * 24 * 3600);

struct Proxy<'a> {
    agent: &'a Arc<dyn Agent>,
    table: &'a TieTable,
    record: &'a Record,
    key: Key,
    origin: &'a Origin,
    /// The PID of its process.
    pid: u32,
    /// Whether the proxy, and whether the home node, has said its last word.
    is_done: bool,
    is_home_done: bool,
    /// A failure of the proxy, which each link tells the home node.
    failure: Option<String>,
}

/// Serves the proxy of `record` until its relay ends, is handed over, or the agent stops.
pub(super) fn serve(agent: &Arc<dyn Agent>, table: &TieTable, record: &Record) {
    // After a crash of this host, the deputy must be told that its process is lost. The process runs already, so its
    // ties do not wait for the disk.
    let sync = || {
        if let Err(error) = Record::sync(table.directory(), record.key()) {
            tracing::warn!(%error, "cannot sync the record of a relay");
        }
    };
    thread::scope(|scope| {
        if thread::Builder::new().spawn_scoped(scope, sync).is_err() {
            sync();
        }
        connect_until_over(agent, table, record);
    });
}

fn connect_until_over(agent: &Arc<dyn Agent>, table: &TieTable, record: &Record) {
    let (root, origin) = match &record.end {
        End::Proxy { root, origin, .. } => (root, origin),
        End::FileClient { origin, .. } => (&record.process, origin),
        End::Deputy { .. } | End::FileServer { .. } => return,
    };
    let mut proxy = Proxy {
        agent,
        table,
        record,
        key: record.key(),
        origin,
        pid: root.pid,
        is_done: false,
        is_home_done: false,
        failure: None,
    };

    let status = match proxy.until_known(|| liveness::of(&record.process)) {
        Some(Liveness::Alive { pidfd, mailbox }) => {
            proxy.relay(pidfd.as_fd(), mailbox.as_fd());
            if proxy.is_done || !proxy.is_needed() {
                return proxy.part();
            }
            proxy.until_known(|| pidfd.status()).flatten()
        }
        Some(Liveness::Ended(status)) => status,
        None => return,
    };
    let Some(root) = proxy.until_known(|| root.find()) else {
        return;
    };
    // A process that has outlived its proxy is severed. It is not lost, and its parent must go on waiting.
    proxy.is_done = root.is_some();
    let is_proxy = matches!(record.end, End::Proxy { .. });
    if is_proxy && proxy.is_needed() && !status.is_some_and(|status| status.success()) {
        proxy.fail(obituary(status, proxy.is_done));
    }
    proxy.part();
}

fn obituary(status: Option<ExitStatus>, is_outlived: bool) -> String {
    let how = status.map_or("while no agent ran".to_owned(), |status| {
        format!("({status})")
    });
    let result = match is_outlived {
        true => "the process has lost its ties, and its deputy stays until a signal ends it",
        false => "the process is gone, and its parent sees it killed",
    };
    format!("the proxy has ended {how}: {result}")
}

impl Proxy<'_> {
    fn is_needed(&self) -> bool {
        !self.agent.is_ended() && self.table.has(self.key)
    }

    fn until_known<T>(&self, attempt: impl FnMut() -> io::Result<T>) -> Option<T> {
        liveness::until_known(
            attempt,
            || self.is_needed(),
            |error| {
                let text = format!("cannot reach the relay, and will retry: {error}");
                self.table.report(self.record, &text);
            },
        )
    }

    fn fail(&mut self, text: String) {
        self.table.report(self.record, &text);
        self.failure = Some(text);
    }

    /// Reports a proxy that has failed, and stays.
    fn check(&mut self, mailbox: BorrowedFd<'_>) {
        let mut signs = Signs::default();
        signs.read(mailbox);
        if let Some(cause) = signs.failure {
            let cause = cause.replace('\n', " ");
            self.fail(format!(
                "the proxy has failed ({cause}): the process goes on, but its ties wait"
            ));
        }
    }

    fn is_home_here(&self) -> bool {
        let Origin {
            host,
            port,
            migration,
            ..
        } = self.origin;
        // The hostname may change. It decides only once the deputy has ended.
        let has_deputy = self
            .table
            .get((*migration, Role::Source))
            .is_some_and(|record| record.is_caller);
        has_deputy || *port == self.agent.port() && !gethostname().is_ok_and(|name| name != **host)
    }

    fn connect(&self) -> Result<Box<dyn Connection>, Failure> {
        let Origin {
            host,
            migration,
            epoch,
            ..
        } = self.origin.clone();
        if !self.is_home_here() {
            return call(
                self.agent.as_ref(),
                self.origin,
                Purpose::Tie(migration, epoch),
            );
        }
        // The deputy of a restored job is here, and this host may be in no cluster.
        let (agent, failed) = (self.agent.clone(), pmig_proto::system_error("the relay"));
        let pair = <[_; 2]>::from(UnixStream::pair().map_err(&failed)?);
        let [own, other] = pair.map(|stream| {
            Box::new(UnixConnection {
                stream,
                peer: host.clone(),
            })
        });
        thread::Builder::new()
            .spawn(move || calls::answer(agent.as_ref(), other, migration, epoch))
            .map_err(failed)?;
        Ok(own)
    }

    /// Links the proxy to its home node again and again, until it is done or has ended.
    fn relay(&mut self, pidfd: BorrowedFd<'_>, mailbox: BorrowedFd<'_>) {
        let (mut lost_at, mut is_logged) = (Instant::now(), false);
        while self.is_needed() && !self.is_done {
            self.check(mailbox);
            let start = |connection| {
                Carrier::start(connection, mailbox, &Order::Link)
                    .map_err(pmig_proto::system_error("the proxy"))
            };
            match self.connect().and_then(start) {
                Ok(carrier) => {
                    tracing::info!(
                        pid = self.pid,
                        home = self.origin.host,
                        "a relay is connected"
                    );
                    self.table.set_linked(self.key, true);
                    if let Err(error) = self.carry(carrier, pidfd, mailbox) {
                        tracing::warn!(pid = self.pid, %error, "a proxy broke the protocol");
                    }
                    self.table.set_linked(self.key, false);
                    (lost_at, is_logged) = (Instant::now(), false);
                }
                Err(failure) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::warn!(pid = self.pid, %failure, "cannot reach the home node; will retry");
                }
                Err(_) => {}
            }
            if process::pidfd_wait(pidfd, pause(lost_at)) {
                return;
            }
        }
    }

    fn carry(
        &mut self,
        mut carrier: Carrier,
        pidfd: BorrowedFd<'_>,
        mailbox: BorrowedFd<'_>,
    ) -> io::Result<()> {
        let mut is_told = false;
        let mut direct =
            (!self.is_home_here()).then(|| DirectLink::new(self.agent, self.origin, mailbox));
        while self.is_needed() && !carrier.is_local_closed() && !self.is_done {
            let is_lost = carrier.is_lost();
            let limit = if is_lost { Duration::ZERO } else { INTERVAL };
            let mut frames = carrier.read(pidfd, limit)?;
            // A proxy that has heard the end answers it.
            if is_lost && frames.is_empty() && !carrier.has_heard_end() {
                break;
            }
            if is_lost && frames.is_empty() {
                thread::sleep(PAUSES[0]);
            }
            if frames.is_empty() {
                self.check(mailbox);
            }
            frames.retain(|frame: &Frame| {
                let notice = frame.notice();
                self.is_done |= notice == Some(Notice::Done);
                if let Some(Notice::Log(text)) = &notice {
                    tracing::warn!(pid = self.pid, "{text}");
                }
                if let Some(Notice::Failed(text)) = &notice {
                    self.table.report(self.record, text);
                }
                matches!(notice, None | Some(Notice::Done | Notice::Failed(_)))
            });
            if let Some(text) = self.failure.as_ref().filter(|_| !is_told) {
                frames.push(Frame::of(&Notice::Failed(text.clone())));
                is_told = true;
            }
            for text in carrier.take_failures() {
                // A client has got its process since.
                let record = self.table.get(self.key);
                self.table
                    .report(record.as_ref().unwrap_or(self.record), &text);
            }
            carrier.send(&frames);
            let traffic @ [frames, _] = carrier.take_traffic();
            self.table.count_traffic(self.key, traffic);
            if let Some(direct) = &mut direct {
                let traffic = direct.update(frames, |text| self.table.report(self.record, text));
                self.table.count_traffic(self.key, traffic);
            }
        }
        self.is_home_done = carrier.has_heard_end();
        Ok(())
    }

    /// Tells the home node that the relay has ended, and forgets it.
    fn part(&self) {
        let notice = if self.is_done {
            Notice::Done
        } else {
            Notice::Lost
        };
        let begin = Instant::now();
        while self.is_needed() {
            let tell = || {
                self.connect().is_ok_and(|mut new| {
                    let failure = self.failure.clone().map(Notice::Failed);
                    failure.is_none_or(|failure| new.write_all(Frame::of(&failure).bytes()).is_ok())
                        && carrier::part(new, &notice).is_ok()
                })
            };
            if self.is_home_done || tell() || begin.elapsed() >= PARTING_LIMIT {
                return self.table.remove(self.key);
            }
            thread::sleep(pause(begin));
        }
    }
}

fn pause(since: Instant) -> Duration {
    (since.elapsed() / 4).clamp(PAUSES[0], PAUSES[1])
}
