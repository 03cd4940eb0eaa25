// SPDX-License-Identifier: GPL-2.0
//! Finds out whether a relay lives, and how it has ended. Its end kills or severs a process, so only proof counts: after any
//! other error the question is asked again.

use pmig_host::stored_process::Process;
use pmig_relay::mailbox;
use pmig_relay::poll;
use pmig_sys::deadline::Deadline;
use pmig_sys::exit_watch::ExitWatch;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::process::ExitStatus;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// The pause between attempts is a quarter of the time since the first, within these bounds.
const PAUSES: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(500)];
/// How long errors may last before they are reported. A process that is exiting causes some.
const QUIET_LIMIT: Duration = Duration::from_secs(1);
/// How long a step of a migration is repeated.
const STEP_LIMIT: Duration = Duration::from_secs(10);

/// What is known of a relay.
#[derive(Debug)]
pub(super) enum Liveness {
    Alive {
        pidfd: ExitWatch,
        mailbox: OwnedFd,
    },
    /// With its status, unless it was reaped while no agent watched it.
    Ended(Option<ExitStatus>),
}

/// Returns `None` if the relay is gone.
pub(super) fn watch(relay: &Process) -> io::Result<Option<ExitWatch>> {
    let pidfd = relay.find()?;
    pidfd
        .map(|pidfd| ExitWatch::new(relay.pid, pidfd))
        .transpose()
}

/// Opens a relay.
pub(super) fn of(relay: &Process) -> io::Result<Liveness> {
    let Some(pidfd) = watch(relay)? else {
        return Ok(Liveness::Ended(None));
    };
    let mailbox = mailbox::of(relay.pid);
    // Afterwards, because the PID may have been another process's.
    if poll::wait(&[pidfd.as_fd()], Duration::ZERO)? {
        return Ok(Liveness::Ended(pidfd.status()?));
    }
    Ok(Liveness::Alive {
        pidfd,
        mailbox: mailbox?,
    })
}

/// Repeats `attempt` until it succeeds, or `is_needed` says that nobody waits for it. Errors that last are reported once.
pub(super) fn until_known<T>(
    mut attempt: impl FnMut() -> io::Result<T>,
    mut is_needed: impl FnMut() -> bool,
    report: impl FnOnce(io::Error),
) -> Option<T> {
    let (begin, mut report) = (Instant::now(), Some(report));
    loop {
        let error = match attempt() {
            Ok(answer) => return Some(answer),
            Err(error) => error,
        };
        if !is_needed() {
            return None;
        }
        if let Some(report) = report.take_if(|_| begin.elapsed() >= QUIET_LIMIT) {
            report(error);
        }
        thread::sleep((begin.elapsed() / 4).clamp(PAUSES[0], PAUSES[1]));
    }
}

/// Repeats `attempt` for as long as a migration can wait.
pub(super) fn insist<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let deadline = Deadline::after(STEP_LIMIT);
    until_known(&mut attempt, || !deadline.has_passed(), drop).map_or_else(attempt, Ok)
}

/// Kills a relay, unless it has ended.
pub(super) fn kill(relay: &Process) -> io::Result<()> {
    let kill = |pidfd: OwnedFd| process::pidfd_send_signal(pidfd.as_fd(), libc::SIGKILL);
    insist(|| relay.find()?.map(kill).transpose().unless_gone()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    #[test]
    fn a_relay_that_cannot_be_reached_is_not_taken_for_dead() -> io::Result<()> {
        let mut child = Command::new("sleep").arg("600").spawn()?;
        let relay = Process::of(child.id())?;
        let pidfd = watch(&relay)?.expect("alive");
        let mut is_reported = false;
        let found = until_known(
            || of(&relay),
            || true,
            |_| {
                is_reported = true;
                kill(&relay).expect("killed");
            },
        );
        assert!(is_reported);
        let killed = ExitStatus::from_raw(libc::SIGKILL);
        assert!(matches!(found, Some(Liveness::Ended(Some(status))) if status == killed));
        child.wait()?;
        assert_eq!(pidfd.status()?, Some(killed));
        assert!(matches!(of(&relay)?, Liveness::Ended(None)));
        Ok(())
    }
}
