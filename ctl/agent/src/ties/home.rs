// SPDX-License-Identifier: GPL-2.0
//! Serves a deputy. It also reports what the deputy cannot: that it was stopped by `SIGSTOP`, or killed.

use crate::agent::Agent;
use crate::process::Process;
use crate::ties::carrier;
use crate::ties::carrier::Carrier;
use crate::ties::record::Key;
use crate::ties::record::Record;
use crate::ties::table::Caller;
use crate::ties::table::TieTable;
use pmig_relay::frame::Frame;
use pmig_relay::frame::Kind;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::program;
use pmig_state::runtime::systemd::manager;
use pmig_sys::job;
use pmig_sys::process;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;
use std::time::Instant;

/// How often the deputy's state is read. Only a parent or a tracer is told of a stop.
const INTERVAL: Duration = Duration::from_millis(200);
/// The shortest pause while a deputy is awaited.
const PAUSE: Duration = Duration::from_millis(2);
/// How long the witness may take to report that it has outlived the deputy.
const WITNESS_LIMIT: Duration = Duration::from_secs(2);
/// How long an agent that stops waits for a deputy, which may wait for its witness.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);
/// How much later than a deputy the agent may notice the signal of a shutdown.
const SHUTDOWN_LIMIT: Duration = Duration::from_millis(500);

/// Why a deputy is served no longer.
enum Ending {
    /// The proxy's agent has heard all that it needs, or is told [`Notice::Severed`] when it next connects.
    Settled,
    Died,
    AgentStops,
    /// Its record was removed or withdrawn.
    Withdrawn,
}

struct Deputy<'a> {
    agent: &'a Agent,
    table: &'a TieTable,
    key: Key,
    pid: u32,
    pidfd: OwnedFd,
    mailbox: OwnedFd,
    carrier: Option<Carrier>,
    /// Whether the proxy knows of the deputy's present stop.
    is_stop_known: bool,
    /// Whether the deputy has said its last word.
    is_done: bool,
    checked_at: Instant,
}

/// Serves the deputy of `record` until its relay ends or the agent stops.
pub(super) fn serve(agent: &Agent, table: &TieTable, record: &Record, callers: &Receiver<Caller>) {
    let (key, pid) = (record.key(), record.process.pid);
    if !await_fallback(agent, table, record) {
        return;
    }
    let opened = record.process.open().zip(mailbox::of(pid).ok());
    // Unless its process group is known to have been killed, only the process is.
    let mut is_alone = true;
    if let Some((pidfd, mailbox)) = opened {
        let mut deputy = Deputy {
            agent,
            table,
            key,
            pid,
            pidfd,
            mailbox,
            carrier: None,
            is_stop_known: false,
            is_done: false,
            checked_at: Instant::now(),
        };
        match deputy.run(callers) {
            Ending::Settled => return table.remove(key),
            // It would pass the shutdown's SIGTERM to nobody, and hold that up until it is killed.
            Ending::AgentStops if manager::is_shutting_down() => {
                deputy.leave();
                return table.remove(key);
            }
            Ending::AgentStops | Ending::Withdrawn => return,
            Ending::Died if is_shutdown(agent) => return table.remove(key),
            Ending::Died => is_alone = deputy.was_killed_alone(),
        }
        if let Some(carrier) = &mut deputy.carrier {
            carrier.send(&[Frame::of(&Notice::Killed { is_alone })]);
        }
    }
    tracing::info!(pid, "a deputy was killed, and so is its process");
    while !agent.is_ended() {
        match callers.recv_timeout(INTERVAL) {
            Ok((caller, _)) => {
                if carrier::part(caller, &Notice::Killed { is_alone }).is_ok() {
                    return table.remove(key);
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Waits until a recalled deputy is one again, or has died. Returns false if it is not to be served any more.
fn await_fallback(agent: &Agent, table: &TieTable, record: &Record) -> bool {
    let Some(recall) = &record.recall else {
        return true;
    };
    let (pid, begin) = (record.process.pid, Instant::now());
    let is_back = || {
        let has_mailbox = |inode| recall.mailboxes.contains(&inode);
        program::is_run_by(pid) && mailbox::inode_of(pid).is_ok_and(has_mailbox)
    };
    let has_died = |pause| {
        let pidfd = record.process.open();
        pidfd.is_none_or(|pidfd| process::pidfd_wait(pidfd.as_fd(), pause))
    };
    while !is_back() && !has_died((begin.elapsed() / 4).clamp(PAUSE, INTERVAL)) {
        let now = table.get(record.key()).and_then(|now| now.recall);
        if agent.is_ended() || now != record.recall {
            return false;
        }
    }
    let forget = |now: &mut Record| now.recall = now.recall.take().filter(|own| own != recall);
    if let Err(error) = table.update(record.key(), false, forget) {
        tracing::warn!(%error, "cannot update the record of a relay");
    }
    true
}

/// Returns whether a shutdown has sent the signal that a deputy has just got. Other inits than systemd cannot be asked,
/// but they signal all processes at once, and so this agent too.
fn is_shutdown(agent: &Agent) -> bool {
    if manager::is_init() {
        return manager::is_shutting_down();
    }
    let deadline = Instant::now() + SHUTDOWN_LIMIT;
    while !agent.registry.is_stopping() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
    agent.registry.is_stopping()
}

/// Continues a deputy without continuing its process.
fn wake(pidfd: BorrowedFd<'_>) {
    // It fails only if the deputy has ended.
    let _ = job::queue_signal(pidfd, libc::SIGCONT, mailbox::WAKE);
}

/// Makes a deputy close its files. It stays until a signal ends it.
pub(super) fn sever(deputy: &Process) -> io::Result<()> {
    let pidfd = deputy.open().ok_or(io::ErrorKind::NotFound)?;
    mailbox::send(mailbox::of(deputy.pid)?.as_fd(), &Order::Sever, &[])?;
    wake(pidfd.as_fd());
    Ok(())
}

impl Deputy<'_> {
    fn run(&mut self, callers: &Receiver<Caller>) -> Ending {
        while !self.agent.is_ended() {
            let limit = self.carrier.as_ref().map_or(INTERVAL, |_| Duration::ZERO);
            match callers.recv_timeout(limit) {
                Ok(caller) => self.link(caller),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ending::Withdrawn,
            }
            let is_busy = match self.forward(INTERVAL) {
                Ok(is_busy) => is_busy,
                Err(ending) => return ending,
            };
            if !is_busy || self.checked_at.elapsed() >= INTERVAL {
                if let Err(ending) = self.check() {
                    return ending;
                }
            }
        }
        self.forward_last().err().unwrap_or(Ending::AgentStops)
    }

    /// Waits for the signals that the deputy has got so far. A shutdown may have stopped this agent first.
    fn forward_last(&mut self) -> Result<(), Ending> {
        let ask = || {
            let (own, theirs) = mailbox::pair()?;
            mailbox::send(self.mailbox.as_fd(), &Order::Flush, &[theirs.as_fd()]).map(|()| own)
        };
        let needs = self.carrier.is_some() && !manager::is_init() && !self.is_stopped();
        let Some(Ok(answer)) = needs.then(ask) else {
            return Ok(());
        };
        let deadline = Instant::now() + FLUSH_LIMIT;
        let is_flushed = |pidfd: &OwnedFd| {
            mailbox::wait(&[answer.as_fd()], PAUSE).unwrap_or(true)
                || process::pidfd_wait(pidfd.as_fd(), Duration::ZERO)
        };
        while !is_flushed(&self.pidfd) && Instant::now() < deadline {
            self.forward(Duration::ZERO)?;
        }
        self.forward(Duration::ZERO).map(drop)
    }

    fn is_stopped(&self) -> bool {
        Stat::read(self.pid).is_ok_and(|stat| stat.state() == Some('T'))
    }

    fn link(&mut self, (caller, _): Caller) {
        // The deputy may have said its last word on the old link.
        while let Ok(true) = self.forward(Duration::ZERO) {}
        let started = Carrier::start(caller, self.mailbox.as_fd(), &Order::Link);
        let log =
            |error: &io::Error| tracing::debug!(pid = self.pid, %error, "cannot link a deputy");
        self.carrier = started.inspect_err(log).ok();
        self.is_stop_known = false;
        self.adopt_successor();
        self.table.set_linked(self.key, self.carrier.is_some());
    }

    /// Sends on what the deputy writes within `limit`. Returns whether there was anything.
    fn forward(&mut self, limit: Duration) -> Result<bool, Ending> {
        let Some(carrier) = &mut self.carrier else {
            return Ok(false);
        };
        let Ok(mut frames) = carrier.read(self.pidfd.as_fd(), limit) else {
            self.unlink();
            return Ok(false);
        };
        let is_busy = !frames.is_empty();
        // A shutdown ends every process of this host, and this one is not of this host any more.
        if frames.iter().any(|frame| frame.kind() == Kind::Fatal) && is_shutdown(self.agent) {
            self.leave();
            return Err(Ending::Settled);
        }
        let mut has_successor = false;
        frames.retain(|frame| {
            let notice = frame.notice();
            self.is_stop_known = notice == Some(Notice::Stopping);
            self.is_done |= notice == Some(Notice::Done);
            has_successor |= notice == Some(Notice::Successor);
            if let Some(Notice::Log(text)) = &notice {
                tracing::warn!(pid = self.pid, "{text}");
            }
            matches!(notice, None | Some(Notice::Done))
        });
        carrier.send(&frames);
        if has_successor {
            self.adopt_successor();
        }
        Ok(is_busy)
    }

    /// Severs the ties, because this host shuts down.
    fn leave(&mut self) {
        if let Some(carrier) = &mut self.carrier {
            carrier.send(&[Frame::of(&Notice::Severed)]);
        }
        // If this fails, the shutdown kills it.
        let _ = mailbox::send(self.mailbox.as_fd(), &Order::Sever, &[]);
        wake(self.pidfd.as_fd());
    }

    fn unlink(&mut self) {
        self.carrier = None;
        self.table.set_linked(self.key, false);
    }

    /// Looks at the deputy and at the link.
    fn check(&mut self) -> Result<(), Ending> {
        self.checked_at = Instant::now();
        let has_ended = process::pidfd_wait(self.pidfd.as_fd(), Duration::ZERO);
        let is_stopped = !has_ended && self.is_stopped();
        // What it wrote before it stopped or ended says why it did.
        while (has_ended || is_stopped) && self.forward(Duration::ZERO)? {}
        if self.is_done {
            return Err(Ending::Settled);
        }
        if has_ended {
            return Err(Ending::Died);
        }
        // `Notice::Stopping` is lost without a link. The echo would stop a process that has been continued since.
        self.is_stop_known |= is_stopped && job::has_stopped_itself(self.pid);
        let is_still_stopped = is_stopped && self.is_stopped();
        let Some(carrier) = &mut self.carrier else {
            // Its notice is lost without a link.
            self.adopt_successor();
            return Ok(());
        };
        let has_heard_end = carrier.has_heard_end();
        if carrier.needs_wake() {
            if is_still_stopped {
                wake(self.pidfd.as_fd());
            }
        } else if has_heard_end {
            carrier.send(&[Frame::of(&Notice::Done)]);
            return Err(Ending::Settled);
        } else if carrier.is_lost() || carrier.is_local_closed() {
            self.unlink();
        } else if is_still_stopped && !std::mem::replace(&mut self.is_stop_known, true) {
            carrier.send(&[Frame::of(&Notice::Stopped)]);
        }
        Ok(())
    }

    /// Serves the child that has taken over from the deputy instead, if there is one.
    fn adopt_successor(&mut self) {
        let mut children = tasks::children(self.pid, self.pid).into_iter();
        let Some(pid) = children.find(|pid| program::is_successor(*pid)) else {
            return;
        };
        let Some((pidfd, process)) = Process::of(pid)
            .ok()
            .and_then(|new| Some((new.open()?, new)))
        else {
            return;
        };
        let adopted = self
            .table
            .update(self.key, false, |record| record.process = process);
        match adopted.and_then(|()| mailbox::send(self.mailbox.as_fd(), &Order::Adopted, &[])) {
            Ok(()) => (self.pid, self.pidfd) = (pid, pidfd),
            Err(error) => tracing::warn!(pid, %error, "cannot adopt a deputy's successor"),
        }
    }

    fn was_killed_alone(&self) -> bool {
        let mailbox = self.mailbox.as_fd();
        loop {
            match mailbox::wait(&[mailbox], WITNESS_LIMIT).map(|_| mailbox::next_sign(mailbox)) {
                // The agent that started it has not lived to read this.
                Ok(Some(mailbox::STARTED)) => {}
                sign => return matches!(sign, Ok(Some(mailbox::ALONE))),
            }
        }
    }
}
