// SPDX-License-Identifier: GPL-2.0
//! The [`Engine`] implementation for bubblewrap.

use crate::bwrap::options;
use crate::container::account::Account;
use crate::container::directories::Data;
use crate::container::engine::Engine;
use crate::container::engine::Placeholder;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::networks::Provided;
use crate::container::transfer::Parts;
use crate::container::workspace::Workspace;
use crate::systemd::service;
use pmig_core::obstacle::destination;
use pmig_host::found::Found;
use pmig_host::paths::path_of;
use pmig_host::process_tree;
use pmig_sys::command;
use pmig_sys::command::Helper;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::status::Status;
use serde::Deserialize;
use serde::Serialize;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

/// Starts bwrap in the directory `$0`, with its stdin as fd 3 and its stdout as fd 4. Nothing waits for it.
const START: &str = r#"cd "$0" && exec setsid --fork bwrap --block-fd 3 --info-fd 4 "$@" /proc/none 3<&0 4>&1 </dev/null >/dev/null"#;
/// How `/proc/PID/syscall` begins while the placeholder reads fd 3.
const BLOCKED: &str = "0 0x3 ";
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The bwrap of the user with this UID.
pub(crate) struct Bubblewrap(pub(crate) u32);

/// How a sandbox is made.
#[derive(Serialize, Deserialize)]
struct Recipe {
    /// What relative paths start from.
    directory: PathBuf,
    options: Vec<OsString>,
}

/// Returns the UID of a process that is the bwrap of a user, outside any sandbox.
fn user_of(monitor: u32) -> io::Result<Option<u32>> {
    if Stat::read(monitor)
        .unless_gone()?
        .is_none_or(|stat| stat.comm() != Some(b"bwrap"))
    {
        return Ok(None);
    }
    let status = Status::read(monitor)
        .unless_gone()?
        .filter(|own| own.namespace_pids().len() == 1);
    Ok(status
        .and_then(|own| own.uids())
        .map(|[uid, ..]| uid)
        .filter(|uid| *uid != 0))
}

fn is_init(pid: u32) -> io::Result<bool> {
    Ok(Status::read(pid)
        .unless_gone()?
        .is_some_and(|own| own.namespace_pids().get(1..) == Some(&[1])))
}

/// Returns the init of the sandbox whose monitor is `pid`, if it is one.
pub fn init_below(pid: u32) -> io::Result<Option<u32>> {
    if user_of(pid)?.is_none() {
        return Ok(None);
    }
    match process_tree::children(pid).unless_gone()?.as_deref() {
        Some([child]) if is_init(*child)? => Ok(Some(*child)),
        _ => Ok(None),
    }
}

fn options_of(monitor: u32) -> io::Result<Result<Vec<OsString>, String>> {
    let directory = PathBuf::from(procfs::path::of(monitor, "cwd"));
    let exists = |path: &[u8]| !matches!(directory.join(path_of(path)).try_exists(), Ok(false));
    Ok(options::of(
        &procfs::read(procfs::path::of(monitor, "cmdline"))?,
        exists,
    ))
}

/// Returns the sandbox whose init is `pid`, of any user.
pub(crate) fn find_any(pid: u32) -> io::Result<Option<Container>> {
    let Some(monitor) = process_tree::parent(pid) else {
        return Ok(None);
    };
    let (Some(uid), true) = (user_of(monitor)?, is_init(pid)?) else {
        return Ok(None);
    };
    let caller = process_tree::parent(monitor).filter(|caller| *caller != 1);
    let caller = caller.map(Stat::read).transpose().unless_gone()?.flatten();
    let image = ContainerImage {
        engine: EngineKind::Sandbox(uid),
        // It has neither.
        id: "0".repeat(64),
        image: "0".repeat(64),
        name: "bwrap".to_owned(),
        odd: options_of(monitor)?.err(),
        is_attached: caller.is_some_and(|own| own.comm() != Some(b"systemd")),
        ..ContainerImage::default()
    };
    Ok(Some(Container {
        image,
        monitor,
        volumes: Vec::new(),
        log: None,
    }))
}

/// Returns the PID that bwrap writes to `info`, once that process has finished the sandbox.
fn wait_for_placeholder(info: UnixStream) -> io::Result<u32> {
    info.set_read_timeout(Some(command::TIMEOUT))?;
    let mut told =
        serde_json::Deserializer::from_reader(info.take(4096)).into_iter::<serde_json::Value>();
    let pid = told
        .next()
        .transpose()?
        .and_then(|own| u32::try_from(own["child-pid"].as_u64()?).ok());
    let pid = pid.ok_or_else(|| io::Error::other("it has started no process"))?;
    let (pidfd, deadline) = (process::pidfd_open(pid)?, Deadline::after(command::TIMEOUT));
    loop {
        let is_reading =
            procfs::read_to_string(procfs::path::of(pid, "syscall"))?.starts_with(BLOCKED);
        match process::pidfd_wait(pidfd.as_fd(), POLL_INTERVAL) {
            true => return Err(io::Error::other("it has exited")),
            false if is_reading => return Ok(pid),
            false if deadline.has_passed() => return Err(io::ErrorKind::TimedOut.into()),
            false => {}
        }
    }
}

impl Engine for Bubblewrap {
    fn kind(&self) -> EngineKind {
        EngineKind::Sandbox(self.0)
    }

    fn init_of(&self, _: &str) -> io::Result<Option<u32>> {
        Ok(None)
    }

    fn find(&self, pid: u32) -> io::Result<Option<Container>> {
        find_any(pid)
    }

    fn obstacle(&self, _: &ContainerImage) -> Option<Found> {
        let error = command::run(&["bwrap", "--version"]).err()?;
        Some(Found::new(&destination::CONTAINER_TOOL, error))
    }

    fn export(&self, own: &mut Container, _: &Path) -> io::Result<Vec<u8>> {
        let options = options_of(own.monitor)?.map_err(io::Error::other)?;
        let is_relative = |pair: &[OsString]| {
            pair[0].to_string_lossy().contains("bind") && Path::new(&pair[1]).is_relative()
        };
        let directory = match options.windows(2).any(is_relative) {
            true => fs::read_link(procfs::path::of(own.monitor, "cwd"))?,
            false => "/".into(),
        };
        Ok(serde_json::to_vec(&Recipe { directory, options })?)
    }

    /// Nothing is left to remove: the placeholder exits when its socket is closed, and bwrap with it.
    fn create(
        &self,
        one: &ContainerImage,
        parts: Parts<'_>,
        _: &[Provided],
        _: &Workspace,
    ) -> io::Result<Placeholder> {
        let recipe: Recipe = serde_json::from_slice(parts.archive)?;
        let slice = format!("--slice=user-{}.slice", self.0);
        let scope = [
            "systemd-run",
            "--quiet",
            "--scope",
            "--collect",
            &slice,
            "--",
        ];
        let mut command = Account::of(&self.0.to_string())?.command(if service::is_managed() {
            &scope
        } else {
            &[]
        });
        let ((block, input), (info, output)) = (UnixStream::pair()?, UnixStream::pair()?);
        command
            .args(["sh", "-c", START])
            .arg(&recipe.directory)
            .args(&recipe.options);
        command
            .stdin(OwnedFd::from(input))
            .stdout(OwnedFd::from(output));
        let starter = Helper::start(&mut command, "cannot make the sandbox")?;
        drop(command);
        let pid = wait_for_placeholder(info).map_err(|error| {
            io::Error::other(format!(
                "cannot make the sandbox: {error}: {}",
                starter.errors()
            ))
        });
        let pid = starter.detach().and(pid)?;
        Ok(Placeholder {
            omitted_log_bytes: 0,
            fence: None,
            id: one.id.clone(),
            pid,
            addresses: Vec::new(),
            _lifeline: Some(block.into()),
        })
    }

    fn set_restart(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn restarts_at_boot(&self) -> bool {
        false
    }

    fn watches(&self, monitor: u32, _: &str) -> io::Result<bool> {
        Ok(init_below(monitor)?.is_some())
    }

    fn data(&self, _: &str, _: &[String]) -> io::Result<Data> {
        Ok(Data::default())
    }

    fn remove(&self, _: &str, _: &[String]) -> io::Result<()> {
        Ok(())
    }
}
