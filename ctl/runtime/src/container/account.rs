// SPDX-License-Identifier: GPL-2.0
//! The user for whom an engine is run.

use crate::container::wrapper;
use pmig_sys::command;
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
}
