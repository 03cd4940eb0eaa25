// SPDX-License-Identifier: GPL-2.0
//! Transient systemd scopes (systemd.scope(5)). Whatever must outlive the agent gets one, because `systemctl kill` and
//! the end of a login session reach every process in the agent's cgroup. systemd removes a scope once it is empty.

use crate::systemd::accounting::Accounting;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Setting;
use crate::systemd::service::is_managed;
use pmig_host::process::cgroup_directory;
use pmig_host::process::CGROUPS;
use pmig_host::view;
use pmig_proto::MigrationId;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::thread;
use std::thread::JoinHandle;

/// The slice of the processes that arrive without a cgroup of their own.
const ARRIVAL_SLICE: &str = "pmig.slice";
/// The agent's unit, see `packaging/pmig-agent.service`.
pub const AGENT_UNIT: &str = "pmig-agent.service";
/// The value of a systemd property that sets no limit.
pub const INFINITY: u64 = u64::MAX;

/// What a scope holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Processes whose cgroups are restored in it.
    Subtree,
    /// Other processes. An interactive shell ignores `SIGTERM`, so those with a terminal also get `SIGHUP` at shutdown.
    Arrival {
        /// Whether they have a controlling terminal.
        has_terminal: bool,
    },
    /// A proxy or one end of homefs. A drain may need one during a shutdown, and it serves until the end of that.
    Relay,
}

impl Purpose {
    fn settings(self) -> Vec<Setting> {
        // Delegation also keeps systemd from stopping the scope after an OOM kill; before version 253 it has no `OOMPolicy=`.
        let no_controllers = || ("DelegateControllers", Vec::<String>::new().into());
        // At shutdown the processes end while the agent still serves their memory, files and ties.
        let after_agent = || ("After", vec![AGENT_UNIT].into());
        match self {
            // Delegation keeps systemd from touching the child cgroups.
            Self::Subtree => vec![("Delegate", true.into()), after_agent()],
            Self::Arrival { has_terminal } => vec![
                ("Description", "Processes that pmig has restored".into()),
                ("SendSIGHUP", has_terminal.into()),
                no_controllers(),
                after_agent(),
            ],
            Self::Relay => vec![
                ("Description", "pmig relay".into()),
                ("DefaultDependencies", false.into()),
                no_controllers(),
            ],
        }
    }

    fn job_mode(self) -> &'static str {
        match self {
            // Scopes are ordered before pmig-drain.service, so the job would wait for the end of the drain.
            Self::Relay => "ignore-dependencies",
            _ => "fail",
        }
    }

    /// Returns the cgroup directory for a new scope, or `None` on a host without systemd or the unified hierarchy.
    pub fn new_directory(self) -> io::Result<Option<PathBuf>> {
        let unified = view::on_host(&Path::new(CGROUPS).join("cgroup.controllers"));
        if !is_managed() || !unified.try_exists()? {
            return Ok(None);
        }
        let (slice, prefix) = match self {
            // Unlike other slices, it is not stopped at shutdown.
            Self::Relay => ("system.slice", "pmig-relay"),
            _ => (ARRIVAL_SLICE, "run-pmig"),
        };
        let id = MigrationId::random().map_err(|error| io::Error::other(error.to_string()))?;
        let name = format!("{prefix}-{:.12}.scope", id.to_string());
        Ok(Some(Path::new(CGROUPS).join(slice).join(name)))
    }
}

/// Returns whether `directory` is a scope that stands in for a cgroup of the processes. It belongs to this host, and so is
/// neither captured nor restored into.
pub fn is_for_arrival(directory: &Path) -> bool {
    let name = directory.file_name().and_then(|name| name.to_str());
    directory.parent() == Some(&Path::new(CGROUPS).join(ARRIVAL_SLICE))
        && name.is_some_and(|name| name.starts_with("run-pmig-"))
}

/// Starts the scope whose cgroup is `directory`, and waits until the process `pid` is in it.
pub fn start(directory: &Path, pid: u32, purpose: Purpose) -> io::Result<()> {
    start_with(directory, pid, purpose, Vec::new())
}

fn start_with(directory: &Path, pid: u32, purpose: Purpose, more: Vec<Setting>) -> io::Result<()> {
    let mut names = directory.iter().rev().map(|name| name.to_string_lossy());
    let (name, slice) =
        Option::zip(names.next(), names.next()).ok_or(io::ErrorKind::InvalidInput)?;
    let mut settings = vec![
        ("PIDs", vec![pid].into()),
        // systemd puts an underscore before a name that could be taken for a file of the kernel.
        (
            "Slice",
            slice.strip_prefix('_').unwrap_or(&slice).to_owned().into(),
        ),
        ("TasksMax", INFINITY.into()),
        ("CollectMode", "inactive-or-failed".into()),
    ];
    settings.extend(purpose.settings());
    settings.extend(more);
    Manager::System.start_transient(&name, purpose.job_mode(), &settings)?;
    match cgroup_directory(pid)? == directory {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "systemd has not moved process {pid} into {name}"
        ))),
    }
}

/// Moves a relay that the agent has spawned into a new scope, if this host has scopes.
pub fn adopt_relay(pid: u32) -> io::Result<()> {
    let directory = Purpose::Relay.new_directory()?;
    directory.map_or(Ok(()), |directory| start(&directory, pid, Purpose::Relay))
}

/// An [`adopt_relay`] that runs while the relay is set up. The relay must not fork before it has ended.
#[derive(Debug)]
pub struct Adoption(Option<JoinHandle<io::Result<()>>>);

impl Adoption {
    /// Begins it.
    pub fn start(pid: u32) -> io::Result<Self> {
        Self::charged_to(pid, &Accounting::default())
    }

    /// Begins it for a relay that works for a job.
    pub fn charged_to(pid: u32, job: &Accounting) -> io::Result<Self> {
        let spawn = |mut directory: PathBuf| {
            let mut settings = job.settings();
            if let Some((slice, name)) = job.slice().zip(directory.file_name()) {
                directory = slice.join(name);
                // A shutdown stops the slice, and the agent must have suspended the server by then.
                settings.push(("Before", vec![AGENT_UNIT].into()));
            }
            let thread = thread::Builder::new().name("scope".into());
            thread.spawn(move || start_with(&directory, pid, Purpose::Relay, settings))
        };
        let thread = Purpose::Relay.new_directory()?.map(spawn);
        thread.transpose().map(Self)
    }

    /// Waits for it. Only the first call reports a failure.
    pub fn wait(&mut self) -> io::Result<()> {
        match self.0.take().map(JoinHandle::join) {
            None => Ok(()),
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(io::Error::other("a thread panicked")),
        }
    }
}

impl Drop for Adoption {
    fn drop(&mut self) {
        // The relay's owner has failed for another reason. It keeps the PID from reuse until now.
        drop(self.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_scopes_of_arrivals_stay_behind() {
        let stays = |path| is_for_arrival(&Path::new(CGROUPS).join(path));
        assert!(stays("pmig.slice/run-pmig-0123456789ab.scope"));
        assert!(!stays("pmig.slice/job.scope"));
        assert!(!stays("user.slice/user-7.slice/run-pmig-01234567.scope"));
    }
}
