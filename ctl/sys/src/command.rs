// SPDX-License-Identifier: GPL-2.0
//! Runs external programs, such as podman, in the host's namespaces.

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
use std::time::Instant;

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
    let output = match geteuid().is_root() {
        true => setns::outside(|| output_within(command, timeout)),
        // No thread of a user's process has entered other namespaces.
        false => output_within(command, timeout),
    };
    let output = output.map_err(|error| io::Error::other(format!("{name}: {error}")))?;
    printed(&output, name)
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
    let deadline = Instant::now() + timeout;
    // A signal ends the wait early.
    while let Some(rest) = deadline.checked_duration_since(Instant::now()) {
        if process::pidfd_wait(pidfd.as_fd(), rest) {
            return Ok(());
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Returns the beginning of the file that a command has as its stderr, for a message.
pub fn head_of(errors: &File) -> String {
    let mut text = [0; 1024];
    let length = errors.read_at(&mut text, 0).unwrap_or(0);
    String::from_utf8_lossy(&text[..length]).trim().to_owned()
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
    fn a_command_is_terminated_after_its_timeout() {
        let start = Instant::now();
        let error = shell("sleep 100; :", Duration::from_millis(50)).expect_err("too slow");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(start.elapsed() < TIMEOUT);
    }
}
