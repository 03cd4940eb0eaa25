// SPDX-License-Identifier: GPL-2.0
//! `pmigctl doctor --self-test`: saves and restores built-in programs that check their own state.

mod programs;

use anyhow::bail;
use anyhow::ensure;
use anyhow::Context;
use nix::sys::signal::SigSet;
use nix::sys::signal::Signal;
use pmig_host::process::SELF_TEST_VERB;
use pmig_host::process_tree;
use pmig_proto::ExitStatus;
use pmig_state::doctor::checks::Check;
use pmig_state::doctor::checks::CheckStatus;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::job;
use pmig_sys::process;
use programs::PROGRAMS;
use std::env;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::process::Stdio;
use std::thread;
use std::time::Duration;
use std::time::Instant;

/// What a program writes into its working directory: the first when it waits, and the second with its error or empty.
const READY: &str = "ready";
const RESULT: &str = "result";
/// How long a program may take to do either.
const LIMIT: Duration = Duration::from_secs(30);

/// Runs one of the programs.
pub(super) fn run_program(name: &str) -> anyhow::Result<ExitStatus> {
    let (_, program) = PROGRAMS
        .iter()
        .find(|(own, _)| *own == name)
        .context("no such program")?;
    let go_on = SigSet::from(Signal::SIGUSR1);
    go_on.thread_block()?;
    let result = program(&|| {
        fs::write(READY, "")?;
        Ok(go_on.wait().map(drop)?)
    });
    let error = result.err().map(|error| format!("{error:#}"));
    let text = error.unwrap_or_default();
    atomic_file::replace(
        Path::new(RESULT),
        text.as_bytes(),
        0o666,
        Durability::Volatile,
    )?;
    Ok(ExitStatus::Success)
}

/// Returns a check for each program.
pub(super) fn run(socket: &Path) -> Vec<Check> {
    let check = |(name, _): &(&str, _)| {
        let begin = Instant::now();
        let (status, detail) = match test(socket, name) {
            Ok(()) => (
                CheckStatus::Ok,
                format!("saved and restored in {:.1?}", begin.elapsed()),
            ),
            Err(error) => (CheckStatus::Fail, format!("{error:#}")),
        };
        Check::new(
            name,
            status,
            detail,
            "move no real job before you have reported this, with the output of dmesg",
        )
    };
    PROGRAMS.iter().map(check).collect()
}

/// Returns what else a bug report needs to say of this host.
pub(super) fn describe_host() -> String {
    let field = |path: &str, key: &str| {
        let text = fs::read_to_string(path).unwrap_or_default();
        let value = text.lines().find_map(|line| line.strip_prefix(key));
        value
            .unwrap_or("unknown")
            .trim_matches([' ', '\t', ':', '"'])
            .to_owned()
    };
    let procfs = pmig_sys::procfs::path::PROC;
    [
        field("/etc/os-release", "PRETTY_NAME="),
        field(&format!("{procfs}/version"), ""),
        field(&format!("{procfs}/cpuinfo"), "model name"),
        format!("LSMs: {}", field("/sys/kernel/security/lsm", "")),
    ]
    .join("\n")
}

/// Kills the processes of a program when it is dropped.
struct Running(u32, std::os::fd::OwnedFd);

impl Running {
    fn new(pid: u32) -> io::Result<Self> {
        Ok(Self(pid, process::pidfd_open(pid)?))
    }

    fn has_ended(&self, wait: Duration) -> bool {
        process::pidfd_wait(self.1.as_fd(), wait)
    }

    /// Waits until it has written `file`. Fails with the error that it reports.
    fn await_file(&self, directory: &Path, file: &str) -> anyhow::Result<()> {
        let begin = Instant::now();
        loop {
            let has_ended = self.has_ended(Duration::from_millis(10));
            match fs::read_to_string(directory.join(RESULT)).unless_gone()? {
                Some(error) if !error.is_empty() => bail!("{error}"),
                _ if directory.join(file).try_exists()? => return Ok(()),
                _ => ensure!(!has_ended, "the program has died"),
            }
            ensure!(begin.elapsed() < LIMIT, "the program hangs");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.has_ended(Duration::ZERO) {
            let all = process_tree::below(&[self.0]).unwrap_or(vec![self.0]);
            all.into_iter()
                .for_each(|pid| drop(job::kill(pid as i32, libc::SIGKILL)));
        }
    }
}

fn test(socket: &Path, name: &str) -> anyhow::Result<()> {
    job::close_others_on_exec()?;
    let (directory, own, socket) = (
        tempfile::tempdir()?,
        env::current_exe()?,
        std::path::absolute(socket)?,
    );
    let command = || {
        let mut command = Command::new(&own);
        command.current_dir(&directory).stdin(Stdio::null());
        command
    };
    let ask = |words: &[&str]| {
        let output = command()
            .args(["--json", "--socket"])
            .arg(&socket)
            .args(words)
            .output()?;
        let reply: serde_json::Value = serde_json::from_slice(&output.stdout)
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
        let obstacles = reply["error"]["obstacles"].as_array().into_iter().flatten();
        let texts = [&reply["error"]]
            .into_iter()
            .chain(obstacles)
            .filter_map(|one| one["message"].as_str())
            .collect::<Vec<_>>()
            .join("; ");
        ensure!(output.status.success(), "{}: {}", words[0], texts);
        Ok(reply)
    };
    let mut child = command()
        .args([SELF_TEST_VERB, name])
        .process_group(0)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let first = Running::new(child.id())?;
    let reaper = thread::spawn(move || child.wait());
    first.await_file(directory.path(), READY)?;
    ask(&["checkpoint", "--stop", &first.0.to_string(), "job.pmig"])?;
    ensure!(
        first.has_ended(LIMIT) && reaper.join().is_ok(),
        "the saved program has not ended"
    );
    let pid = ask(&["restore", "--detach", "job.pmig"])?["pid"]
        .as_u64()
        .context("the restore names no PID")?;
    let restored = Running::new(pid as u32)?;
    process::pidfd_send_signal(restored.1.as_fd(), libc::SIGUSR1)?;
    restored.await_file(directory.path(), RESULT)
}
