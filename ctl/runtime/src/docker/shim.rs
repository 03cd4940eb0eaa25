// SPDX-License-Identifier: GPL-2.0
//! containerd's shim, the monitor of a Docker container.
//!
//! containerd starts none for a container whose shim listens already (`Start()`, runtime/v2/runc/manager). So pmig starts
//! it, with the wrapper first in its `PATH`. The shim looks `runc` up for each call, and finds the real one once the wrapper
//! is gone.

use crate::container::wrapper;
use crate::docker::api;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::Pid;
use pmig_host::process::cgroup_directory;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::tasks;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const PROGRAM: &str = "containerd-shim-runc-v2";
/// containerd's namespace for Docker.
pub(super) const NAMESPACE: &str = "moby";
/// Where dockerd has runc keep its state.
pub(super) const RUNC_ROOT: &str = "/run/docker/runtime-runc/moby";
/// The sockets of a containerd that dockerd has started, and of the host's.
const CONTAINERD: [&str; 2] = [
    "/var/run/docker/containerd/containerd.sock",
    "/run/containerd/containerd.sock",
];

pub(super) fn arguments(pid: u32) -> io::Result<Vec<String>> {
    let words = procfs::read(procfs::path::of(pid, "cmdline"))
        .unless_gone()?
        .unwrap_or_default();
    Ok(String::from_utf8_lossy(&words)
        .split(['\0', '='])
        .map(str::to_owned)
        .collect())
}

fn value<'a>(words: &'a [String], option: &str) -> Option<&'a str> {
    words
        .iter()
        .skip_while(|word| *word != option)
        .nth(1)
        .map(String::as_str)
}

/// Returns the ID of the container whose shim is `pid`.
pub(crate) fn watched_id(pid: u32) -> io::Result<Option<String>> {
    let words = arguments(pid)?;
    let is_shim = words.first().is_some_and(|name| name.ends_with(PROGRAM));
    Ok(value(&words, "-id").filter(|_| is_shim).map(str::to_owned))
}

pub(super) fn has_default_namespace(shim: u32) -> io::Result<bool> {
    Ok(value(&arguments(shim)?, "-namespace") == Some(NAMESPACE))
}

/// Finds a process by its PID and its working directory. One that containerd has started for the same container has another.
fn find(is_it: impl Fn(u32, &Path) -> bool) -> io::Result<Option<u32>> {
    for pid in tasks::processes()? {
        let pid = pid?;
        // Not by stat, which would wait for the hung mounts of other processes.
        if fs::read_link(procfs::path::of(pid, "cwd")).is_ok_and(|cwd| is_it(pid, &cwd)) {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

fn watches(pid: u32, id: &str) -> bool {
    watched_id(pid).is_ok_and(|own| own.as_deref() == Some(id))
}

/// Finds the shim that has just been started in `directory`. Go takes an `execve` for done once it has closed the
/// `O_CLOEXEC` descriptors, and the command line is still empty then.
fn find_started(id: &str, directory: &Path) -> io::Result<Option<u32>> {
    let is_starting = |pid| arguments(pid).is_ok_and(|words| words.concat().is_empty());
    find(|pid, cwd| {
        cwd.file_name() == directory.file_name() && (is_starting(pid) || watches(pid, id))
    })
}

/// Returns the address of dockerd's containerd, which names the socket of a shim, and its PID.
pub(super) fn containerd() -> io::Result<(String, u32)> {
    let dockerd = fs::read_to_string(api::PID_FILE)?
        .trim()
        .parse()
        .map_err(io::Error::other)?;
    let words = arguments(dockerd)?;
    let connect = |address: &str| Some((address.to_owned(), UnixStream::connect(address).ok()?));
    let found = value(&words, "--containerd")
        .into_iter()
        .chain(CONTAINERD)
        .find_map(connect);
    let (address, stream) =
        found.ok_or_else(|| io::Error::other("cannot find the containerd of dockerd"))?;
    Ok((address, getsockopt(&stream, PeerCredentials)?.pid() as u32))
}

/// Starts the shim of the container `id`, with its files in `directory`.
pub(super) fn start(id: &str, directory: &Path) -> io::Result<()> {
    let (address, containerd) = containerd()?;
    // That of an earlier attempt.
    fs::remove_file(directory.join("runc")).unless_gone()?;
    wrapper::write(directory, "runc")?;
    // It takes its working directory for the bundle until it is told the real one.
    fs::write(directory.join("config.json"), "{}")?;
    fs::write(directory.join("log"), "")?;
    let mut shim = Command::new(PROGRAM);
    shim.args([
        "-namespace",
        NAMESPACE,
        "-address",
        &address,
        "-id",
        id,
        "start",
    ])
    .current_dir(directory);
    shim.env_clear()
        .env("PATH", wrapper::search_path(directory));
    shim.env("TTRPC_ADDRESS", format!("{address}.ttrpc"))
        .env("GRPC_ADDRESS", &address)
        .env("NAMESPACE", NAMESPACE);
    command::run_within(&mut shim, PROGRAM, command::LONG)?;
    // In containerd's cgroup it survives `systemctl kill pmig-agent`.
    let pid = find_started(id, directory)?
        .ok_or_else(|| io::Error::other(format!("{PROGRAM} has exited")))?;
    fs::write(
        view::on_host(&cgroup_directory(containerd)?.join("cgroup.procs")),
        pid.to_string(),
    )
}

/// Ends the shim of a container that does not run, which containerd has never heard of if the container was not started.
pub(super) fn end(id: &str) -> io::Result<()> {
    let is_pmigs = |directory: &Path| view::on_host(&wrapper::socket(directory)).exists();
    if let Some(pid) = find(|pid, cwd| watches(pid, id) && is_pmigs(cwd))? {
        let _ = kill(Pid::from_raw(pid as i32), Signal::SIGKILL);
    }
    Ok(())
}

/// Ends pmig's shim of a container whose start has failed. Returns whether containerd's has exited too, which has the same socket.
pub(super) fn make_way(id: &str) -> io::Result<bool> {
    end(id)?;
    let deadline = Deadline::after(EXIT_TIMEOUT);
    while let Some(pid) = find(|pid, _| watches(pid, id))? {
        let shim = process::pidfd_open(pid).unless_gone()?;
        if shim.is_some_and(|shim| !process::pidfd_wait(shim.as_fd(), deadline.left())) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Repeats an `attempt` to start a container if containerd has bypassed the shim, and `undo` returns true. It replaces one that it
/// cannot reach at once, as on a busy host. The real runc then fails on the [`wrapper::BLOCKER`].
pub(super) fn despite_bypass<T>(
    attempt: impl Fn() -> io::Result<T>,
    undo: impl Fn() -> io::Result<bool>,
) -> io::Result<T> {
    const RETRIES: usize = 4;
    let is_blocked = |error: &io::Error| {
        error
            .to_string()
            .contains("must be mounted on ordinary directory")
    };
    let mut retries = 0..RETRIES;
    loop {
        match attempt() {
            Err(error) if is_blocked(&error) => {
                tracing::warn!(%error, "containerd has bypassed the shim");
                if retries.next().is_none() || !undo()? {
                    return Err(io::Error::other(
                        "containerd does not take pmig's shim, as happens on an overloaded host: try again when this host is less busy",
                    ));
                }
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::Stdio;

    #[test]
    fn only_a_bypass_is_tried_again_and_the_last_one_has_a_remedy() {
        let blocked = "proc must be mounted on ordinary directory";
        for (error, can_undo, attempts, said) in [
            (blocked, true, 5, "less busy"),
            (blocked, false, 1, "less busy"),
            ("no such image", true, 1, "no such image"),
        ] {
            let count = std::cell::Cell::new(0);
            let attempt = || {
                count.update(|count| count + 1);
                Err::<(), _>(io::Error::other(error))
            };
            let result = despite_bypass(attempt, || Ok(can_undo));
            assert!(result.is_err_and(|error| error.to_string().ends_with(said)));
            assert_eq!(count.get(), attempts);
        }
    }

    #[test]
    fn a_shim_is_found_before_it_has_a_command_line() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        assert_eq!(find_started("new", directory.path())?, None);
        let mut shim = Command::new("sh")
            .arg0("")
            .current_dir(&directory)
            .stdin(Stdio::piped())
            .spawn()?;
        assert_eq!(find_started("new", directory.path())?, Some(shim.id()));
        shim.wait().map(drop)
    }
}
