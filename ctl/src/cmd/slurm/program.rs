// SPDX-License-Identifier: GPL-2.0
//! The program of a batch job: a child, or the job of a `pmigctl restore` that is one.

use crate::cmd::restore::RESTORED_VARIABLE;
use pmig_host::process_tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::job;
use pmig_sys::memory;
use pmig_sys::process;
use pmig_sys::procfs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Child;
use std::process::Command;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct Program {
    pub(super) child: Child,
    /// Where a restore writes the PID of its job. Its exit status alone could be the job's.
    restored: Option<File>,
}

impl Program {
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        Ok(Self {
            child: command.spawn()?,
            restored: None,
        })
    }

    pub(super) fn restore(
        socket: &Path,
        directory: &Path,
        accepted: &[String],
    ) -> io::Result<Self> {
        let restored = File::from(memory::memfd(c"pmig-restored", false)?);
        let mut restore = Command::new(std::env::current_exe()?);
        restore.env(
            RESTORED_VARIABLE,
            procfs::path::fd(std::process::id(), restored.as_raw_fd()),
        );
        restore
            .args(["restore", "--requeued", "--overwrite"])
            .args(accepted.iter().map(|code| format!("--accept={code}")))
            .arg("--socket")
            .arg(socket)
            .arg("--")
            .arg(directory);
        Ok(Self {
            child: restore.spawn()?,
            restored: Some(restored),
        })
    }

    /// Returns the PID of its first process, unless it is not restored yet.
    pub(super) fn pid(&self) -> io::Result<Option<u32>> {
        let Some(restored) = &self.restored else {
            return Ok(Some(self.child.id()));
        };
        let mut bytes = [0; 4];
        Ok((restored.read_at(&mut bytes, 0)? == bytes.len()).then(|| u32::from_ne_bytes(bytes)))
    }

    /// Kills all its processes, and waits until they have closed their files.
    pub(super) fn kill(&mut self) -> io::Result<()> {
        let all = process_tree::below(&[self.pid()?.unwrap_or(self.child.id())])?;
        let all = all
            .into_iter()
            .filter_map(|pid| Some((pid, process::pidfd_open(pid).unless_gone().transpose()?)));
        let all = all
            .map(|(pid, pidfd)| Ok((pid, pidfd?)))
            .collect::<io::Result<Vec<_>>>()?;
        for (pid, _) in &all {
            job::kill(*pid as i32, libc::SIGKILL).unless_gone()?;
        }
        for (_, pidfd) in &all {
            while !process::pidfd_wait(pidfd.as_fd(), Duration::from_secs(60)) {}
        }
        self.child.kill()?;
        self.child.wait().map(drop)
    }
}
