// SPDX-License-Identifier: GPL-2.0
//! Asks a file server that the processes do not depend on. A hard mount of a dead server blocks its caller for good.

use std::io;
use std::sync::mpsc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::PoisonError;
use std::thread;
use std::time::Duration;
use std::time::Instant;

const PATIENCE: Duration = Duration::from_secs(5);

/// The mount point and the deadline of each running probe.
static RUNNING: Mutex<Vec<(Vec<u8>, Instant)>> = Mutex::new(Vec::new());

fn running() -> MutexGuard<'static, Vec<(Vec<u8>, Instant)>> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Work on one mount, in a thread that inherits the credentials and the mount namespace of its creator.
pub(super) struct Probe<T> {
    result: mpsc::Receiver<T>,
    deadline: Instant,
}

impl<T: Send + 'static> Probe<T> {
    /// While an earlier probe of `point` is overdue, this one fails at once, so that blocked threads do not pile up.
    pub(super) fn start(
        point: &[u8],
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Self> {
        Self::with_patience(PATIENCE, point, work)
    }

    fn with_patience(
        patience: Duration,
        point: &[u8],
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Self> {
        let ((sender, result), now) = (mpsc::channel(), Instant::now());
        let (deadline, mut all) = (now + patience, running());
        if !all.iter().any(|(own, end)| own == point && *end <= now) {
            let own = (point.to_vec(), deadline);
            let entry = own.clone();
            thread::Builder::new().spawn(move || {
                let result = work();
                running().retain(|one| *one != own);
                let _ = sender.send(result);
            })?;
            all.push(entry);
        }
        Ok(Self { result, deadline })
    }

    /// Returns `None` if the server has not answered in time.
    pub(super) fn finish(self) -> Option<T> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.result.recv_timeout(left).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hung_mount_blocks_one_thread_and_no_other_mount() -> io::Result<()> {
        let (answer, server) = mpsc::channel::<()>();
        let hung = Probe::with_patience(Duration::ZERO, b"/hung", move || server.recv())?;
        assert_eq!(hung.finish(), None);
        assert_eq!(Probe::start(b"/hung", || 1)?.finish(), None);
        assert_eq!(Probe::start(b"/other", || 2)?.finish(), Some(2));
        drop(answer);
        while Probe::start(b"/hung", || 3)?.finish() != Some(3) {
            thread::yield_now();
        }
        Ok(())
    }
}
