// SPDX-License-Identifier: GPL-2.0
//! Exports the journal entries of a visit as text, for a log file at home.
//!
//! Home's journald would give them the time of their arrival, and drop those beyond its rate limit. It cannot delete single entries
//! either, so the visited host keeps them too.

use pmig_host::logs::Log;
use pmig_host::set_aside::now;
use pmig_host::workload::Workload;
use pmig_sys::command::Helper;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::io::BufRead;
use std::io::BufReader;
use std::io::Read;
use std::process::Command;
use std::process::Stdio;

/// Begins the last line of `journalctl --show-cursor`. The further lines of a message are indented.
const CURSOR: &[u8] = b"-- cursor: ";

/// The entries of one visitor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Export {
    /// The arguments of `journalctl` that select them.
    filter: Vec<String>,
    /// The argument that says where those begin that home lacks.
    start: String,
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

/// Takes the name of a service, a user's service, or a container.
fn filter_of(name: &str) -> Vec<String> {
    match name.split_once('/') {
        None => vec![format!("--unit={name}")],
        Some((manager, name)) => match manager.strip_prefix("user@") {
            // Its output, or what its manager says about it.
            Some(uid) => vec![
                format!("_UID={uid}"),
                format!("_SYSTEMD_USER_UNIT={name}"),
                "+".to_owned(),
                format!("_UID={uid}"),
                format!("USER_UNIT={name}"),
            ],
            // The log driver `journald` of podman and Docker sets it.
            None => vec![format!("CONTAINER_NAME={name}")],
        },
    }
}

/// Removes the line with the cursor from the end of `chunk`, and returns that cursor.
fn take_cursor(chunk: &mut Vec<u8>) -> Option<String> {
    let line = chunk.split_inclusive(|byte| *byte == b'\n').next_back()?;
    let cursor = String::from_utf8_lossy(line.strip_prefix(CURSOR)?.trim_ascii_end()).into_owned();
    let length = chunk.len() - line.len();
    chunk.truncate(length);
    Some(cursor)
}

impl Export {
    /// Selects the entries of an arriving `workload` from now on.
    pub(crate) fn begin(workload: &Workload) -> io::Result<Self> {
        Ok(Self {
            filter: filter_of(workload.unit.as_ref().unwrap_or(&workload.name)),
            start: format!("--since=@{}", now()?),
        })
    }

    /// Gives `deliver` the text that home lacks, in chunks of whole lines where those fit into `limit` bytes. Returns the export
    /// of the entries that follow.
    pub(crate) fn send(
        &self,
        limit: u64,
        mut deliver: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut command = Command::new("journalctl");
        command
            .args(["--quiet", "--all", "--utc", "--output=short-iso-precise"])
            .args(["--show-cursor", self.start.as_str()])
            .args(&self.filter)
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        let mut journalctl = Helper::start(&mut command, "journalctl")?;
        let (stdout, mut rest) = (journalctl.child.stdout.take(), self.clone());
        let mut text = BufReader::new(stdout.ok_or(io::ErrorKind::BrokenPipe)?);
        loop {
            let mut chunk = Vec::new();
            text.by_ref().take(limit / 2).read_to_end(&mut chunk)?;
            text.by_ref()
                .take(limit / 2)
                .read_until(b'\n', &mut chunk)?;
            if let Some(cursor) = take_cursor(&mut chunk) {
                rest.start = format!("--after-cursor={cursor}");
            }
            if chunk.is_empty() {
                drop(text);
                return journalctl.finish(0).map(|_| rest);
            }
            deliver(chunk)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_workload_has_its_filter() {
        for (name, filter) in [
            ("db.service", "--unit=db.service"),
            (
                "user@7/db.service",
                "_UID=7 _SYSTEMD_USER_UNIT=db.service + _UID=7 USER_UNIT=db.service",
            ),
            ("container:podman/db", "CONTAINER_NAME=db"),
        ] {
            assert_eq!(filter_of(name).join(" "), filter);
        }
    }

    #[test]
    fn the_cursor_is_no_part_of_the_log() {
        let mut chunk = b"entry\n-- cursor: s=1\n".to_vec();
        assert_eq!(take_cursor(&mut chunk).as_deref(), Some("s=1"));
        assert_eq!(take_cursor(&mut chunk), None);
        assert_eq!(chunk, b"entry\n");
    }
}
