// SPDX-License-Identifier: GPL-2.0
//! Identifies a process in stored records by PID, start time and boot ID, which is safe against PID reuse.

use pmig_sys::gone;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::system::boot_id;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::os::fd::OwnedFd;

/// A process, which no later one with its PID is mistaken for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// Its PID.
    pub pid: u32,
    start_time: u64,
    boot_id: String,
}

impl Process {
    /// Returns whether it has exited. Fails if that cannot be told.
    pub fn has_ended(&self) -> io::Result<bool> {
        Ok(boot_id()? != self.boot_id || !pmig_sys::gone::is_alive(self.pid, self.start_time)?)
    }

    /// Returns one that exists only on the fake machine.
    pub fn fake(pid: u32) -> Self {
        Self {
            pid,
            start_time: 0,
            boot_id: String::new(),
        }
    }

    /// Identifies the process that has `pid` now.
    pub fn of(pid: u32) -> io::Result<Self> {
        let start_time = Stat::read(pid)?.start_time();
        Ok(Self {
            pid,
            start_time: start_time.ok_or(io::ErrorKind::InvalidData)?,
            boot_id: boot_id()?,
        })
    }

    /// Returns its pidfd, or `None` if it is proven to have been reaped.
    pub fn find(&self) -> io::Result<Option<OwnedFd>> {
        match self.is_of_this_boot()? {
            true => gone::open_process(self.pid, self.start_time),
            false => Ok(None),
        }
    }

    /// Returns whether it was started since the last boot.
    pub fn is_of_this_boot(&self) -> io::Result<bool> {
        Ok(boot_id()? == self.boot_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_not_mistaken_for_another_with_its_pid() {
        let own = Process::of(std::process::id()).expect("this process");
        assert!(own.find().expect("known").is_some() && own.is_of_this_boot().expect("known"));
        let later = Process {
            start_time: own.start_time + 1,
            ..own.clone()
        };
        assert!(later.find().expect("known").is_none());
        let rebooted = Process {
            boot_id: "another".to_owned(),
            ..own
        };
        assert!(
            rebooted.find().expect("known").is_none()
                && !rebooted.is_of_this_boot().expect("known")
        );
    }
}
