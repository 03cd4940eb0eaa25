// SPDX-License-Identifier: GPL-2.0
//! Health checks and other short commands that Docker or podman executes in a container.
//!
//! They belong to the engine, and do not migrate. The source [waits](wait) for them before it freezes the container. A health
//! check that starts later ends with the source's copy. Any other command [keeps the container here](super::supervisor::LateClients).

use crate::container::foreground::unix_time;
use crate::docker::shim;
use crate::podman::container::container_of;
use nix::time::ClockId;
use pmig_host::process_tree;
use pmig_host::view;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;
use std::io;
use std::thread;
use std::time::Duration;

/// The engines' default timeout of a health check. Admission refuses an older command.
const MAX_AGE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The unit of start times: 1 / `USER_HZ`.
const TICK_MS: u64 = 10;

/// podman starts another `conmon` for each command.
fn watched_by(monitor: u32) -> io::Result<Option<String>> {
    Ok(shim::watched_id(monitor)?.or(container_of(monitor)?))
}

/// Returns the ID of the container whose init is `pid`.
fn container_with_init(pid: u32) -> io::Result<Option<String>> {
    let status = Status::read(pid).unless_gone()?.unwrap_or_default();
    let is_init = status.namespace_pids().last() == Some(&1);
    let parent = status.ppid().filter(|parent| is_init && *parent != 0);
    parent.map_or(Ok(None), watched_by)
}

fn is_in_command(pid: u32, init: u32, id: &str) -> io::Result<bool> {
    for pair in process_tree::lineage(pid)
        .windows(2)
        .take_while(|pair| pair[0] != init && pair[1] != 0)
    {
        if watched_by(pair[1])?.as_deref() == Some(id) {
            let now = Duration::from(ClockId::CLOCK_BOOTTIME.now()?);
            return Ok(process_tree::start_time(pair[0])
                .is_none_or(|ticks| now < Duration::from_millis(ticks * TICK_MS) + MAX_AGE));
        }
    }
    Ok(false)
}

/// Returns whether `init` is that of a container, in which the outside process `pid` is part of a short command, or has ended.
pub fn is_transient(pid: u32, init: u32) -> io::Result<bool> {
    match container_with_init(init)? {
        Some(id) => Ok(is_in_command(pid, init, &id)? || process_tree::is_ending(pid)),
        None => Ok(false),
    }
}

/// Waits until no short command runs, if `init` is that of a container. Returns the Unix time at which none did.
pub fn wait(init: u32) -> io::Result<Option<Duration>> {
    let Some(id) = container_with_init(init)? else {
        return Ok(None);
    };
    let monitor = process_tree::parent(init);
    let (namespace, deadline) = (view::namespace(init, "pid")?, Deadline::after(2 * MAX_AGE));
    while !deadline.has_passed() {
        let (began, mut has_waited) = (unix_time()?, false);
        for pid in tasks::processes()?.collect::<io::Result<Vec<_>>>()? {
            // The runtime that starts a command is a child of the shim.
            while (view::namespace(pid, "pid")? == namespace
                || process_tree::parent(pid) == monitor)
                && is_in_command(pid, init, &id)?
            {
                has_waited = true;
                thread::sleep(POLL_INTERVAL);
            }
        }
        if !has_waited {
            return Ok(Some(began));
        }
    }
    Err(io::Error::other(
        "its engine keeps executing commands in it; lengthen the interval of its health check",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::BufRead;
    use std::io::BufReader;
    use std::os::unix::process::CommandExt;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    fn a_command_is_any_child_of_the_monitor_but_the_init() -> io::Result<()> {
        // `conmon -c ID` is also a command line of a shell.
        let id = "exec 3<&0; cat <&3 & echo $!; cat <&3 & echo $!; wait";
        let mut monitor = Command::new("sh")
            .arg0("conmon")
            .args(["-c", id])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut lines = BufReader::new(monitor.stdout.take().expect("a pipe")).lines();
        let mut next = || {
            lines
                .next()
                .expect("a line")?
                .parse::<u32>()
                .map_err(io::Error::other)
        };
        let (init, command) = (next()?, next()?);
        assert!(is_in_command(command, init, id)?);
        assert!(!is_in_command(command, init, "another")?);
        assert!(!is_in_command(init, init, id)? && !is_in_command(monitor.id(), init, id)?);
        // That process is no PID 1.
        assert!(!is_transient(command, init)?);
        monitor.wait().map(drop)
    }
}
