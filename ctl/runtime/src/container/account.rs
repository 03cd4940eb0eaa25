// SPDX-License-Identifier: GPL-2.0
//! The user for whom an engine is run.

use crate::container::wrapper;
use nix::unistd::geteuid;
use pmig_sys::command;
use pmig_sys::process;
use pmig_sys::setns;
use std::collections::BTreeMap;
use std::io;
use std::process::Command;
use std::process::Stdio;

/// An entry of passwd(5).
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

impl Account {
    /// Looks up a name or a UID.
    pub(crate) fn of(user: &str) -> io::Result<Self> {
        let parse = |line: String| match line.split(':').collect::<Vec<_>>()[..] {
            [name, _, uid, gid, ..] => Some(Self {
                name: name.to_owned(),
                uid: uid.parse().ok()?,
                gid: gid.parse().ok()?,
            }),
            _ => None,
        };
        let found = command::run(&["getent", "passwd", "--", user])
            .ok()
            .and_then(parse);
        found.ok_or_else(|| io::Error::other(format!("cannot look up the user {user}")))
    }

    /// Returns a command that runs its arguments as this user, by way of root's command `prefix`. He gets neither the agent's
    /// environment, nor its rlimits, nor its protection from the OOM killer.
    pub(crate) fn command(&self, prefix: &[&str]) -> Command {
        let mut command = Command::new("choom");
        command
            .args(["-n", "0", "--"])
            .args(prefix)
            .args(["runuser", "-u", &self.name, "--"]);
        command.env_clear().env("PATH", wrapper::own_search_path());
        command.current_dir("/").stdin(Stdio::null());
        command
    }

    /// Returns the finite hard rlimits of such a command, by names like `RLIMIT_NOFILE`.
    pub(crate) fn hard_limits(&self) -> io::Result<BTreeMap<String, u64>> {
        let words = ["prlimit", "--raw", "--noheadings", "--output=RESOURCE,HARD"];
        let table =
            command::run_within(self.command(&[]).args(words), "prlimit", command::TIMEOUT)?;
        let rows = table.lines().filter_map(|line| line.split_once(' '));
        rows.filter(|(_, value)| *value != "unlimited")
            .map(|(name, value)| {
                Ok((
                    format!("RLIMIT_{name}"),
                    value.parse().map_err(io::Error::other)?,
                ))
            })
            .collect()
    }
}

/// Runs `work` with the effective IDs of the user of an engine, if it has one. He chooses where the paths in his directories and
/// containers lead.
pub(crate) fn act<T: Send>(
    user: Option<u32>,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let Some(uid) = user.filter(|_| geteuid().is_root()) else {
        return work();
    };
    let gid = Account::of(&uid.to_string())?.gid;
    setns::aside(|| {
        process::set_thread_groups(&[])?;
        process::set_thread_effective_ids(uid, gid)?;
        work()
    })
}
