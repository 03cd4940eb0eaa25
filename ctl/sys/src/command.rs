// SPDX-License-Identifier: GPL-2.0
//! Runs external programs, such as podman, in the host's namespaces: [`run`] for a short answer within a time limit, a
//! [`Helper`] for a stream or a server, and [`spawn`] for a program that keeps the caller's stderr.

use crate::deadline::Deadline;
use crate::memory;
use crate::process;
use crate::setns;
use nix::sys::signal::killpg;
use nix::sys::signal::Signal;
use nix::unistd::geteuid;
use nix::unistd::Pid;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::Child;
use std::process::Command;
use std::process::Output;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

/// Timeout of one command.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a command that creates a container.
pub const LONG: Duration = Duration::from_secs(300);
/// Time between `SIGTERM` and `SIGKILL` for a command that has timed out.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Runs a command with a timeout and returns its stdout.
pub fn run(words: &[&str]) -> io::Result<String> {
    let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    run_within(
        Command::new(program).args(arguments),
        &words.join(" "),
        TIMEOUT,
    )
}

/// Like [`run`], for any command and timeout. Errors begin with `name`.
pub fn run_within(command: &mut Command, name: &str, timeout: Duration) -> io::Result<String> {
    let output = on_host(|| output_within(command, timeout));
    let output = output.map_err(|error| io::Error::other(format!("{name}: {error}")))?;
    printed(&output, name)
}

fn on_host<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    match geteuid().is_root() {
        true => setns::outside(work),
        // No thread of a user's process has entered other namespaces.
        false => work(),
    }
}

/// Like [`Command::spawn`], in the host's namespaces.
pub fn spawn(command: &mut Command) -> io::Result<Child> {
    on_host(|| command.spawn())
}

/// Lets `child` run on, and reaps it in a thread.
pub fn detach(mut child: Child) -> io::Result<()> {
    let reaper = thread::Builder::new().name("reaper".into());
    reaper.spawn(move || child.wait()).map(drop)
}

/// A running command whose stderr is kept for error messages. It is killed on drop.
#[derive(Debug)]
pub struct Helper {
    /// The process, with the pipes that its command has asked for.
    pub child: Child,
    name: &'static str,
    /// A file, since nobody reads it until the command has failed or ended.
    errors: File,
}

impl Helper {
    /// Starts `command`. Errors begin with `name`.
    pub fn start(command: &mut Command, name: &'static str) -> io::Result<Self> {
        let errors = File::from(memory::memfd(c"stderr", false)?);
        let child = spawn(command.stderr(errors.try_clone()?))
            .map_err(|error| io::Error::other(format!("{name}: {error}")))?;
        Ok(Self {
            child,
            name,
            errors,
        })
    }

    /// Returns the beginning of what it has written to stderr.
    pub fn errors(&self) -> String {
        let mut text = [0; 2048];
        let length = self.errors.read_at(&mut text, 0).unwrap_or(0);
        String::from_utf8_lossy(&text[..length]).trim().to_owned()
    }

    /// Waits for it, and returns its warnings. Exit codes up to `tolerated` are no failure.
    pub fn finish(&mut self, tolerated: i32) -> io::Result<String> {
        let (status, text) = (self.child.wait()?, self.errors());
        match status.code().is_some_and(|code| code <= tolerated) {
            true => Ok(text),
            false => Err(io::Error::other(format!(
                "{} ({status}): {text}",
                self.name
            ))),
        }
    }

    /// Lets it run on, and reaps it in a thread.
    pub fn detach(mut self) -> io::Result<()> {
        let reaper = thread::Builder::new().name("reaper".into());
        reaper.spawn(move || self.finish(0)).map(drop)
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Like [`Command::output`], but terminates the command's process group after `timeout`.
fn output_within(command: &mut Command, timeout: Duration) -> io::Result<Output> {
    command.process_group(0).stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let stdout = thread::Builder::new().spawn(|| read_all(stdout));
    let stderr = thread::Builder::new().spawn(|| read_all(stderr));
    let exited = wait_for_exit(&child, timeout);
    if exited.is_err() {
        // The child is not reaped yet, so its process group ID cannot have been reused.
        let group = Pid::from_raw(child.id() as i32);
        let _ = killpg(group, Signal::SIGTERM);
        let _ = wait_for_exit(&child, GRACE_PERIOD);
        let _ = killpg(group, Signal::SIGKILL);
    }
    let status = child.wait()?;
    exited?;
    let panicked = |_| io::Error::other("a thread panicked");
    Ok(Output {
        status,
        stdout: stdout?.join().map_err(panicked)??,
        stderr: stderr?.join().map_err(panicked)??,
    })
}

fn read_all(pipe: Option<impl Read>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        pipe.read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

/// Waits until `child` has exited, without reaping it.
fn wait_for_exit(child: &Child, timeout: Duration) -> io::Result<()> {
    let pidfd = process::pidfd_open(child.id())?;
    let deadline = Deadline::after(timeout);
    // A signal ends the wait early.
    while !process::pidfd_wait(pidfd.as_fd(), deadline.left()) {
        if deadline.has_passed() {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
    Ok(())
}

/// Returns the stdout of the finished command `name`, or an error with its stderr if it failed.
pub fn printed(output: &Output, name: &str) -> io::Result<String> {
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => {
            let errors = String::from_utf8_lossy(&output.stderr);
            Err(io::Error::other(format!("{name}: {}", errors.trim())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    fn shell(script: &str, timeout: Duration) -> io::Result<Output> {
        output_within(Command::new("sh").args(["-c", script]), timeout)
    }

    #[test]
    fn output_may_exceed_the_capacity_of_a_pipe() {
        let script = "head -c 200000 /dev/zero >&2; head -c 100000 /dev/zero; exit 3";
        let output = shell(script, TIMEOUT).expect("it ends");
        assert_eq!(output.status.code(), Some(3));
        assert_eq!(
            (output.stdout.len(), output.stderr.len()),
            (100_000, 200_000)
        );
    }

    #[test]
    fn a_helper_fails_with_its_stderr_beyond_the_tolerated_code() -> io::Result<()> {
        let start = || {
            Helper::start(
                Command::new("sh").args(["-c", "echo why >&2; exit 1"]),
                "shell",
            )
        };
        assert_eq!(start()?.finish(1)?, "why");
        let error = start()?.finish(0).expect_err("it fails");
        assert_eq!(error.to_string(), "shell (exit status: 1): why");
        Ok(())
    }

    #[test]
    fn a_command_is_terminated_after_its_timeout() {
        let start = Instant::now();
        let error = shell("sleep 100; :", Duration::from_millis(50)).expect_err("too slow");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(start.elapsed() < TIMEOUT);
    }
}
