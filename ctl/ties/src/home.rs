// SPDX-License-Identifier: GPL-2.0
//! Serves a deputy. It also reports what the deputy cannot: that it was stopped by `SIGSTOP`, or killed.

use crate::agent::Agent;
use crate::calls::until_known;
use crate::carrier;
use crate::carrier::Carrier;
use crate::homefs;
use crate::liveness;
use crate::liveness::Liveness;
use crate::record::Key;
use crate::record::Record;
use crate::table::Caller;
use crate::table::TieTable;
use pmig_host::stored_process::Process;
use pmig_relay::frame::Frame;
use pmig_relay::frame::Kind;
use pmig_relay::frame::Notice;
use pmig_relay::mailbox;
use pmig_relay::mailbox::Order;
use pmig_relay::mailbox::Signs;
use pmig_relay::poll;
use pmig_relay::program;
use pmig_runtime::systemd::manager;
use pmig_sys::deadline::Deadline;
use pmig_sys::exit_watch::ExitWatch;
use pmig_sys::gone::UnlessGone;
use pmig_sys::job;
use pmig_sys::process;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::tasks;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;
use std::time::Instant;

/// How often the deputy's state is read. Only a parent or a tracer is told of a stop.
const INTERVAL: Duration = Duration::from_millis(200);
/// The shortest pause while a deputy is awaited.
const PAUSE: Duration = Duration::from_millis(2);
/// How long the witness may take to report that it has outlived the deputy.
const WITNESS_LIMIT: Duration = Duration::from_secs(5);
/// How long an agent that stops waits for a deputy, which may wait for its witness.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);
/// How much later than a deputy the agent may notice the signal of a shutdown.
const SHUTDOWN_LIMIT: Duration = Duration::from_millis(500);
/// How long a deputy may take to read the order to sever.
const SEVER_LIMIT: Duration = Duration::from_secs(3);
/// How long the locks of a killed process wait for its host.
const LOCK_LIMIT: Duration = Duration::from_secs(10);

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
    agent: &'a dyn Agent,
    table: &'a TieTable,
    record: &'a Record,
    key: Key,
    pid: u32,
    pidfd: ExitWatch,
    mailbox: OwnedFd,
    signs: Signs,
    carrier: Option<Carrier>,
    /// Whether it has a successor that is not served yet.
    has_successor: bool,
    /// Whether the proxy knows of the deputy's present stop.
    is_stop_known: bool,
    /// Whether the deputy has said its last word.
    is_done: bool,
    checked_at: Instant,
}

/// Serves the deputy of `record` until its relay ends or the agent stops.
pub(super) fn serve(
    agent: &dyn Agent,
    table: &TieTable,
    record: &Record,
    callers: &Receiver<Caller>,
) {
    let (key, pid) = (record.key(), record.process.pid);
    if !await_fallback(agent, table, record) {
        return;
    }
    let open = || liveness::of(&record.process);
    let Some(found) = until_known(agent, table, record, callers, "the deputy", open) else {
        return;
    };
    let mut carrier = None;
    // Unless its process group is known to have been killed, only the process is.
    let mut is_alone = true;
    let status = match found {
        Liveness::Ended(status) => status,
        Liveness::Alive { pidfd, mailbox } => {
            let mut deputy = Deputy {
                agent,
                table,
                record,
                key,
                pid,
                pidfd,
                mailbox,
                signs: Signs::default(),
                carrier: None,
                has_successor: false,
                is_stop_known: false,
                is_done: false,
                checked_at: Instant::now(),
            };
            let ending = deputy.run(callers);
            deputy.report_failures();
            match ending {
                Ending::Settled => return table.remove(key),
                // It would pass the shutdown's SIGTERM to nobody, and hold that up until it is killed.
                Ending::AgentStops if matches!(manager::is_shutting_down(), Ok(true)) => {
                    deputy.leave();
                    return table.remove(key);
                }
                Ending::AgentStops | Ending::Withdrawn => return,
                Ending::Died => {}
            }
            match deputy.is_shutdown() {
                Some(true) => return table.remove(key),
                Some(false) => {}
                None => return,
            }
            let read = || deputy.pidfd.status();
            let Some(status) = until_known(agent, table, record, callers, "the deputy", read)
            else {
                return;
            };
            is_alone = deputy.was_killed_alone();
            carrier = deputy.carrier;
            status
        }
    };
    if !table.has(key) {
        return;
    }
    let (text, notice) = verdict(status, is_alone);
    table.report(record, &text);
    if let Some(carrier) = &mut carrier {
        carrier.send(&[Frame::of(&Notice::Failed(text)), Frame::of(&notice)]);
    }
    // A call without a record is answered with that.
    if notice == Notice::Severed {
        return table.remove(key);
    }
    let mut since = Instant::now();
    while !agent.is_ended() {
        if since.elapsed() >= LOCK_LIMIT {
            homefs::drop_locks(table, record.migration);
            since = Instant::now();
        }
        match callers.recv_timeout(INTERVAL) {
            Ok((caller, _)) => {
                if carrier::part(caller, &notice).is_ok() {
                    return table.remove(key);
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Returns what the user and the proxy are told of a deputy that has ended before its process. It forwards each signal but
/// `SIGKILL`, so any other end is a crash, which nobody has meant for the process.
pub(super) fn verdict(status: Option<ExitStatus>, is_alone: bool) -> (String, Notice) {
    match status.filter(|status| status.signal() != Some(libc::SIGKILL)) {
        Some(status) => (
            format!("the deputy has crashed ({status}): the process goes on without its ties, but its parent has seen it end"),
            Notice::Severed,
        ),
        None => (
            "the deputy was killed, and so is its process".to_owned(),
            Notice::Killed { is_alone },
        ),
    }
}

/// Waits until a recalled deputy is one again, or has died. Returns false if it is not to be served any more.
fn await_fallback(agent: &dyn Agent, table: &TieTable, record: &Record) -> bool {
    let Some(recall) = &record.recall else {
        return true;
    };
    let (pid, begin) = (record.process.pid, Instant::now());
    let is_back = || {
        let has_mailbox = |inode| recall.mailboxes.contains(&inode);
        matches!(program::is_run_by(pid), Ok(true)) && mailbox::inode_of(pid).is_ok_and(has_mailbox)
    };
    let has_died = |pause| match record.process.find() {
        Ok(pidfd) => pidfd.is_none_or(|pidfd| process::pidfd_wait(pidfd.as_fd(), pause)),
        Err(error) => {
            table.report(
                record,
                &format!("cannot reach the deputy, and will retry: {error}"),
            );
            std::thread::sleep(pause);
            false
        }
    };
    while !is_back() && !has_died((begin.elapsed() / 4).clamp(PAUSE, INTERVAL)) {
        let now = table.get(record.key()).and_then(|now| now.recall);
        if agent.is_ended() || now != record.recall {
            return false;
        }
    }
    let forget = |now: &mut Record| now.recall = now.recall.take().filter(|noted| noted != recall);
    table.update_or_warn(record.key(), forget);
    true
}

/// Returns what the user is told of a deputy that has failed for `cause`, and stays.
pub(super) fn failure(cause: &str) -> String {
    let cause = cause.replace('\n', " ");
    format!("the deputy has failed ({cause}): the process goes on, but its ties wait until `pmigctl sever` ends them")
}

/// Continues a deputy without continuing its process.
fn wake(pidfd: BorrowedFd<'_>) {
    // It fails only if the deputy has ended.
    let _ = job::queue_signal(pidfd, libc::SIGCONT, mailbox::WAKE);
}

/// Makes a deputy close its files. It stays until a signal ends it.
pub(super) fn sever(deputy: &Process) -> io::Result<()> {
    let pidfd = deputy.find()?.ok_or(io::ErrorKind::NotFound)?;
    order_to_sever(deputy.pid, pidfd.as_fd(), mailbox::of(deputy.pid)?.as_fd())
}

/// Wakes a deputy until it has taken the order. One that is just about to stop discards a `SIGCONT`.
fn order_to_sever(pid: u32, pidfd: BorrowedFd<'_>, mailbox: BorrowedFd<'_>) -> io::Result<()> {
    // A deputy of any release closes a file that comes with the order.
    let (receipt, theirs) = mailbox::pair()?;
    mailbox::send(mailbox, &Order::Sever, &[theirs.as_fd()])?;
    drop(theirs);
    let deadline = Deadline::after(SEVER_LIMIT);
    while !deadline.has_passed() {
        wake(pidfd);
        if poll::wait(&[receipt.as_fd(), pidfd], INTERVAL)?
            || process::pidfd_wait(pidfd, Duration::ZERO)
        {
            return Ok(());
        }
    }
    // One that sleeps has failed, and takes no orders any more.
    match Stat::read(pid)?.state() {
        Some('S') => Ok(()),
        _ => Err(io::Error::other(
            "the deputy has not taken the order yet: try again",
        )),
    }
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
            if (!is_busy || self.checked_at.elapsed() >= INTERVAL)
                && let Err(ending) = self.check()
            {
                return ending;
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
        let deadline = Deadline::after(FLUSH_LIMIT);
        let is_flushed = |pidfd: &ExitWatch| {
            poll::wait(&[answer.as_fd()], PAUSE).unwrap_or(true)
                || process::pidfd_wait(pidfd.as_fd(), Duration::ZERO)
        };
        while !is_flushed(&self.pidfd) && !deadline.has_passed() {
            self.forward(Duration::ZERO)?;
        }
        self.forward(Duration::ZERO).map(drop)
    }

    /// Returns whether a shutdown has sent the signal that the deputy has just got, or `None` if the agent stops before
    /// it knows. Other inits than systemd cannot be asked, but they signal all processes at once, and so this agent too.
    fn is_shutdown(&self) -> Option<bool> {
        let agent = self.agent;
        if manager::is_init() {
            return liveness::until_known(
                manager::is_shutting_down,
                || !agent.is_ended(),
                |error| {
                    let text = format!(
                        "a signal waits until systemd says whether this host shuts down: {error}"
                    );
                    self.table.report(self.record, &text);
                },
            );
        }
        let is_stopping = || agent.is_stopping();
        Some(Deadline::after(SHUTDOWN_LIMIT).wait_until(Duration::from_millis(10), is_stopping))
    }

    /// Reports a failure of the deputy, and those that the other host has told.
    fn report_failures(&mut self) {
        self.signs.read(self.mailbox.as_fd());
        if let Some(text) = self.signs.failure.take().as_deref().map(failure) {
            self.table.report(self.record, &text);
            if let Some(carrier) = &mut self.carrier {
                carrier.send(&[Frame::of(&Notice::Failed(text))]);
            }
        }
        for text in self.carrier.iter().flat_map(Carrier::take_failures) {
            self.table.report(self.record, &text);
        }
    }

    fn is_stopped(&self) -> bool {
        Stat::read(self.pid).is_ok_and(|stat| stat.state() == Some('T'))
    }

    fn link(&mut self, (caller, _): Caller) {
        // The deputy may have said its last word on the old link.
        while let Ok(true) = self.forward(Duration::ZERO) {}
        self.report_failures();
        let started = Carrier::start(caller, self.mailbox.as_fd(), &Order::Link);
        let log = |error: &io::Error| tracing::warn!(pid = self.pid, %error, "cannot link a deputy; will retry");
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
        let is_fatal = frames.iter().any(|frame| frame.kind() == Kind::Fatal);
        if is_fatal && self.is_shutdown().ok_or(Ending::AgentStops)? {
            self.leave();
            return Err(Ending::Settled);
        }
        frames.retain(|frame| {
            let notice = frame.notice();
            self.is_stop_known = notice == Some(Notice::Stopping);
            self.is_done |= notice == Some(Notice::Done);
            self.has_successor |= notice == Some(Notice::Successor);
            if let Some(Notice::Log(text)) = &notice {
                tracing::warn!(pid = self.pid, "{text}");
            }
            if let Some(Notice::Failed(text)) = &notice {
                self.table.report(self.record, text);
            }
            matches!(notice, None | Some(Notice::Done | Notice::Failed(_)))
        });
        if let Some(carrier) = &mut self.carrier {
            carrier.send(&frames);
        }
        if self.has_successor {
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
        let _ = order_to_sever(self.pid, self.pidfd.as_fd(), self.mailbox.as_fd());
    }

    fn unlink(&mut self) {
        self.report_failures();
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
        self.report_failures();
        let is_severed = self.carrier.as_ref().is_some_and(Carrier::has_heard_end);
        if self.is_done || has_ended && (self.signs.is_finished || is_severed) {
            return Err(Ending::Settled);
        }
        if has_ended {
            return Err(Ending::Died);
        }
        // `Notice::Stopping` is lost without a link. The echo would stop a process that has been continued since.
        self.is_stop_known =
            is_stopped && (self.is_stop_known || job::has_stopped_itself(self.pid));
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
        let successor = || {
            for pid in tasks::children(self.pid, self.pid)? {
                if program::is_successor(pid)? {
                    return Process::of(pid).unless_gone();
                }
            }
            Ok(None)
        };
        let adopt = || {
            let Some(process) = successor()? else {
                return Ok(None);
            };
            let found = liveness::watch(&process)?.map(|pidfd| (process.pid, pidfd));
            self.table
                .update(self.key, false, |record| record.process = process)?;
            mailbox::send(self.mailbox.as_fd(), &Order::Adopted, &[]).map(|()| found)
        };
        match adopt() {
            Ok(Some((pid, pidfd))) => {
                (self.pid, self.pidfd, self.has_successor) = (pid, pidfd, false)
            }
            Ok(None) => self.has_successor = false,
            Err(error) => {
                self.has_successor = true;
                let text = format!("cannot reach the deputy's successor, and will retry: {error}");
                self.table.report(self.record, &text);
            }
        }
    }

    /// Returns false only if the witness has died without a word.
    fn was_killed_alone(&mut self) -> bool {
        let (mailbox, deadline) = (self.mailbox.as_fd(), Deadline::after(WITNESS_LIMIT));
        while !self.signs.is_alone && !self.signs.is_closed && deadline.pause(PAUSE) {
            self.signs.read(mailbox);
        }
        self.signs.is_alone || !self.signs.is_closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    fn a_deputy_that_stops_after_its_wake_up_gets_the_order_to_sever() -> io::Result<()> {
        let (own, theirs) = mailbox::pair()?;
        let mut deputy = Command::new("sh")
            .args(["-c", "kill -STOP $$; kill -STOP $$; exec head -c1"])
            .stdin(theirs)
            .stdout(Stdio::null())
            .spawn()?;
        let pidfd = process::pidfd_open(deputy.id())?;
        order_to_sever(deputy.id(), pidfd.as_fd(), own.as_fd())?;
        process::pidfd_wait(pidfd.as_fd(), Duration::from_secs(10));
        deputy.kill()?;
        assert!(deputy.wait()?.success());
        Ok(())
    }
}
