// SPDX-License-Identifier: GPL-2.0
//! Parses `/proc/PID/stat` (`do_task_stat()`, fs/proc/array.c).
//!
//! This runs for each thread of a tree during the freeze, so a field is parsed only when it is asked for. The `procfs`
//! crate parses all 52, and loses the bytes of a command name that is not UTF-8.

use crate::procfs;
use crate::procfs::path;
use std::fmt::Display;
use std::io;
use std::str::FromStr;

/// The `stat` line of a task. Each field is `None` if the line is malformed.
#[derive(Clone, Debug)]
pub struct Stat(Vec<u8>);

impl From<Vec<u8>> for Stat {
    fn from(line: Vec<u8>) -> Self {
        Self(line)
    }
}

impl Stat {
    /// Reads the line of a task.
    pub fn read(task: impl Display) -> io::Result<Self> {
        procfs::read_record(path::of(task, "stat")).map(Self)
    }

    /// Returns the command name, which is in parentheses and may contain any byte.
    pub fn comm(&self) -> Option<&[u8]> {
        let open = self.0.iter().position(|byte| *byte == b'(')?;
        self.0.get(open + 1..self.comm_end()?)
    }

    /// Returns the state letter, as `ps` shows it.
    pub fn state(&self) -> Option<char> {
        self.field(3)
    }

    /// Returns whether the task is a zombie or dead.
    pub fn has_ended(&self) -> bool {
        matches!(self.state(), Some('Z' | 'X'))
    }

    /// Returns the parent's PID.
    pub fn ppid(&self) -> Option<u32> {
        self.field(4)
    }

    /// Returns the session ID.
    pub fn session(&self) -> Option<u32> {
        self.field(6)
    }

    /// Returns the process group ID.
    pub fn group(&self) -> Option<u32> {
        self.field(5)
    }

    /// Returns the device number of the controlling terminal, or 0.
    pub fn terminal(&self) -> Option<u32> {
        self.field::<i32>(7).map(|device| device as u32)
    }

    /// Returns the foreground process group of the controlling terminal, if there is one.
    pub fn foreground(&self) -> Option<u32> {
        self.field(8)
    }

    /// Returns whether any of these `PF_*` flags is set.
    pub fn has_any_flag(&self, flags: libc::c_int) -> Option<bool> {
        Some(self.field::<u64>(9)? & u64::from(flags as u32) != 0)
    }

    /// Returns when the task started, in clock ticks since boot.
    pub fn start_time(&self) -> Option<u64> {
        self.field(22)
    }

    /// Returns the wait status of a zombie.
    pub(crate) fn exit_code(&self) -> Option<i32> {
        self.field(52)
    }

    /// Returns the CPU time of the process and of the children that it has reaped, in clock ticks.
    pub fn cpu_ticks(&self) -> Option<u64> {
        (14..=17).map(|number| self.field::<u64>(number)).sum()
    }

    /// Like [`Self::cpu_ticks`], without the children.
    pub fn own_cpu_ticks(&self) -> Option<u64> {
        (14..=15).map(|number| self.field::<u64>(number)).sum()
    }

    fn comm_end(&self) -> Option<usize> {
        self.0.iter().rposition(|byte| *byte == b')')
    }

    /// Returns a field after the command name, by its number in proc_pid_stat(5).
    fn field<T: FromStr>(&self, number: usize) -> Option<T> {
        let rest = std::str::from_utf8(self.0.get(self.comm_end()? + 1..)?).ok()?;
        rest.split_ascii_whitespace().nth(number - 3)?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(line: &[u8]) -> Stat {
        line.to_vec().into()
    }

    #[test]
    fn the_state_follows_the_name() {
        assert!(stat(b"7 (a) R 1 (b) Z 3 4").has_ended());
        assert!(stat(b"7 (x) X 3 4").has_ended());
        assert!(!stat(b"7 (a) Z 1 (b) S 3 4").has_ended());
        assert!(!stat(b"").has_ended());
        let flags = stat(b"7 (a) b) S 1 2 3 4 5 4194564 7").field(9);
        assert_eq!(flags, Some(4_194_564));
    }

    #[test]
    fn names_are_bytes() {
        let one = stat(b"7 (caf\xe9) S 1");
        assert_eq!((one.comm(), one.ppid()), (Some(&b"caf\xe9"[..]), Some(1)));
    }

    #[test]
    fn fields_agree_with_the_procfs_crate() {
        use ::procfs::FromRead;
        let own = Stat::read(path::SELF).expect("a line");
        let other = ::procfs::process::Stat::from_read(own.0.as_slice()).expect("parsed");
        assert_eq!(own.ppid(), other.ppid.try_into().ok());
        assert_eq!(own.session(), other.session.try_into().ok());
        assert_eq!(own.start_time(), Some(other.starttime));
    }
}
