// SPDX-License-Identifier: GPL-2.0
//! Hands a migrated container to the service that ran its client.
//!
//! The unit's own commands would replace the container. So it is started once with a command that only attaches, and then
//! gets its settings back: from its next stop or restart on, it behaves as before.

use crate::container::image::EngineKind;
use crate::runtime::Entries;
use crate::runtime::Guard;
use crate::runtime::Job;
use crate::systemd::drop_in::DropIn;
use crate::systemd::fence;
use crate::systemd::manager::is_inactive;
use crate::systemd::manager::Manager;
use crate::systemd::service::LAUNCHER;
use crate::systemd::triggers;
use pmig_host::workload::Launcher;
use pmig_host::workload::Workload;
use std::io;

/// `argv[0]` of the shell that waits for a Compose project.
pub(crate) const WAITER: &str = "pmig-compose-wait";

fn settings(engine: EngineKind, launcher: &Launcher) -> io::Result<String> {
    let is_valid = |name: &String| {
        name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
    };
    if launcher.containers.is_empty() || !launcher.containers.iter().all(is_valid) {
        return Err(io::Error::other("invalid container name"));
    }
    let (engine, names) = (engine.name(), launcher.containers.join(" "));
    let (kind, command) = match (launcher.has_exited, launcher.is_compose) {
        (true, _) => ("oneshot", "+true".to_owned()),
        (false, false) => ("exec", format!("{engine} attach --no-stdin {names}")),
        // Like `compose up`, it outlasts the restart of a container, and stops them all at a signal.
        (false, true) => ("exec", format!(
            "@/bin/sh {WAITER} -c 'trap \"exec {engine} stop {names}\" INT TERM; \
            while {engine} container inspect -f {{{{.State.Running}}}} {names} | grep -q true; do {engine} wait {names} & wait; sleep 1; done'"
        )),
    };
    // If the command fails, nothing may take the containers down.
    Ok(format!("[Service]\nType={kind}\nRestart=no\nWorkingDirectory=/\nExecCondition=\nExecStartPre=\nExecStart=\nExecStart={command}\nExecStartPost=\nExecStop=\nExecStopPost=\n"))
}

/// A service that awaits its container. It gets its own settings back on drop.
#[derive(Debug)]
pub(super) struct LauncherGuard(Option<String>);

impl LauncherGuard {
    /// The drop-in is in force before the fence opens.
    pub(super) fn new(
        name: &str,
        engine: EngineKind,
        launcher: &Launcher,
        workload: &Workload,
    ) -> io::Result<Self> {
        let _settings = DropIn::of(name)
            .set(&(settings(engine, launcher)? + &triggers::to_start(workload)?))?;
        Ok(Self(Some(name.to_owned())))
    }
}

impl Guard for LauncherGuard {
    fn commit(&mut self, _: &Job<'_>, entries: &mut Entries) -> io::Result<()> {
        entries.service = self.0.take().map(|name| (name, LAUNCHER));
        Ok(())
    }
}

impl Drop for LauncherGuard {
    fn drop(&mut self) {
        if let Some(name) = &self.0 {
            DropIn::of(name).forget();
        }
    }
}

/// Starts the service of a container that now runs here.
pub(super) fn take_over(name: &str) -> io::Result<()> {
    let drop_in = DropIn::of(name);
    if drop_in.is_absent() {
        return Ok(());
    }
    let start = || {
        // The next agent may get here before it has opened the fence.
        if fence::state_of(name)?.is_some() {
            let text = drop_in.text()?.ok_or(io::ErrorKind::NotFound)?;
            let _settings = DropIn::of(name).set(&(text + "[Unit]\nConditionPathExists=\n"))?;
        }
        Manager::System.start_alone(name)?;
        if is_inactive(name)? {
            return Err(io::Error::other(format!("see `systemctl status {name}`")));
        }
        drop_in
            .triggers()?
            .iter()
            .try_for_each(|trigger| Manager::System.start_alone(trigger))
    };
    let started = start();
    drop_in.forget_in_background();
    started
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(name: &str, is_compose: bool, has_exited: bool) -> Option<String> {
        let launcher = Launcher {
            containers: vec![name.into()],
            is_compose,
            has_exited,
            ..Launcher::default()
        };
        let text = settings(EngineKind::Docker, &launcher).ok()?;
        text.lines()
            .rev()
            .find_map(|line| line.strip_prefix("ExecStart="))
            .map(str::to_owned)
    }

    #[test]
    fn the_first_command_starts_no_container() {
        assert_eq!(
            command("web", false, false).as_deref(),
            Some("docker attach --no-stdin web")
        );
        assert_eq!(command("web", true, true).as_deref(), Some("+true"));
        assert!(command("web", true, false)
            .is_some_and(|line| line
                .contains("-f {{.State.Running}} web | grep -q true; do docker wait web &")));
        assert_eq!(command("a;b", true, false), None);
    }
}
