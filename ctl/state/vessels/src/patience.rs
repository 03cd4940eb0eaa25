// SPDX-License-Identifier: GPL-2.0
//! How long a vessel may take. One `mlock` of a terabyte outlasts any fixed limit.

use pmig_sys::procfs;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_sys::procfs::stat::Stat;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::time::Duration;
use std::time::Instant;

/// Ends after a `timeout` in which the vessel has used no CPU time.
pub(super) struct Patience {
    timeout: Duration,
    since: Instant,
    /// Its CPU time when that was last read, which is slow and so waits for half of the timeout.
    ticks: Option<u64>,
}

fn cpu_ticks(pidfd: BorrowedFd<'_>) -> Option<u64> {
    let info = procfs::read_to_string(procfs::path::fdinfo(THREAD_SELF, pidfd.as_raw_fd())).ok()?;
    Stat::read(procfs::field(&info, "Pid:")?.trim())
        .ok()?
        .own_cpu_ticks()
}

impl Patience {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            since: Instant::now(),
            ticks: None,
        }
    }

    pub(super) fn is_over(&mut self, vessel: BorrowedFd<'_>) -> bool {
        let waited = self.since.elapsed();
        if waited < self.timeout / 2 {
            return false;
        }
        let now = cpu_ticks(vessel);
        if std::mem::replace(&mut self.ticks, now).is_some_and(|then| now > Some(then)) {
            self.since = Instant::now();
            return false;
        }
        waited >= self.timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_sys::process::pidfd_open;
    use std::io;
    use std::os::fd::AsFd;
    use std::process::Command;

    #[test]
    fn cpu_time_renews_it_and_sleep_does_not() -> io::Result<()> {
        let mut child = Command::new("sleep").arg("infinity").spawn()?;
        let (asleep, busy) = (pidfd_open(child.id())?, pidfd_open(std::process::id())?);
        let mut patience = Patience::new(Duration::ZERO);
        while !patience.is_over(asleep.as_fd()) {}
        child.kill()?;
        child.wait()?;
        patience.ticks = cpu_ticks(busy.as_fd());
        while cpu_ticks(busy.as_fd()).expect("its CPU time")
            == patience.ticks.expect("its CPU time")
        {}
        assert!(!patience.is_over(busy.as_fd()));
        Ok(())
    }
}
