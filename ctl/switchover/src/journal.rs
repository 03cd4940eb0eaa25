// SPDX-License-Identifier: GPL-2.0
//! Exports the journal entries of a visit as text, for a log file at home.
//!
//! Home's journald would give them the time of their arrival, and drop those beyond its rate limit. It cannot delete single entries
//! either, so the visited host keeps them too.

use pmig_host::logs::Log;
use pmig_host::set_aside::now;
use pmig_host::workload::Workload;
use pmig_sys::command;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Read;
use std::process::Command;
use std::process::Stdio;

/// The entries of one visitor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Export {
    /// The argument of `journalctl` that selects them.
    filter: String,
    /// When the visit began, in seconds since the epoch.
    since: u64,
    /// How many bytes of the text home has.
    pub(crate) offset: u64,
}

/// Returns the file at home for the entries of the workload `name`.
pub(crate) fn log_of(name: &str) -> Log {
    Log {
        path: format!("pmig/{}.log", name.replace('/', "_")).into(),
        is_file: true,
        user: "root".into(),
        group: "systemd-journal".into(),
        mode: 0o640,
        ..Log::default()
    }
}

impl Export {
    /// Selects the entries of an arriving `workload` from now on.
    pub(crate) fn begin(workload: &Workload) -> io::Result<Self> {
        let name = workload.unit.as_ref().unwrap_or(&workload.name);
        Ok(Self {
            filter: match name.rsplit_once('/') {
                // The log driver `journald` of podman and Docker sets it.
                Some((_engine, container)) => format!("CONTAINER_NAME={container}"),
                None => format!("--unit={name}"),
            },
            since: now()?,
            offset: 0,
        })
    }

    /// Gives `deliver` the text that home lacks, in chunks of whole lines where those fit into `limit` bytes.
    pub(crate) fn send(
        &self,
        limit: u64,
        mut deliver: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut child = Command::new("journalctl")
            .args(["--quiet", "--all", "--utc", "--output=short-iso-precise"])
            .args([&format!("--since=@{}", self.since), &self.filter])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let stdout = child.stdout.take();
        let copy = || {
            let mut text = BufReader::new(stdout.ok_or(io::ErrorKind::BrokenPipe)?);
            io::copy(&mut text.by_ref().take(self.offset), &mut io::sink())?;
            loop {
                let mut chunk = Vec::new();
                text.by_ref().take(limit / 2).read_to_end(&mut chunk)?;
                text.by_ref()
                    .take(limit / 2)
                    .read_until(b'\n', &mut chunk)?;
                if chunk.is_empty() {
                    return io::Result::Ok(());
                }
                deliver(chunk)?;
            }
        };
        // It closes the pipe, which ends journalctl.
        let copied = copy();
        let output = child.wait_with_output()?;
        copied.and(command::printed(&output, "journalctl").map(drop))
    }
}
