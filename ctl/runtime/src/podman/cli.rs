// SPDX-License-Identifier: GPL-2.0
//! Runs podman as root, or as the user of a rootless container.

use crate::container::account;
use crate::container::account::Account;
use crate::container::image::EngineKind;
use crate::container::oci::State;
use nix::unistd::geteuid;
use pmig_sys::command;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;

/// The podman of one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Podman {
    /// His UID; `None` for root.
    pub(crate) user: Option<u32>,
}

/// Returns the `XDG_RUNTIME_DIR` of a user.
pub(super) fn runtime_directory(uid: u32) -> PathBuf {
    format!("/run/user/{uid}").into()
}

impl Podman {
    /// That of root.
    pub(crate) const ROOT: Self = Self { user: None };

    pub(crate) fn of(uid: u32) -> Self {
        Self {
            user: (uid != 0).then_some(uid),
        }
    }

    pub(crate) fn engine_kind(self) -> EngineKind {
        self.user.map_or(EngineKind::Podman, EngineKind::Rootless)
    }

    /// Returns the command, with more `variables` in its environment.
    pub(super) fn command(self, variables: &[(&str, OsString)]) -> io::Result<Command> {
        let Some(uid) = self.user.filter(|_| geteuid().is_root()) else {
            return Ok(as_caller(variables));
        };
        let mut command = Account::of(&uid.to_string())?.command(&[]);
        command.arg("env");
        let own = [("XDG_RUNTIME_DIR", runtime_directory(uid).into())];
        for (name, value) in own.iter().chain(variables) {
            command.arg(format!("{name}={}", value.to_string_lossy()));
        }
        command.arg("podman");
        Ok(command)
    }

    /// Runs it, and returns its stdout.
    pub(super) fn run(self, words: &[&str]) -> io::Result<String> {
        let name = format!("podman {}", words.join(" "));
        command::run_within(self.command(&[])?.args(words), &name, command::TIMEOUT)
    }

    /// Runs `work` [as its user](account::act) with the OCI runtime's state of a container.
    pub(super) fn with_state<T: Send>(
        self,
        id: &str,
        work: impl FnOnce(State) -> io::Result<T> + Send,
    ) -> io::Result<T> {
        let root = self.user.map(|uid| runtime_directory(uid).join("crun"));
        account::act(self.user, || work(State::find(root.as_deref(), id)?))
    }
}

/// Like [`Podman::command`], with the caller's credentials.
pub(super) fn as_caller(variables: &[(&str, OsString)]) -> Command {
    let mut command = Command::new("podman");
    command
        .envs(variables.iter().cloned())
        // With it, podman leaves conmon in the caller's cgroup (`moveConmonToCgroupAndSignal()`, libpod/oci_conmon_linux.go).
        .env_remove("INVOCATION_ID")
        .stdin(Stdio::null());
    command
}
